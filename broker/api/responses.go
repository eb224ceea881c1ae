package api

import (
	"encoding/json"
	"strconv"

	"queen/broker/raftnode"
	"queen/broker/service"
	"queen/internal/base/jsontext"
)

// This file declares the response bodies that are encoded with encoding/json. Field order is part
// of the wire contract. Timestamps have the form "2026-10-02T10:00:00.123456Z".

// Text is a string with arbitrary content, such as a queue name. It is encoded with the same bytes
// as in push and fetch responses. A plain string would differ, because encoding/json escapes U+2028
// and U+2029.
type Text string

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) { return jsontext.AppendQuoted(nil, string(t)), nil }

// RawJSON is valid JSON text. A nil value is encoded as null.
type RawJSON = json.RawMessage

// Decimal is a number that is encoded with exactly three decimal places.
type Decimal float64

// MarshalJSON implements json.Marshaler.
func (d Decimal) MarshalJSON() ([]byte, error) {
	return strconv.AppendFloat(nil, float64(d), 'f', 3, 64), nil
}

// LivenessResponse is the body of GET /livez.
type LivenessResponse struct {
	Status string `json:"status"` // always "alive"
}

// HealthResponse is the body of GET /health.
type HealthResponse struct {
	Status string `json:"status"` // "healthy", "storage_full", "settling" or "stalled"
	// Waiting says which nodes this node waits for, and why. It is absent unless the node is empty or restored,
	// or a majority of the voters is empty.
	Waiting string     `json:"waiting,omitempty"`
	Engine  string     `json:"engine"`
	Version string     `json:"version"`
	Raft    RaftStatus `json:"raft"`
}

// RaftStatus is the replication status of a node.
type RaftStatus struct {
	Role    string `json:"role"`
	Leader  bool   `json:"leader"`
	Term    uint64 `json:"term"`
	Applied uint64 `json:"applied"`
	Commit  uint64 `json:"commit"`
	Lag     uint64 `json:"lag"` // entries committed but not yet applied
	// StorageReady means that a push can be stored: there was no fatal error, and free disk space
	// is above the reserve.
	StorageReady bool `json:"storageReady"`
	// ClusterVersion is the version that all members support. MaxClusterVersion is the highest
	// version that this node supports.
	ClusterVersion    int         `json:"clusterVersion"`
	MaxClusterVersion int         `json:"maxClusterVersion"`
	Apply             ApplyStatus `json:"apply"`
}

// ApplyStatus reports whether the state machine has failed.
type ApplyStatus struct {
	Failure *Text    `json:"failure"`
	Skipped []uint64 `json:"skipped"` // always empty: a node stops rather than skip an entry
}

// StatusResponse is the body of GET /status.
type StatusResponse struct {
	Status string          `json:"status"`
	Engine string          `json:"engine"`
	S3     json.RawMessage `json:"s3,omitempty"` // the sink's status, if the node has one
}

// MetricsResponse is the body of GET /metrics.
type MetricsResponse struct {
	Uptime   Decimal     `json:"uptime"` // seconds
	Requests Counter     `json:"requests"`
	Messages Counter     `json:"messages"`
	Memory   MemoryUsage `json:"memory"`
	CPU      CPUUsage    `json:"cpu"`
	Engine   string      `json:"engine"`
	Raft     RaftStatus  `json:"raft"`
}

// Counter is a total since startup and its average per second.
type Counter struct {
	Total int64   `json:"total"`
	Rate  Decimal `json:"rate"`
}

// MemoryUsage is the memory of the process, in bytes.
type MemoryUsage struct {
	RSS int64 `json:"rss"`
}

// CPUUsage is the CPU time of the process, in microseconds.
type CPUUsage struct {
	User   int64 `json:"user"`
	System int64 `json:"system"`
}

// QueueOptions is an object with every option of state.OptionSpecs in order, followed by namespace
// and task. It has `columns` only if the queue has any.
type QueueOptions = json.RawMessage

// ConfigureResponse is the body of POST /api/v1/configure.
type ConfigureResponse struct {
	Configured  bool         `json:"configured"`
	QueueID     string       `json:"queueId"`
	PartitionID *string      `json:"partitionId"` // always null
	Queue       Text         `json:"queue"`
	Namespace   Text         `json:"namespace"`
	Task        Text         `json:"task"`
	Storage     string       `json:"storage"`
	Options     QueueOptions `json:"options"`
	// Warnings describe the options that are unknown, or do not do what they say.
	Warnings []Text `json:"warnings,omitempty"`
}

// QueueListResponse is the body of GET /api/v1/resources/queues.
type QueueListResponse struct {
	Queues     []QueueInfo `json:"queues"`
	KVRows     *int64      `json:"kvRows"`     // not tracked
	KVBytes    *int64      `json:"kvBytes"`    // not tracked
	TimerRows  *int64      `json:"timerRows"`  // not tracked
	TimerBytes *int64      `json:"timerBytes"` // not tracked
}

// QueueInfo is one queue of a QueueListResponse.
type QueueInfo struct {
	ID            string        `json:"id"`
	Name          Text          `json:"name"`
	Queue         Text          `json:"queue"` // same as Name
	Namespace     Text          `json:"namespace"`
	Task          Text          `json:"task"`
	Storage       string        `json:"storage"`
	Partitions    int           `json:"partitions"`
	Segments      SegmentCounts `json:"segments"`
	Messages      MessageCounts `json:"messages"`
	RetainedBytes *int64        `json:"retainedBytes"` // not tracked
	DiskBytes     int64         `json:"diskBytes"`     // approximate, on the node that responded
	Options       QueueOptions  `json:"options"`
	CreatedAt     string        `json:"createdAt"`
	// NoGroup means that the queue has no consumer group, so nobody waits for the pending messages.
	NoGroup bool `json:"noGroup,omitempty"`
}

// SegmentCounts has the number of a queue's segment files, and the number of messages in them.
type SegmentCounts struct {
	Segments int64 `json:"segments"`
	Messages int64 `json:"messages"`
}

// MessageCounts counts messages by their state, as seen by the consumer group that is furthest
// behind. If the queue has no group, all messages are pending. DeadLetter counts the dead letters
// of all groups. A dead letter's message also counts as completed.
type MessageCounts struct {
	Total      int64 `json:"total"`
	Pending    int64 `json:"pending"`
	Processing int64 `json:"processing"`
	Completed  int64 `json:"completed"`
	DeadLetter int64 `json:"deadLetter"`
}

// QueueSummaryResponse is the body of GET /api/v1/resources/queues?stats=lanes.
type QueueSummaryResponse struct {
	Queues []QueueSummary `json:"queues"`
	Stats  string         `json:"stats"` // always "lanes"
}

// QueueSummary is one queue of a QueueSummaryResponse.
type QueueSummary struct {
	ID         string `json:"id"`
	Name       Text   `json:"name"`
	Queue      Text   `json:"queue"` // same as Name
	Partitions int    `json:"partitions"`
	CreatedAt  string `json:"createdAt"`
}

// QueueDetailResponse is the body of GET /api/v1/resources/queues/:queue.
type QueueDetailResponse struct {
	ID            string          `json:"id"`
	Name          Text            `json:"name"`
	Namespace     Text            `json:"namespace"`
	Task          Text            `json:"task"`
	CreatedAt     string          `json:"createdAt"`
	Options       QueueOptions    `json:"options"`
	Partitions    []PartitionInfo `json:"partitions"`
	Segments      SegmentCounts   `json:"segments"`
	Totals        MessageStats    `json:"totals"`
	RetainedBytes *int64          `json:"retainedBytes"` // not tracked
	DiskBytes     int64           `json:"diskBytes"`     // approximate, on the node that responded

	OldestUncompleted *Backlog `json:"oldestUncompleted"` // null if no Queen group is behind
	// NoGroup means that the queue has no consumer group, so nobody waits for the pending messages.
	NoGroup bool `json:"noGroup,omitempty"`
	// EffectiveRetryDelay is the retryDelay that applies, in milliseconds. Options cannot tell,
	// because it has 1000 for a queue that has not set retryDelay.
	EffectiveRetryDelay int64 `json:"effectiveRetryDelay,omitempty"`
	// Warnings describe the options that do not do what they say.
	Warnings []Text `json:"warnings,omitempty"`
}

// PartitionInfo is one partition of a QueueDetailResponse.
type PartitionInfo struct {
	ID            string       `json:"id"`
	Name          Text         `json:"name"`
	CreatedAt     string       `json:"createdAt"`
	Messages      int64        `json:"messages"`
	Stats         MessageStats `json:"stats"`
	Cursor        CursorStats  `json:"cursor"`
	LastActivity  *string      `json:"lastActivity"`  // null if never written
	OldestMessage *string      `json:"oldestMessage"` // null if empty
	NewestMessage *string      `json:"newestMessage"` // null if empty
	RetainedBytes *int64       `json:"retainedBytes"` // not tracked
}

// MessageStats is MessageCounts plus the field "failed", which only the details of a queue have.
type MessageStats struct {
	Total      int64  `json:"total"`
	Pending    int64  `json:"pending"`
	Processing int64  `json:"processing"`
	Completed  int64  `json:"completed"`
	Failed     *int64 `json:"failed"` // not tracked
	DeadLetter int64  `json:"deadLetter"`
}

// CursorStats is the progress of a partition's consumers.
type CursorStats struct {
	TotalConsumed   int64 `json:"totalConsumed"`
	BatchesConsumed int64 `json:"batchesConsumed"`
}

// DeleteQueueResponse is the body of DELETE /api/v1/resources/queues/:queue.
type DeleteQueueResponse struct {
	Deleted bool   `json:"deleted"`
	Existed bool   `json:"existed"`
	Queue   Text   `json:"queue"`
	Message string `json:"message,omitempty"`
	// Lost counts the records that were not mirrored, and that the lake will list as lost.
	Lost []SinkRecords `json:"lost,omitempty"`
	// Pending counts the records of a window that is still being written. The records are kept
	// until the window is committed.
	Pending []SinkRecords `json:"pending,omitempty"`
}

// SinkRecords is a count of records for one sink.
type SinkRecords struct {
	Sink    string `json:"sink"`
	Records int64  `json:"records"`
}

// MembershipResponse is the body of a successful membership request.
type MembershipResponse struct {
	OK         bool                `json:"ok"`
	Membership raftnode.Membership `json:"membership"`
}

// MembershipErrorResponse is the body of a rejected membership request.
type MembershipErrorResponse struct {
	OK    bool   `json:"ok"`
	Code  string `json:"code"`
	Error Text   `json:"error"`
}

// ErrorResponse is the error body of most routes. Some routes omit the code.
type ErrorResponse struct {
	Error Text         `json:"error"`
	Code  service.Code `json:"code,omitempty"`
}

// PopErrorResponse is the body of a pop with invalid parameters.
type PopErrorResponse struct {
	Success  bool         `json:"success"` // always false
	Error    Text         `json:"error"`
	Code     service.Code `json:"code"`
	Messages []any        `json:"messages"` // always empty
}

// KVErrorResponse is the error body of the routes of KV, timers and locks.
type KVErrorResponse struct {
	Error  service.Code `json:"error"`
	Reason string       `json:"reason"` // a more specific code
	Detail Text         `json:"detail"`
}

// NoRouteResponse is the error body for an unknown path.
type NoRouteResponse struct {
	Code  service.Code `json:"code"`
	Error Text         `json:"error"`
	Path  Text         `json:"path"`
}
