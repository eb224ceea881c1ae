package sinkadmin

// GiveUpPath is the route that takes a GiveUpRequest by POST.
const GiveUpPath = "/api/v1/system/give-up"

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
