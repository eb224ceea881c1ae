package protocol

import (
	"time"

	"queen/internal/sinkstate"
)

// FillRequest starts or cancels the fill of a queue's Iceberg table. It can be repeated: a fill that is
// running, and has the same days and columns, goes on.
type FillRequest struct {
	Queue  string `json:"queue"`
	From   string `json:"from,omitempty"` // the first UTC day to fill, as 2006-01-02; empty means all days
	Cancel bool   `json:"cancel,omitempty"`
	// Delay makes the fill begin after FillDelay, so that it also covers the columns that are added until then.
	Delay bool `json:"delay,omitempty"`
	// Acknowledge starts no fill. It names the columns whose NULL in earlier rows is intended.
	Acknowledge []string `json:"acknowledge,omitempty"`
}

// FillDelay is how long a fill with FillRequest.Delay waits.
const FillDelay = time.Minute

// FillResponse says how far the fill of a queue's table has come.
type FillResponse struct {
	Queue    string `json:"queue"`
	HasTable bool   `json:"hasTable"`
	// TableFiles and TableBytes count all data files of the table. A fill of a new column rewrites them all.
	TableFiles int64 `json:"tableFiles,omitempty"`
	TableBytes int64 `json:"tableBytes,omitempty"`
	// Refusal says why a fill can neither start nor go on, and what to do instead. It is empty if it can.
	Refusal string `json:"refusal,omitempty"`
	// Fill is the latest fill, or null if none was requested.
	Fill *sinkstate.FillProgress `json:"fill"`
	// Unfilled is set if the queue has a table, and a GET has the parameter count=true. It is missing if the
	// table's metadata was deleted. A fill then builds the table again first.
	Unfilled *UnfilledFiles `json:"unfilled,omitempty"`
}

// UnfilledFiles counts the files of a table that lack a column, from the requested day on. The columns are
// those of the queue's next window.
type UnfilledFiles struct {
	Files int64 `json:"files"`
	Bytes int64 `json:"bytes"`
	// Columns has the number of files without each column, by the column's name.
	Columns map[string]int64 `json:"columns"`
	// EarlyExpiries estimates how many snapshots the fill pushes out, because a table keeps only 1,000.
	EarlyExpiries int64 `json:"earlyExpiries,omitempty"`
}
