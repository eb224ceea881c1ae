package sinkadmin

import "queen/stages/sinkapi"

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
