package sinkapi

import (
	"context"
	"fmt"
	"strings"
	"time"

	"queen/stages/record"
)

// Commit pointers are stored under the sink's name, and say nothing about the records of any other
// lake. If nodes with one sink name wrote to two lakes, each lake would silently miss the other's
// windows. So a registration binds the name to one lake, and a node mirrors only while its settings
// agree with that binding (docs/reference/formats.md section 8).

// RequestDeadline is how long a request to a bucket may be in flight.
const RequestDeadline = 120 * time.Second

// Binding is a node's permission to mirror to a lake.
type Binding struct {
	Name string
	// Location has the endpoint of the registration, even if the node uses another one.
	Location Location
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
	// KV returns a KV whose batches fail once the sink is bound differently.
	KV(Binding) KV
}

// BindRequest describes a node and its sink.
type BindRequest struct {
	Spec     SinkSpec
	Instance string        // the node's name
	TTL      time.Duration // whole seconds
	Starting bool          // the sink has no binding yet
	// Serves reports whether the node's endpoint has the manifest that a queue's commit pointer names.
	Serves func(ctx context.Context, queue string, p Pointer) (bool, error)
}

// MismatchError means that a node's settings name another lake for a registered sink, or another
// name for its lake.
type MismatchError struct {
	Registered Registration
	Configured SinkSpec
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

// MovePath is the route that takes a MoveRequest by POST.
const MovePath = "/api/v1/system/s3/move"

// MoveMode says what the new lake gets.
type MoveMode string

// The values of MoveMode.
const (
	MoveContinue MoveMode = "continue" // only the records that are not in the old lake
	MoveAgain    MoveMode = "again"    // every record that the log still has, from the start position on
)

// MoveRequest binds a sink of the default tenant to the lake that all running nodes have in their
// settings.
type MoveRequest struct {
	Sink string   `json:"sink"`
	Mode MoveMode `json:"mode"`
	// To, if set, makes the request fail unless the nodes' settings have this lake, as
	// s3://bucket/prefix.
	To     string `json:"to,omitempty"`
	DryRun bool   `json:"dryRun"`
}

// MoveResponse describes a move.
type MoveResponse struct {
	DryRun bool     `json:"dryRun"`
	From   Location `json:"from"`
	To     Location `json:"to"`
	// Queues has the queues with committed windows, sorted by name. Their OnlyInLake counts the
	// records that the new lake will not get.
	Queues []QueueContents `json:"queues"`
}

// QueueContents counts the records that a sink has committed for a queue.
type QueueContents struct {
	Queue      string `json:"queue"`
	Again      int64  `json:"again"`      // records that will be mirrored again
	OnlyInLake int64  `json:"onlyInLake"` // records that will not
	// UncountedWindows is the number of earlier windows that the lake may have too. They are from
	// before a move, a resume or the current pause, and OnlyInLake leaves out their records.
	UncountedWindows uint64 `json:"uncountedWindows"`
}

// RemirrorPath is the route that takes a RemirrorRequest by POST.
const RemirrorPath = "/api/v1/system/s3/remirror"

// RemirrorRequest stops a queue and its table. Once the operator has emptied the queue's part of the
// lake, the sink mirrors again what the log still has.
type RemirrorRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Sink   string `json:"sink,omitempty"`   // may be empty if the tenant has only one sink
	Queue  string `json:"queue"`
	DryRun bool   `json:"dryRun"`
}

// RemirrorResponse says what the operator loses by emptying the directories.
type RemirrorResponse struct {
	QueueContents
	DryRun      bool     `json:"dryRun"`
	Sink        string   `json:"sink"`
	Directories []string `json:"directories"` // each as s3://bucket/prefix/.../
}

// DataRoot returns the common prefix of the keys of a queue's data objects.
func DataRoot(prefix, tenant, queue string) string {
	return fmt.Sprintf("%s/tenant=%s/queue=%s/", prefix, record.EscapeName(tenant), record.EscapeName(queue))
}

// MetadataRoot returns the common prefix of the keys of a queue's manifests and checkpoints.
func MetadataRoot(prefix, tenant, queue string) string {
	return DataRoot(prefix+"/_queen", tenant, queue)
}

// QueueDirectories returns the directories under a prefix that hold all objects of a queue and of
// its table. If prefix is a Location.Lake, the results are URLs.
func QueueDirectories(prefix, tenant, queue string) []string {
	return []string{
		DataRoot(prefix, tenant, queue),
		MetadataRoot(prefix, tenant, queue),
		TableRoot(prefix, tenant, queue) + "/",
	}
}
