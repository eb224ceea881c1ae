package sinkstate

import (
	"context"
	"fmt"
	"strings"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Commit pointers are stored under the sink's name, and say nothing about the records of any other
// lake. If nodes with one sink name wrote to two lakes, each lake would silently miss the other's
// windows. So a registration binds the name to one lake, and a node mirrors only while its settings
// agree with that binding (docs/reference/formats.md section 8).

// Binding is a node's permission to mirror to a lake.
type Binding struct {
	Name string
	// Location has the endpoint of the registration, even if the node uses another one.
	Location sinkapi.Location
	// Fence is the version of the KV entry that changes whenever the sink is bound differently.
	Fence uint64
	// OtherEndpoints means that the lake has been written through more than one endpoint.
	OtherEndpoints bool
	// Wait is Registration.Wait. It may be longer than this node's settings ask for.
	Wait record.Micros
}

// Binder checks the settings of one tenant's sinks against their registrations.
type Binder interface {
	// Bind tells the other nodes which settings this node has, and returns the binding if the
	// settings agree with it. Before the sink's first commit, Bind adopts settings on which all
	// running nodes agree. Otherwise it fails with a *MismatchError. A node counts as running as long
	// as it calls Bind at least three times per TTL.
	//
	// After a restore or a forced recovery, Bind may also fail with ErrUnconfirmed, ErrRemovingSinks
	// or an *OriginalLakeError.
	Bind(ctx context.Context, req BindRequest) (Binding, error)
	// IsNew reports whether a sink has to look for windows in its lake (see Takeover): it has begun no window,
	// and an operator has confirmed neither the sink nor a recovery of its tenant. A node that is behind may
	// wrongly say true.
	// From Unconfirm until the confirmation, IsNew fails with an *UnconfirmedSinkError.
	IsNew(Binding) (bool, error)
	// Unconfirm records that the lake has windows of a queue, fences the sink on all nodes, and returns an
	// *UnconfirmedSinkError. If the sink is no longer new, Unconfirm changes nothing and returns nil.
	Unconfirm(ctx context.Context, binding Binding, queue string) error
	// KV returns a KV whose batches fail once the sink is bound differently.
	KV(Binding) sinkapi.KV
}

// BindRequest describes a node and its sink.
type BindRequest struct {
	Spec     sinkapi.SinkSpec
	Instance string        // the node's name
	TTL      time.Duration // whole seconds
	Starting bool          // the sink has no binding yet
	// Serves reports whether the node's endpoint has the manifest that a queue's commit pointer names.
	Serves func(ctx context.Context, queue string, p sinkapi.Pointer) (bool, error)
}

// MismatchError means that a node's settings name another lake for a registered sink, or another
// name for its lake.
type MismatchError struct {
	Registered Registration
	Configured sinkapi.SinkSpec
	Remedy     string
}

func (e *MismatchError) Error() string {
	return fmt.Sprintf("this node mirrors nothing, because its settings have sink %q with %s, "+
		"but the cluster has sink %q with %s at %s: %s", e.Configured.Name, e.Configured.Location().Describe(),
		e.Registered.Name, e.Registered.Lake, strings.Join(e.Registered.KnownEndpoints(), " or "), e.Remedy)
}

// Refusal is the reason why a sink or a queue was left as it is. The text says what to do.
type Refusal string

func (r Refusal) Error() string { return string(r) }

// Refusef returns a Refusal with a formatted text.
func Refusef(format string, args ...any) Refusal { return Refusal(fmt.Sprintf(format, args...)) }

// QueueDirectories returns the directories under a prefix that hold all objects of a queue and of
// its table. If prefix is a Location.Lake, the results are URLs.
func QueueDirectories(prefix string, tenant record.TenantID, queue string) []string {
	return []string{
		sinkapi.DataRoot(prefix, tenant, queue),
		sinkapi.MetadataRoot(prefix, tenant, queue),
		TableRoot(prefix, tenant, queue) + "/",
	}
}
