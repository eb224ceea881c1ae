package sinkapi

// ResumePath is the route that takes a ResumeRequest by POST.
const ResumePath = "/api/v1/system/s3/resume"

// ResumeRequest asks the sink to continue after the last window in its lake (docs/recovery.md).
type ResumeRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Queue  string `json:"queue,omitempty"`  // empty means every mirrored queue
	DryRun bool   `json:"dryRun"`
	// AcceptLoss allows skipping records that are not known to be in the lake.
	AcceptLoss bool `json:"acceptLoss,omitempty"`
}

// ResumeResponse lists the queues whose lake is ahead of the broker or could not be checked, sorted
// by name.
type ResumeResponse struct {
	DryRun  bool           `json:"dryRun"`
	Checked int            `json:"checked"` // number of queues
	Queues  []ResumedQueue `json:"queues"`
}

// ResumedQueue is the result for one queue. If Error is set, the other fields may be incomplete.
type ResumedQueue struct {
	Queue   string `json:"queue"`
	Error   string `json:"error,omitempty"`
	BrokerK uint64 `json:"brokerK"`        // the last window that the broker had committed, or 0
	LakeK   uint64 `json:"lakeK"`          // the last window in the lake
	TEnd    string `json:"tEnd,omitempty"` // mirroring continues at this time; ISO 8601
	// Skipped has the first MaxSkippedRanges ranges of the records that this broker has not
	// committed and that are older than TEnd. Ranges that are in the lake come last. The counts
	// cover all ranges.
	Skipped        []SkippedRange `json:"skipped"`
	SkippedRanges  int            `json:"skippedRanges"`
	SkippedRecords int64          `json:"skippedRecords"`
	AbsentRecords  int64          `json:"absentRecords"`  // the part of SkippedRecords that is Absent
	UnknownRecords int64          `json:"unknownRecords"` // and the part that is Unknown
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

// Presence says whether the lake has some records.
type Presence string

// The values of Presence.
const (
	// Present means that the lake has the records. Either their count and their first and last
	// timestamp match a manifest, or their offsets and timestamps are in the objects of a window.
	Present Presence = "yes"
	// Absent records have timestamps that no manifest covers, or that the window's objects lack.
	Absent Presence = "no"
	// Unknown records lie within the timestamps of a window whose objects could not be compared.
	Unknown Presence = "unknown"
)
