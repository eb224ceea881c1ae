package sinkapi

// ResumePath is the route that takes a ResumeRequest by POST.
const ResumePath = "/api/v1/system/s3/resume"

// ResumeRequest asks the sink to continue after the last window in its lake (docs/recovery.md).
type ResumeRequest struct {
	Tenant string `json:"tenant,omitempty"` // a UUID; empty means the default tenant
	Queue  string `json:"queue,omitempty"`  // empty means every mirrored queue
	DryRun bool   `json:"dryRun"`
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
	// Skipped has the records that this broker has not committed and that are older than TEnd, for
	// the first MaxSkippedRanges partitions by name. The two counts cover all partitions.
	Skipped           []SkippedRange `json:"skipped"`
	SkippedRecords    int64          `json:"skippedRecords"`
	SkippedPartitions int            `json:"skippedPartitions"`
}

// MaxSkippedRanges limits ResumedQueue.Skipped.
const MaxSkippedRanges = 1000

// SkippedRange is a range of offsets, both ends included.
type SkippedRange struct {
	Partition string `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}
