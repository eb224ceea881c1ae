package protocol

// ExtendResponse is the body of POST /api/v1/lease/:leaseId/extend. The three times are equal, and
// are null if the lease was not extended.
type ExtendResponse struct {
	LeaseID        Text    `json:"leaseId"`
	Success        bool    `json:"success"`
	Renewed        int     `json:"renewed"` // number of partitions whose lease was extended
	NewExpiresAt   *string `json:"newExpiresAt"`
	ExpiresAt      *string `json:"expiresAt"`
	LeaseExpiresAt *string `json:"lease_expires_at"`
}

// The protocols of consumer groups.
const (
	ProtocolQueen = "queen"
	ProtocolKafka = "kafka"
)

// GroupInfo is one element of GET /api/v1/consumer-groups: one group of one queue.
type GroupInfo struct {
	Name                  Text    `json:"name"`
	Protocol              string  `json:"protocol"` // queen or kafka
	Topics                []Text  `json:"topics"`   // has one element, which equals QueueName
	QueueName             Text    `json:"queueName"`
	Members               int     `json:"members"` // number of active leases, counted up to 2,000
	PartitionCursors      int     `json:"partitionCursors"`
	PartitionsWithLag     int     `json:"partitionsWithLag"`
	TotalLag              int64   `json:"totalLag"`         // messages that are not completed
	MaxTimeLag            int64   `json:"maxTimeLag"`       // age of the oldest such message, in seconds
	State                 string  `json:"state"`            // Lagging, Missed (within the last hour) or Stable
	SubscriptionMode      string  `json:"subscriptionMode"` // empty for a Kafka group
	SubscriptionTimestamp *string `json:"subscriptionTimestamp"`
	SubscriptionCreatedAt string  `json:"subscriptionCreatedAt"` // empty for a Kafka group
	Conflation            bool    `json:"conflation"`
	// MissedMessages counts the messages that retention removed before the group completed them.
	MissedMessages int64   `json:"missedMessages"`
	LastMissedAt   *string `json:"lastMissedAt"`
	// PartitionsWithUnknownLag counts the partitions in which a Kafka group has committed no offset.
	// They count for no other field.
	PartitionsWithUnknownLag int `json:"partitionsWithUnknownLag,omitempty"`
}

// GroupDetail is the value for one queue in GET /api/v1/consumer-groups/:group.
type GroupDetail struct {
	Protocol string `json:"protocol"` // queen or kafka
	// AlsoKafkaGroup says that this is a Queen group, and that a Kafka group has the same name.
	AlsoKafkaGroup bool             `json:"alsoKafkaGroup,omitempty"`
	Conflation     bool             `json:"conflation"`
	Partitions     []GroupPartition `json:"partitions"`
	// MissedMessages counts the messages that retention removed before the group completed them.
	MissedMessages int64   `json:"missedMessages"`
	LastMissedAt   *string `json:"lastMissedAt"`
}

// GroupPartition is the position of a group in a partition. TotalConsumed, OffsetLag and
// TimeLagSeconds are null if a Kafka group has committed no offset there.
type GroupPartition struct {
	Partition      Text    `json:"partition"`
	WorkerID       *string `json:"workerId"`       // always null
	LastConsumedAt *string `json:"lastConsumedAt"` // always null
	TotalConsumed  *int64  `json:"totalConsumed"`  // the next offset
	OffsetLag      *int64  `json:"offsetLag"`
	TimeLagSeconds *int64  `json:"timeLagSeconds"`
	LeaseActive    bool    `json:"leaseActive"`
}

// LaggingPartition is one element of GET /api/v1/consumer-groups/lagging.
type LaggingPartition struct {
	ConsumerGroup      Text    `json:"consumer_group"`
	Protocol           string  `json:"protocol"` // queen or kafka
	QueueName          Text    `json:"queue_name"`
	PartitionName      Text    `json:"partition_name"`
	PartitionID        string  `json:"partition_id"`
	OffsetLag          int64   `json:"offset_lag"`
	TimeLagSeconds     int64   `json:"time_lag_seconds"`
	LagHours           Decimal `json:"lag_hours"`
	OldestUnconsumedAt string  `json:"oldest_unconsumed_at"`
}

// DepthResponse is the body of GET /api/v1/resources/queues/:queue/depth. Pending counts all
// messages that are not completed. Of these messages, Processing counts those that are leased, and
// Ready counts those that can be popped now.
type DepthResponse struct {
	Queue             Text             `json:"queue"`
	Group             *Text            `json:"group"`              // null if the queue has no group
	Protocol          string           `json:"protocol,omitempty"` // kafka for a Kafka group, and otherwise absent
	Partitions        []PartitionDepth `json:"partitions"`
	Pending           int64            `json:"pending"`
	Processing        int64            `json:"processing"`
	Ready             int64            `json:"ready"`
	PartitionsPending int              `json:"partitionsPending"`
	PartitionsReady   int              `json:"partitionsReady"`
	Conflation        bool             `json:"conflation"`
	// EffectivePending equals Pending, except that with conflation each partition counts at most
	// one message.
	EffectivePending  int64    `json:"effectivePending"`
	EffectiveReady    int64    `json:"effectiveReady"`
	OldestUncompleted *Backlog `json:"oldestUncompleted"`
}

// PartitionDepth is one partition of a DepthResponse. Pending and Ready are null if a Kafka group has
// committed no offset there. The sums of the DepthResponse leave such a partition out.
type PartitionDepth struct {
	Partition  Text   `json:"partition"`
	Pending    *int64 `json:"pending"`
	Processing int64  `json:"processing"`
	Ready      *int64 `json:"ready"`
}

// Backlog is the oldest message of a queue that some group has not completed.
// completedRetentionSeconds removes neither this message nor any later message.
type Backlog struct {
	Group     Text   `json:"group"`
	Partition Text   `json:"partition"`
	Since     string `json:"since"`
}

// DeleteGroupResponse is the body of the routes that delete a group.
type DeleteGroupResponse struct {
	Success           bool   `json:"success"`
	ConsumerGroup     Text   `json:"consumerGroup"`
	QueueName         *Text  `json:"queueName"`
	DeletedPartitions int    `json:"deletedPartitions"`
	MetadataDeleted   bool   `json:"metadataDeleted"`
	Queues            []Text `json:"queues"` // empty if there was no such group
	// AlsoKafkaGroup says that a Kafka group has the same name. That group was not changed.
	AlsoKafkaGroup bool `json:"alsoKafkaGroup,omitempty"`
}

// SeekRequest is the body of the routes that move a group. It has either Timestamp or ToEnd.
type SeekRequest struct {
	Timestamp RawJSON `json:"timestamp,omitempty"` // a time, or milliseconds since the epoch
	ToEnd     bool    `json:"toEnd,omitempty"`
	DryRun    bool    `json:"dryRun,omitempty"`
}

// SeekResponse is the body of the routes that move a group. A dry run reports the numbers that a
// real seek would report.
type SeekResponse struct {
	Success           bool    `json:"success"`
	ConsumerGroup     Text    `json:"consumerGroup"`
	QueueName         *Text   `json:"queueName"` // null if the seek is for all queues
	Queues            []Text  `json:"queues"`
	NewTimestamp      *string `json:"newTimestamp"` // null for a seek to the end
	RowsUpdated       int     `json:"rowsUpdated"`  // number of queues
	PartitionsUpdated int     `json:"partitionsUpdated"`
	Updated           bool    `json:"updated"`  // false for a dry run
	Skipped           int64   `json:"skipped"`  // messages that the group moves forward over, and never gets
	Repeated          int64   `json:"repeated"` // messages that the group moves back over, and gets again
	// Removed has the queues in which retention has removed the time of the seek. In these queues,
	// the group continues at the oldest record.
	Removed []RemovedRecords `json:"removed,omitempty"`
	// AlsoKafkaGroup says that a Kafka group has the same name. That group was not moved.
	AlsoKafkaGroup bool `json:"alsoKafkaGroup,omitempty"`
}

// RemovedRecords describes the records that a seek asks for, but that a queue no longer has.
type RemovedRecords struct {
	Queue  Text    `json:"queue"`
	Before string  `json:"before"` // retention has removed all records before this time
	Oldest *string `json:"oldest"` // time of the oldest record; null if the queue is empty
	// ReplayCommand copies what the lake has of the removed records into a new queue. It is left
	// out if no sink mirrors the queue.
	ReplayCommand Text `json:"replayCommand,omitempty"`
}
