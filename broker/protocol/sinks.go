package protocol

import (
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// FlushLifetime is how long the broker keeps a FlushRequest. A sink that takes over a queue later,
// for example after a crash, knows nothing of the request. So a client that is still waiting sends
// the request again, with Through.
const FlushLifetime = 20 * time.Second

// FlushRequest asks the sinks of a tenant to close their open windows as soon as the guard allows.
type FlushRequest struct {
	// Queue is the queue to flush, or empty for all queues. A queue that does not exist or is not
	// mirrored is no error.
	Queue string `json:"queue,omitempty"`
	// Through repeats the request that returned this value. Windows that have only later records stay
	// open. A value that is 0 or in the future stands for the present.
	Through record.Micros `json:"through,omitempty"`
}

// FlushResponse says which records a flush covers. It does not mean that they are in the lake yet.
type FlushResponse struct {
	// Through is later than the timestamp of every record that was acknowledged before the request. The
	// flush is done when Completeness.Through has reached it. It is on the log clock, in microseconds
	// since the epoch.
	Through record.Micros `json:"through"`
}

// AcknowledgeRequest says that an operator knows of a sink's losses, so that the status no longer
// reports them. The request can be repeated.
type AcknowledgeRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Sink   string `json:"sink"`
	// Problem limits the request to the losses of one problem of the status. Without it, the request lists
	// all losses, but acknowledges only those of records_lost.
	Problem LossProblem `json:"problem,omitempty"`
	Queue   string      `json:"queue,omitempty"` // limits the request to one queue
	// Through is an ISO 8601 time on the log clock, as the status or an AcknowledgeResponse gives
	// it. A queue that has lost records after this time keeps all of its losses unacknowledged. If
	// Through is empty, the request only lists the losses.
	Through string `json:"through,omitempty"`
}

// LossProblem is the cause under which the status reports a loss.
type LossProblem string

// The values of LossProblem.
const (
	LossRecords LossProblem = "records_lost"     // records were removed before they were mirrored
	LossTable   LossProblem = "table_incomplete" // an Iceberg table leaves out records that were mirrored
	// LossEmptied means that the bucket has lost committed windows. Once that is acknowledged, retention and
	// deletes no longer keep the broker's copy of their records.
	LossEmptied LossProblem = "lake_emptied"
)

// LossProblems returns the values of LossProblem.
func LossProblems() []LossProblem { return []LossProblem{LossRecords, LossTable, LossEmptied} }

// AcknowledgeResponse has what an AcknowledgeRequest has acknowledged, and what is left.
type AcknowledgeResponse struct {
	AcknowledgedRecords int64 `json:"acknowledgedRecords"`
	RemainingRecords    int64 `json:"remainingRecords"`
	// AcknowledgedWindows and RemainingWindows count the losses whose number of records is unknown.
	AcknowledgedWindows int64 `json:"acknowledgedWindows,omitempty"`
	RemainingWindows    int64 `json:"remainingWindows,omitempty"`
	// Remaining has the first MaxListedLosses of the losses that are left.
	Remaining []Loss `json:"remaining"`
	// Through acknowledges the losses that are left, if it is sent in a request for each of their problems.
	Through string `json:"through,omitempty"`
}

// MaxListedLosses limits AcknowledgeResponse.Remaining.
const MaxListedLosses = 1000

// Loss counts unacknowledged lost records of one queue.
type Loss struct {
	Queue   string      `json:"queue"`
	Records int64       `json:"records"`
	Problem LossProblem `json:"problem"`
	Last    string      `json:"last"` // when the last of the records was lost; ISO 8601
	// Windows is set instead of Records if windows are gone from the bucket.
	Windows int64 `json:"windows,omitempty"`
	// TableOnly means that the Iceberg table leaves the records out, although they were mirrored.
	TableOnly bool `json:"tableOnly,omitempty"`
}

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
	DryRun bool             `json:"dryRun"`
	From   sinkapi.Location `json:"from"`
	To     sinkapi.Location `json:"to"`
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

// ExcludeRequest makes the pause of one of the caller's queues permanent.
type ExcludeRequest struct {
	Sink  string `json:"sink"`
	Queue string `json:"queue"`
	// Tenant, if set, must be the UUID of the caller's tenant.
	Tenant string `json:"tenant,omitempty"`
	// Abandon allows the request although a lake lacks records of the queue.
	Abandon bool `json:"abandon,omitempty"`
}

// SinksResponse lists the registered sinks of a tenant, sorted by name.
type SinksResponse struct {
	Sinks []sinkstate.Registration `json:"sinks"`
	// Deleted has the deleted queues with records that the lake neither contains nor lists as lost.
	// It is sorted by sink and queue.
	Deleted []sinkstate.DeletedQueue `json:"deleted,omitempty"`
	// Options has the queues that have or had options for their sinks, by name.
	Options map[string]sinkstate.QueueOptions `json:"options,omitempty"`
	// Relations has the relation of each sink to each name in Options, by sink and then by queue. Any other
	// name is mirrored if the sink's selections cover it, and otherwise unregistered.
	Relations map[string]map[string]sinkstate.Relation `json:"relations,omitempty"`
	// RecentlyMirrored has the sorted names of the deleted queues of which a sink has committed a
	// window within the last day. It is set only if the request has recentlyMirrored=true.
	RecentlyMirrored []string `json:"recentlyMirrored,omitempty"`
	// Protections belong to the name in the parameter protectionsOf, and are set only with that parameter.
	Protections *Protections `json:"protections,omitempty"`
}

// Relation returns the relation of one of r.Sinks to a queue name.
func (r SinksResponse) Relation(sink sinkstate.Registration, queue string) sinkstate.Relation {
	if _, hasOptions := r.Options[queue]; hasOptions {
		return r.Relations[sink.Name][queue]
	}
	if _, covered := sink.Coverage(queue, sinkstate.QueueOptions{}); covered {
		return sinkstate.Mirrored
	}
	return sinkstate.Unregistered
}

// Protections say where the records of a queue name must not go. If no queue has the name, they are
// what the next queue with that name inherits.
type Protections struct {
	Encrypted    bool `json:"encrypted"`    // the name has encryptionEnabled=true
	SinkDisabled bool `json:"sinkDisabled"` // the name has sinkEnabled=false
	ByNameOnly   bool `json:"byNameOnly"`   // no pattern of a sink selects the name, as for a compacted topic
}

// CompletenessResponse has an element for each sink and each queue that the sink selects or has
// paused, sorted by both. A deleted queue is listed while it has a backlog, if it has lost records,
// or if the request names it.
type CompletenessResponse struct {
	Queues []sinkstate.Completeness `json:"queues"`
	// Now is the present on the log clock, in microseconds since the epoch. Every record that was
	// acknowledged before the request has an earlier timestamp.
	Now record.Micros `json:"now"`
}

// DropRequest removes old days from Iceberg tables. It deletes no object, and can be repeated.
type DropRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Queue  string `json:"queue,omitempty"`  // empty means every table
	Before string `json:"before,omitempty"` // the first UTC day that stays, as 2006-01-02; at most today
	// Remove takes the whole table out of the catalog instead. It needs a Queue that is deleted, and no Before.
	Remove bool `json:"remove,omitempty"`
	DryRun bool `json:"dryRun"`
}

// DropResponse has the result for each table, sorted by table name.
type DropResponse struct {
	DryRun bool           `json:"dryRun"`
	Tables []DroppedTable `json:"tables"`
}

// DroppedTable is the result for one table. Readers no longer see the dropped days, unless Error is
// set or the request was a dry run.
type DroppedTable struct {
	Queue   string `json:"queue"`
	Table   string `json:"table"`
	Error   string `json:"error,omitempty"`
	Records int64  `json:"records"` // dropped by this request
	// Compacted means that the table may have compacted files. Only `queen lake gc` removes them
	// from the bucket.
	Compacted bool `json:"compacted,omitempty"`
}
