package sinkstate

import (
	"fmt"

	"queen/internal/base/shell"
	"queen/stages/record"
)

// ResumeCommand returns the command that ends the pause of a queue.
func ResumeCommand(queue string) string {
	return "queen queue configure " + shell.Quote(queue) + " sinkEnabled=true"
}

// ExcludeCommand returns the command that turns a paused queue into an excluded one. It names the tenant, so that
// an operator who pastes it cannot give up the default tenant's queue of the same name.
func ExcludeCommand(tenant record.TenantID, sink, queue string) string {
	command := "queen sink unregister " + shell.Quote(sink) + " --queue " + shell.Quote(queue)
	if tenant != record.DefaultTenant {
		command += " --tenant " + tenant.String()
	}
	return command + " --abandon"
}

// AsTenant returns what has to follow a command that acts on the queues of its caller, in a message that an
// operator may read.
func AsTenant(tenant record.TenantID) string {
	if tenant == record.DefaultTenant {
		return ""
	}
	return " with an API key of the tenant"
}

// PauseRemedies words the two ways to end a pause.
func PauseRemedies(tenant record.TenantID, sink, queue string) string {
	return fmt.Sprintf("To resume the queue, run `%s`%s. To stop mirroring it for good, and leave the waiting records "+
		"out of the lake, run `%s`", ResumeCommand(queue), AsTenant(tenant), ExcludeCommand(tenant, sink, queue))
}

// RefuseMirrored returns the error for a request to exclude a queue that a sink still mirrors.
func RefuseMirrored(tenant record.TenantID, sink, queue string) Refusal {
	return Refusef("sink %.64q mirrors queue %.256q: first pause it, by running "+
		"`queen queue configure %.300s sinkEnabled=false`%s", sink, queue, shell.Quote(queue), AsTenant(tenant))
}
