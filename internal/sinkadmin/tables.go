package sinkadmin

import (
	"context"

	"queen/internal/sinkstate"
)

// DropPath is the route that takes a DropRequest by POST.
const DropPath = "/api/v1/system/s3/iceberg/drop"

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

// Tables gives access to the Iceberg tables of all tenants. Each method may fail with ErrNoIceberg.
type Tables interface {
	// Tables returns the tables that have a published version, sorted by table name.
	Tables(ctx context.Context, tenant string) ([]sinkstate.Table, error)
	// LoadTable returns a table and the JSON of its published metadata, or ErrNoTable. With that error,
	// it returns the table that may have been meant, if any: for page_views, that of the queue page-views.
	// The result is as if only the tables of the visible queues existed. With nil, all are visible.
	LoadTable(
		ctx context.Context, tenant, table string, visible func(queue string) bool,
	) (sinkstate.Table, []byte, error)
	// DropDays carries out a request that is valid. It fails with ErrNoTable if the request
	// names a queue without a table; other failures are in the response.
	DropDays(ctx context.Context, tenant string, req DropRequest) (DropResponse, error)
}
