package sinkstate

import (
	"fmt"

	"queen/internal/base/shell"
)

// ResumeCommand returns the command that ends the pause of a queue.
func ResumeCommand(queue string) string {
	return "queen queue configure " + shell.Quote(queue) + " sinkEnabled=true"
}

// ExcludeCommand returns the command that turns a paused queue into an excluded one.
func ExcludeCommand(sink, queue string) string {
	return "queen sink unregister " + shell.Quote(sink) + " --queue " + shell.Quote(queue) + " --abandon"
}

// PauseRemedies words the two ways to end a pause. For a tenant's queue, both commands run with the tenant's
// API key.
func PauseRemedies(sink, queue string) string {
	return fmt.Sprintf("To resume the queue, run `%s`. To stop mirroring it for good, and leave the waiting records "+
		"out of the lake, run `%s`", ResumeCommand(queue), ExcludeCommand(sink, queue))
}

// RefuseMirrored returns the error for a request to exclude a queue that a sink still mirrors.
func RefuseMirrored(sink, queue string) Refusal {
	return Refusef("sink %.64q mirrors queue %.256q: "+
		"first pause it with `queen queue configure %.300s sinkEnabled=false`", sink, queue, shell.Quote(queue))
}
