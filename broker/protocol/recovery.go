package protocol

import "fmt"

// Answer says what has become of the original cluster.
type Answer string

// The values of Answer.
const (
	// AnswerOriginalStopped lets the inherited sinks continue.
	AnswerOriginalStopped Answer = "original-stopped"
	// AnswerCopy removes the inherited sinks, and bars the cluster from their lakes for good.
	AnswerCopy Answer = "copy"
)

// Check fails if a is none of the answers.
func (a Answer) Check() error {
	if a != AnswerOriginalStopped && a != AnswerCopy {
		return fmt.Errorf("answer %.64q is neither %q nor %q", a, AnswerOriginalStopped, AnswerCopy)
	}
	return nil
}

// ConfirmRequest ends the unconfirmed state of a cluster or a sink.
type ConfirmRequest struct {
	Answer Answer `json:"answer"`
	// Tenant is the UUID of the tenant whose sink is confirmed. Empty means the cluster and the default tenant's sink.
	Tenant string `json:"tenant,omitempty"`
}

// ConfirmResponse describes the confirmation of a cluster or a sink.
type ConfirmResponse struct {
	Answer Answer `json:"answer"`
	// Repeated means that the answer was given before, so nothing was changed.
	Repeated bool `json:"repeated"`
	// Tenant is set if the answer was only about the sink of the tenant with this UUID.
	Tenant string `json:"tenant,omitempty"`
}

// GiveUpRequest gives up the records of a queue that no node can read.
type GiveUpRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Queue  string `json:"queue"`
	DryRun bool   `json:"dryRun,omitempty"`
	// Force also gives up records that rebuilding a node from its raft log would recover.
	Force bool `json:"force,omitempty"`
	// Records is the number of records that a dry run has found. Unless it is 0, the request is refused
	// if it finds another number.
	Records int64 `json:"records,omitempty"`
}

// GiveUpResponse lists the records that no node can read.
type GiveUpResponse struct {
	Queue   string         `json:"queue"`
	DryRun  bool           `json:"dryRun"`
	Records int64          `json:"records"`
	Ranges  []GivenUpRange `json:"ranges"`
}

// GivenUpRange is a range of offsets in a partition. Both ends are included.
type GivenUpRange struct {
	Partition string `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}

// ResumeRequest asks the sink to continue after the last window in its lake (docs/recovery.md).
type ResumeRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Queue  string `json:"queue,omitempty"`  // empty means every mirrored queue
	DryRun bool   `json:"dryRun"`
	// AcceptLoss allows skipping records that are not known to be in the lake.
	AcceptLoss bool `json:"acceptLoss,omitempty"`
}

// ResumeResponse lists the queues that need a resume, because the lake has windows that the broker
// does not know. It also lists the queues that could not be checked. Queues are sorted by name.
type ResumeResponse struct {
	DryRun  bool           `json:"dryRun"`
	Checked int            `json:"checked"` // number of queues
	Queues  []ResumedQueue `json:"queues"`
	// Absent names up to 100 queues that have windows in the lake, match a pattern of the sink, and do not
	// exist in the broker. They were not resumed. It is empty if the request names a queue.
	Absent []string `json:"absent,omitempty"`
	// AbsentError says why Absent may be incomplete.
	AbsentError string `json:"absentError,omitempty"`
}

// ResumedQueue is the result for one queue. If Error is set, the other fields may be incomplete.
type ResumedQueue struct {
	Queue   string `json:"queue"`
	Error   string `json:"error,omitempty"`
	BrokerK uint64 `json:"brokerK"`        // the last window that the broker had committed, or 0
	LakeK   uint64 `json:"lakeK"`          // the last window in the lake
	TEnd    string `json:"tEnd,omitempty"` // mirroring continues at this time; ISO 8601
	// Skipped lists the records that a resume skips. They are older than TEnd, and this broker has
	// not committed them. The list ends after MaxSkippedRanges ranges, and ranges that are in the
	// lake come last. The counts below include the ranges that did not fit.
	Skipped        []SkippedRange `json:"skipped"`
	SkippedRanges  int            `json:"skippedRanges"`
	SkippedRecords int64          `json:"skippedRecords"`
	AbsentRecords  int64          `json:"absentRecords"`  // skipped records that are not in the lake
	UnknownRecords int64          `json:"unknownRecords"` // skipped records that may or may not be in the lake
}

// MaxSkippedRanges limits ResumedQueue.Skipped.
const MaxSkippedRanges = 1000

// SkippedRange is a range of offsets, both ends included.
type SkippedRange struct {
	Partition string   `json:"partition"`
	From      int64    `json:"from"`
	To        int64    `json:"to"`
	InLake    Presence `json:"inLake"`
}

// Presence says whether the lake has the records of a range.
type Presence string

// The values of Presence.
const (
	// Present means that the lake has the records. Either their count and their first and last
	// timestamp match a manifest, or their offsets and timestamps are in the objects of a window.
	Present Presence = "yes"
	// Absent means that the lake lacks the records. Either no manifest covers their timestamps, or
	// the objects of that window do not contain them.
	Absent Presence = "no"
	// Unknown means that a window covers the timestamps of the records, but that its objects could
	// not be compared with the records.
	Unknown Presence = "unknown"
)
