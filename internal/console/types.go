package console

import (
	"queen/internal/health"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// This file declares the bodies of the routes under protocol.ConsolePath. Timestamps are ISO 8601 in
// UTC, and rates are messages per second over the last few samples.

// Overview is the body of GET overview.
type Overview struct {
	Version  string          `json:"version"` // the version of the node that responded
	Tenant   record.TenantID `json:"tenant"`
	Operator bool            `json:"operator"`
	// ClusterVersion decides which rules the cluster follows. It rises after an upgrade.
	ClusterVersion int `json:"clusterVersion"`
	// CheckedAt is the time on the log clock at which the lakes were last checked against the log.
	CheckedAt string `json:"checkedAt"`
	// Problems lists errors before warnings. It is empty if the cluster is healthy. Each record of
	// a registered queue that is older than its sink's allowed lag is then in the lake, unless the
	// sink is paused or an operator has acknowledged the record's loss.
	Problems []health.Problem `json:"problems"`
	Nodes    []health.Node    `json:"nodes"` // sorted by ID; empty unless the caller is an operator
	Sinks    []health.Sink    `json:"sinks"` // those that run or are registered, sorted by tenant
	Totals   Totals           `json:"totals"`
}

// Totals sums up the queues of one tenant.
type Totals struct {
	Queues      int     `json:"queues"`
	PushRate    float64 `json:"pushRate"`
	ConsumeRate float64 `json:"consumeRate"`
	DeadLetters int64   `json:"deadLetters"`
}

// QueuePage is the body of GET queues.
type QueuePage struct {
	Total  int     `json:"total"` // queues that match the search
	Offset int     `json:"offset"`
	Queues []Queue `json:"queues"`
}

// Queue is one queue.
type Queue struct {
	Name        string         `json:"name"`
	Partitions  int            `json:"partitions"`
	Messages    int64          `json:"messages"` // the queue's depth: records that the broker has
	Bytes       int64          `json:"bytes"`    // the size of the queue's log
	PushRate    float64        `json:"pushRate"`
	ConsumeRate float64        `json:"consumeRate"` // the sum over all groups
	DeadLetters int64          `json:"deadLetters"`
	GroupCount  int            `json:"groupCount"`
	Slowest     *Group         `json:"slowest"` // the group with the largest lag; null without groups
	Mirror      *health.Mirror `json:"mirror"`  // null if no sink mirrors the queue

	// LeftInLake is what the lake has of a queue that was mirrored, and has been stopped for good.
	LeftInLake *sinkapi.Totals `json:"leftInLake,omitempty"`
	// LagPartial means that a group may be further behind than Slowest says: its lag is unknown in some
	// partition, or the queue has too many groups to compare.
	LagPartial bool `json:"lagPartial,omitempty"`
	// DiskBytes is the size of the queue's log, indexes, transaction IDs, dead letters and timers
	// on the node that responded.
	DiskBytes int64 `json:"diskBytes"`
	// Problems has the problems of the queue's consumers and columns. A problem of its sink is in
	// Mirror.
	Problems []health.Problem `json:"problems"`
}

// Group is a consumer group of a queue.
type Group struct {
	Name       string  `json:"name"`
	Kafka      bool    `json:"kafka,omitempty"` // a Kafka group has no leases
	Lag        int64   `json:"lag"`             // messages that the group has not completed
	LagSeconds float64 `json:"lagSeconds"`      // age of the oldest such message
	Leased     int64   `json:"leased"`
	// StalledSeconds is how long the group has had messages waiting without completing any.
	StalledSeconds float64 `json:"stalledSeconds"`
	Stuck          bool    `json:"stuck"` // the group has been stalled for 5 minutes or more
	// Missed counts the messages that retention removed before the group had completed them.
	Missed         int64 `json:"missed"`
	MissedRecently bool  `json:"missedRecently"` // Missed has risen within the last hour
	// PartitionsWithUnknownLag counts the partitions in which a Kafka group has committed no offset.
	// They count for no other field.
	PartitionsWithUnknownLag int `json:"partitionsWithUnknownLag,omitempty"`
}

// GroupDetail is the body of GET group: a consumer group, and one page of its partitions.
type GroupDetail struct {
	Group      Group            `json:"group"`
	Total      int              `json:"total"` // partitions that match the search
	Offset     int              `json:"offset"`
	Partitions []GroupPartition `json:"partitions"`
}

// GroupPartition is the position of a consumer group in one partition.
type GroupPartition struct {
	Name       string  `json:"name"`
	Lag        int64   `json:"lag"`        // messages that the group has not completed
	LagSeconds float64 `json:"lagSeconds"` // age of the oldest such message
	Leased     int64   `json:"leased"`
	Next       int64   `json:"next"` // the lowest offset that the group has not completed
	End        int64   `json:"end"`  // the offset that the next push will get
	// LagUnknown says that a Kafka group has committed no offset here. Only Name and End are then set.
	LagUnknown bool `json:"lagUnknown,omitempty"`
}

// QueueDetail is the body of GET queue.
type QueueDetail struct {
	Queue   Queue    `json:"queue"`
	Groups  []Group  `json:"groups"` // those that were compared, the largest lag first
	Options []Option `json:"options"`
	// CreatedAt tells the queue from a deleted one with the same name.
	CreatedAt string `json:"createdAt"`
	// SQL is a script for DuckDB's prompt that queries the view of DDLCommand. The keys in both are
	// placeholders. It is empty unless the node that responded runs a sink that has or had the queue.
	SQL string `json:"sql"`
	// DDLCommand is a shell command that saves a DuckDB view of all the queue's objects in views.sql. It
	// is set if SQL is.
	DDLCommand string `json:"ddlCommand,omitempty"`
	// SkippedBefore is the time at which the sink began to mirror the queue. It is set only if the
	// sink started at "latest". Records from before that time are not mirrored.
	SkippedBefore string `json:"skippedBefore,omitempty"`
	// Pause is set if the queue is paused.
	Pause *health.Pause `json:"pause,omitempty"`
	// Columns has the queue's typed columns, followed by those that only the lake has.
	Columns []Column `json:"columns,omitempty"`
	// Dropped has the columns that were dropped, oldest first.
	Dropped []typed.Column `json:"droppedColumns,omitempty"`
	// IsDropping means that a sink mirrors the queue, and that its last window still has a column that was dropped.
	IsDropping bool `json:"dropping,omitempty"`
	// FillAdvice says what to do if a column has NeedsFill, and no fill is running.
	FillAdvice string `json:"fillAdvice,omitempty"`
	// LakeRecords counts the records of the committed windows in the sink's lake.
	LakeRecords int64 `json:"lakeRecords,omitempty"`
	// Notices has the most serious first. Only the queue's own tenant gets notices, and automatic and dropped columns.
	Notices []Notice `json:"notices,omitempty"`
}

// Notice names a field whose values are not all in the column that a query would read.
type Notice struct {
	Path   []string           `json:"path,omitempty"`   // of the field, or of the object that has the fields
	Reason typed.NoticeReason `json:"reason,omitempty"` // absent if an earlier version has written the notice
	Detail string             `json:"detail"`
	Advice string             `json:"advice"`
}

// Column is a typed column of a queue.
type Column struct {
	typed.Column
	State ColumnState `json:"state"`
	// Since is the start of the first window that has the column. It is empty before that window.
	Since string `json:"since,omitempty"`
	// Mismatches counts the mismatches in the committed windows. It is null unless Since is set.
	Mismatches *int64 `json:"mismatches"`
	// Automatic means that the sink has chosen the column, and that the queue option `columns` lacks it.
	Automatic bool `json:"automatic,omitempty"`
	// ID is the field id in Parquet and Iceberg. It is set if Since is.
	ID int `json:"id,omitempty"`
	// Rules is the version of the rules by which the column reads payloads. A column that an earlier version
	// of Queen has added accepts fewer values.
	Rules typed.Rules `json:"rules"`
	// Table is empty if the queue has no Iceberg table, or if the column is about to be replaced.
	Table         TableState `json:"table,omitempty"`
	UnfilledFiles int64      `json:"unfilledFiles,omitempty"` // the table's files without the column
	// NeedsFill means that those files may have values for the column, and that nobody has acknowledged that.
	NeedsFill bool `json:"needsFill,omitempty"`
	// CheckQuery is set for a decimal or a date if the lake has earlier records, which no window or fill has checked.
	// It is a DuckDB query for the values that the column rejects or rounds.
	CheckQuery string `json:"checkQuery,omitempty"`
}

// TableState says whether the files of a table have a column.
type TableState string

// The states of a column in a table.
const (
	TableFilled   TableState = "filled"
	TableUnfilled TableState = "unfilled"
	TableUnknown  TableState = "unknown" // the queue's owner has not counted the files yet
)

// ColumnState says whether the lake's objects have a typed column.
type ColumnState string

// The states of a typed column.
const (
	ColumnFilled     ColumnState = "filled"
	ColumnPending    ColumnState = "pending"    // the next window will have the column
	ColumnKept       ColumnState = "kept"       // still filled, although only an earlier queue had the column
	ColumnJSONL      ColumnState = "jsonl"      // the sink writes JSONL, so only views have the column
	ColumnUnmirrored ColumnState = "unmirrored" // no sink mirrors the queue
)

// Option is an option of a queue. Its values are text, because a browser rounds large integers.
type Option struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	Default string `json:"default"`
}

// WindowList is the body of GET windows.
type WindowList struct {
	Last    uint64   `json:"last"`    // the last committed window; 0 if there is none
	Windows []Window `json:"windows"` // newest first
}

// Window summarizes a manifest. If the manifest cannot be read, only K and Error are set.
type Window struct {
	K          uint64 `json:"k"`
	Error      string `json:"error,omitempty"`
	Start      string `json:"start"`
	End        string `json:"end"`
	Records    int64  `json:"records"` // without the erased ones
	Bytes      int64  `json:"bytes"`   // the current size of the objects, after compression
	Objects    int    `json:"objects"`
	Partitions int    `json:"partitions"`
	Lost       int64  `json:"lost"`   // records removed before the sink read them
	Erased     int64  `json:"erased"` // records that the manifest lists as erased
	// Unremoved counts the erased records that the objects may still have.
	Unremoved int64 `json:"unremoved,omitempty"`
}

// WindowDetail is the body of GET window.
type WindowDetail struct {
	Window            Window         `json:"window"`
	Last              uint64         `json:"last"`
	ManifestURL       string         `json:"manifestUrl"`
	Manifest          string         `json:"manifest"` // the manifest's text, up to 64 KiB
	ManifestTruncated bool           `json:"manifestTruncated"`
	Records           []WindowRecord `json:"records"`                // the first 20 records, without erased ones
	FromLog           bool           `json:"fromLog"`                // Records come from the log, not the bucket
	RecordsError      string         `json:"recordsError,omitempty"` // why Records is incomplete
	// CatCommand is a shell command that prints all records of the window.
	CatCommand string `json:"catCommand,omitempty"`
}

// WindowRecord is a record of a window.
type WindowRecord struct {
	lake.PreviewRecord
	// CatCommand is a shell command that prints the whole record. It is set only if the payload is truncated.
	CatCommand string `json:"catCommand,omitempty"`
}
