package sinkstate

import (
	"fmt"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A cluster that has lost every disk has also lost the options of its queues. Running clients create the
// queues again, and a sink would then copy a queue that used to be excluded. Without a roster, the only sign of
// that loss is a lake that has windows before its sink has written any. Such a sink is unconfirmed: it
// mirrors nothing until an operator has restored the options and confirmed it. Other sinks go on.

// Takeover is the KV entry of a sink that has found windows in its lake before it has begun its first. It
// has no effect once the sink is bound to another lake.
type Takeover struct {
	sinkapi.Location
	Queue     string `json:"queue"` // a queue that has such windows
	Confirmed bool   `json:"confirmed,omitempty"`
}

// TakeoverKey returns the key of a sink's Takeover.
func TakeoverKey(sink string) string { return "takeover:" + sink }

// Check returns an *UnconfirmedSinkError if the sink waits for an operator. The zero Takeover does not wait.
func (t Takeover) Check(tenant record.TenantID) error {
	if t.Lake == "" || t.Confirmed {
		return nil
	}
	return &UnconfirmedSinkError{Tenant: tenant, Takeover: t}
}

// UnconfirmedSinkError is the reason why an unconfirmed sink does not run.
type UnconfirmedSinkError struct {
	Tenant record.TenantID
	Takeover
}

func (e *UnconfirmedSinkError) Error() string {
	return fmt.Sprintf("the sink is unconfirmed and mirrors nothing, because %s has windows of queue %.256q that it "+
		"has not written: first restore the queues' exclusions and encryption as `queen status` explains, "+
		"and then run `%s`", e.Lake, e.Queue, ConfirmCommand(e.Tenant))
}

// ConfirmCommand returns the command line that confirms a tenant's sink.
func ConfirmCommand(tenant record.TenantID) string {
	const command = "queen cluster confirm --original-stopped"
	if tenant == record.DefaultTenant {
		return command
	}
	return command + " --tenant " + tenant.String()
}
