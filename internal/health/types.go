package health

import (
	"queen/internal/sink/status"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file declares the parts of a Snapshot, which the console's routes also return as JSON. Timestamps
// are ISO 8601 in UTC, and rates are messages per second over the last few samples.

// Problem is something that an operator should know or fix.
type Problem struct {
	Cause    Cause    `json:"cause"`
	Severity Severity `json:"severity"`
	Label    string   `json:"label"` // a few words that fit in a table cell
	Title    string   `json:"title"`
	Detail   string   `json:"detail"` // what was observed, such as an error message
	Advice   string   `json:"advice"` // what to do
	Docs     string   `json:"docs"`   // a page of the documentation

	Tenant     record.TenantID `json:"tenant,omitzero"`  // the affected tenant; empty for a problem of the cluster
	Sink       string          `json:"sink,omitempty"`   // the affected sink, if the problem is in its lake
	Nodes      []int           `json:"nodes,omitempty"`  // the affected nodes
	Queues     []string        `json:"queues,omitempty"` // the first 5 affected queues
	QueueCount int             `json:"queueCount,omitempty"`
	Group      string          `json:"group,omitempty"` // the affected consumer group of the first queue
	Kafka      bool            `json:"kafka,omitempty"` // Group is a Kafka group
	// Through acknowledges the problem's losses, in a protocol.AcknowledgeRequest whose Problem is the Cause.
	Through string `json:"through,omitempty"`

	// subject keeps problems apart that each need their own advice (see problemSet).
	subject string
	// adminDetail and adminAdvice, if set, are the texts for administrators, who may see addresses.
	adminDetail, adminAdvice string
}

// Severity says how urgent a Problem is.
type Severity string

// The severities.
const (
	SeverityError   Severity = "error" // records are lost, or are not being stored or mirrored
	SeverityWarning Severity = "warning"
)

// Node is a member of the cluster. If the node did not respond, Error is set and the node's state
// is unknown.
type Node struct {
	ID      int    `json:"id"`
	Self    bool   `json:"self"` // this node served the request
	Voter   bool   `json:"voter"`
	Address string `json:"address,omitempty"` // the raft address; shown only to administrators
	Error   string `json:"error,omitempty"`

	// Role is leader, follower, candidate or shutdown, as in raft. It is unreachable if the node
	// did not respond, and unknown if its link drops large packets.
	// It is nonmember if the node that served the request is not in the cluster.
	Role          string  `json:"role"`
	Version       string  `json:"version"`
	UptimeSeconds float64 `json:"uptimeSeconds"`
	Applied       uint64  `json:"applied"`  // the last applied index of the raft log
	CaughtUp      bool    `json:"caughtUp"` // within the last 10 s, the node had applied all that the leader had
	DiskFull      bool    `json:"diskFull"`
	DiskSlow      bool    `json:"diskSlow"`            // log writes take seconds, or a flush or a read is overdue
	Stalled       bool    `json:"stalled"`             // a log write, or applying an entry, has taken 5 s so far
	Failure       string  `json:"failure,omitempty"`   // the node's fatal error
	Suspended     string  `json:"suspended,omitempty"` // why the node only votes: it lacks data, and is fetching it
	OwnedQueues   int     `json:"ownedQueues"`         // queues that the node mirrors, of all tenants

	// DiskFreeBytes and DiskUsedBytes describe the file system of the data directory. Both are 0 if
	// they are unknown.
	DiskFreeBytes int64 `json:"diskFreeBytes"`
	DiskUsedBytes int64 `json:"diskUsedBytes"`
	// DiskReserveBytes is the free space below which pushes are rejected.
	DiskReserveBytes int64 `json:"diskReserveBytes"`
	// DiskGrowthBytesPerSecond is how fast the disk fills. It is 0 unless the growth is steady.
	DiskGrowthBytesPerSecond int64 `json:"diskGrowthBytesPerSecond"`

	otherToken bool // the reason for Error is that the node has another raft token
}

// Sink describes a sink of one tenant. It combines the sink's registration with the reports of all
// nodes. If no node runs the sink, its format is unknown.
type Sink struct {
	Tenant      record.TenantID `json:"tenant"`
	Cluster     string          `json:"cluster,omitempty"` // the tenant's name in the control plane
	Name        string          `json:"name"`
	Endpoint    string          `json:"endpoint"`
	Bucket      string          `json:"bucket"`
	Prefix      string          `json:"prefix"`
	Format      string          `json:"format"`
	Compression string          `json:"compression"`
	Layout      string          `json:"layout"`

	Paused bool `json:"paused"` // the tenant's sink is disabled, or its cluster is suspended
	Off    bool `json:"off"`    // the sink is registered and not paused, but no node that responds runs it
	// AllowedLagSeconds is how old a record may be before the lake must have it. It is 0 if the
	// sink is not registered.
	AllowedLagSeconds float64 `json:"allowedLagSeconds"`
	// AllowedTableLagSeconds is the same for the Iceberg tables. It is 0 if none are registered.
	AllowedTableLagSeconds float64 `json:"allowedTableLagSeconds"`
	RecordsLost            int64   `json:"recordsLost"` // not acknowledged yet

	Severity   Severity  `json:"severity,omitempty"` // the severity of the sink's worst problem
	Queues     int       `json:"queues"`
	LagSeconds *float64  `json:"lagSeconds"` // the largest lake lag of any queue
	Backfill   *Backfill `json:"backfill"`   // the sum over all queues that have fallen behind
	// PausedQueues counts the queues that are paused one by one. LagSeconds includes them.
	PausedQueues int `json:"pausedQueues,omitempty"`
	// Links has the links that limit the uploads, one for each such node. That alone is not a problem.
	Links []Link `json:"links,omitempty"`
	// MaxWindowSeconds is the age at which a window closes, unless its queue overrides that. It is 0 if no
	// node runs the sink.
	MaxWindowSeconds float64 `json:"maxWindowSeconds"`
	// WindowDueSeconds is the lowest Mirror.WindowDueSeconds of any queue.
	WindowDueSeconds *float64 `json:"windowDueSeconds,omitempty"`
	// PayloadMBPerSecond is the sum over all queues; see Mirror.
	PayloadMBPerSecond float64 `json:"payloadMBPerSecond"`
	// Lake is the sum over the queues that exist. It is omitted if the sink is not registered.
	Lake *LakeSum `json:"lake,omitempty"`

	FetchConcurrency FetchConcurrency `json:"fetchConcurrency"`

	Glue *status.GlueReport `json:"glue,omitempty"` // of the node that is furthest behind
}

// LakeSum is the sum of Mirror.Lake over several queues.
type LakeSum struct {
	Records int64 `json:"records"`
	Bytes   int64 `json:"bytes"`
	// RecordsPartial means that the records of a queue are counted only from some window on.
	RecordsPartial bool `json:"recordsPartial"`
	BytesPartial   bool `json:"bytesPartial"` // like RecordsPartial, for Bytes
}

func (s *LakeSum) add(t sinkapi.Totals) {
	s.Records += t.Records
	s.Bytes += t.Bytes
	s.RecordsPartial = s.RecordsPartial || t.RecordsSince > 0
	s.BytesPartial = s.BytesPartial || t.BytesSince > 0
}

// FetchConcurrency is how many workers of a sink may read the log at once. The values come from the
// node that responded. If that node does not run the sink, they come from another node. All values
// are 0 if the sink has not started.
type FetchConcurrency struct {
	Effective   int `json:"effective"`          // as limited by the node's cores and memory
	UnderPushes int `json:"underPushes"`        // the lower value that applies while pushes arrive
	Override    int `json:"override,omitempty"` // what an administrator has set for the cluster
}

// Backfill is the progress of a sink that is behind. Sizes are estimates of the payload, before
// compression.
type Backfill struct {
	TotalBytes     int64 `json:"totalBytes"` // what was mirrored since the sink fell behind, plus the rest
	RemainingBytes int64 `json:"remainingBytes"`
	// BytesPerSecond is how fast the backlog shrinks: the mirror rate minus the pushes.
	BytesPerSecond float64  `json:"bytesPerSecond"`
	ETASeconds     *float64 `json:"etaSeconds"` // null while the backlog is not shrinking, or waits for a Link

	finished int64 // see Snapshot.keepFinished
}

// Mirror is the state of a queue in its sink.
type Mirror struct {
	State     status.State `json:"state"`
	Owner     string       `json:"owner"`     // the instance that holds the queue's sink lease, if any
	OwnerNode int          `json:"ownerNode"` // the owner's node, or 0 if that node did not respond
	// LagSeconds is the time by which the lake trails the log.
	LagSeconds      *float64   `json:"lagSeconds"`
	CompleteThrough string     `json:"completeThrough,omitempty"`
	K               uint64     `json:"k"`           // the last committed window, if the owner responded
	RecordsLost     int64      `json:"recordsLost"` // not acknowledged yet
	Backfill        *Backfill  `json:"backfill"`
	Problem         *Problem   `json:"problem"`   // what is wrong now
	LastError       *LastError `json:"lastError"` // stays after the queue has recovered
	// PayloadMBPerSecond is how fast the owner commits payload to the lake, in 10^6 bytes before
	// compression.
	PayloadMBPerSecond float64 `json:"payloadMBPerSecond"`
	// Lake is what the lake has of the queue. It comes from the commit pointer, so it is known even if no
	// node runs the sink. It is omitted if the queue is not registered.
	Lake *sinkapi.Totals `json:"lake,omitempty"`

	// WindowDueSeconds is the time until the open window closes at the latest, or 0 if that time has
	// passed. It includes the guard and one discovery interval. A full window, or a flush, closes it sooner.
	// It is absent if no record waits in an open window, during a backfill, and if the sink reports a
	// problem with the queue.
	WindowDueSeconds *float64 `json:"windowDueSeconds,omitempty"`

	Iceberg *status.TableReport `json:"iceberg,omitempty"` // set if the owner publishes a table
	// Mismatches has the owner's counts by typed column, as in the status of the sink.
	Mismatches map[string]int64 `json:"mismatches,omitzero"`
}

// Values of Mirror.State in addition to the states that a sink reports.
const (
	StatePaused = status.Paused // the queue is not mirrored, on purpose
	StateOff    = status.Off    // the queue is registered, but the settings of no node that responds select it
)

// LastError is the most recent error of a queue.
type LastError struct {
	At      string  `json:"at"`
	Problem Problem `json:"problem"`
}

// Charts is the body of GET history: about ten minutes of samples, for one queue or for all queues
// of a tenant.
type Charts struct {
	Pushed   Series   `json:"pushed"`
	Consumed Series   `json:"consumed"`
	Lag      []Series `json:"lag"` // lake lag in seconds; one series per node that has been an owner
	// PayloadMBPerSecond is the mirror rate of all nodes together; see Mirror.
	PayloadMBPerSecond Series `json:"payloadMBPerSecond"`
	// FetchConcurrency is the effective value on the node that responded, or 0 if it runs no sink.
	FetchConcurrency Series `json:"fetchConcurrency"`
}

// Series is a time series that one node has sampled.
type Series struct {
	Node   int        `json:"node"`
	Times  []float64  `json:"times"`  // seconds since the epoch, ascending
	Values []*float32 `json:"values"` // null where a sample has no value
}
