package protocol

import "encoding/json"

// ConfigureRequest is the body of POST /api/v1/configure, as the CLI sends it.
type ConfigureRequest struct {
	Queue   string         `json:"queue"`
	Options map[string]any `json:"options"`
	// Strict rejects the request if one of its options would not do what it says.
	// Only a strict request can turn encryption off.
	Strict bool `json:"strict"`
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
	// LagPartial means that more messages may be pending: a Kafka group has committed no offset in some
	// partition, or the queue has too many groups to compare.
	LagPartial bool `json:"lagPartial,omitempty"`
}

// SegmentCounts has the number of a queue's segment files, and the number of messages in them.
type SegmentCounts struct {
	Segments int64 `json:"segments"`
	Messages int64 `json:"messages"`
}

// MessageCounts counts messages by their state, as seen by the consumer group with the largest
// lag. If the queue has no group, all messages are pending. DeadLetter counts the dead letters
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
	// Topic is absent unless the queue is a Kafka topic.
	Topic *TopicInfo `json:"topic,omitempty"`
}

// TopicInfo is what a Kafka topic has besides the options of its queue.
type TopicInfo struct {
	Partitions int `json:"partitions"` // the number that Kafka clients see
	// Configs are those that clients have set, except for retention and tiered storage, which are options.
	Configs map[string]string `json:"configs,omitempty"`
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
	// LagPartial means that more messages may be pending, as in QueueInfo.
	LagPartial bool `json:"lagPartial,omitempty"`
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
	// HasLake means that a sink has committed a window of this name. Its objects stay in the bucket.
	HasLake bool `json:"hasLake,omitempty"`
	// Lost counts the records that were not mirrored. The lake lists them too, unless the queue was paused.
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
