package protocol

// OverviewResponse is the body of GET /api/v1/resources/overview.
type OverviewResponse struct {
	Queues     int           `json:"queues"`
	Partitions int           `json:"partitions"`
	Namespaces int           `json:"namespaces"`
	Tasks      int           `json:"tasks"`
	Messages   MessageCounts `json:"messages"`
	Lag        OverviewLag   `json:"lag"`
}

// OverviewLag is the consumer lag of the queues that have a group.
type OverviewLag struct {
	Time   LagStats `json:"time"`   // age in seconds of a queue's oldest message that is not completed
	Offset LagStats `json:"offset"` // messages of a queue that are not completed
}

// LagStats is the average and the maximum over some queues.
type LagStats struct {
	Average Decimal `json:"avg"`
	Max     Decimal `json:"max"`

	queues int
}

// Add includes the value of one more queue.
func (l *LagStats) Add(value float64) {
	l.queues++
	l.Average += (Decimal(value) - l.Average) / Decimal(l.queues)
	l.Max = max(l.Max, Decimal(value))
}

// NamespaceListResponse is the body of GET /api/v1/resources/namespaces.
type NamespaceListResponse struct {
	Namespaces []QueueSetInfo `json:"namespaces"` // sorted by name
}

// TaskListResponse is the body of GET /api/v1/resources/tasks.
type TaskListResponse struct {
	Tasks []QueueSetInfo `json:"tasks"` // sorted by name
}

// QueueSetInfo sums up the queues of either a namespace or a task.
type QueueSetInfo struct {
	Namespace  Text          `json:"namespace,omitempty"`
	Task       Text          `json:"task,omitempty"`
	Queues     int           `json:"queues"`
	Partitions int           `json:"partitions"`
	Messages   MessageCounts `json:"messages"`
}

// PartitionListResponse is the body of GET /api/v1/resources/partitions.
type PartitionListResponse struct {
	Partitions []PartitionBacklog `json:"partitions"` // most pending messages first, then in creation order
}

// PartitionBacklog is one partition of a PartitionListResponse.
type PartitionBacklog struct {
	ID         string `json:"id"`
	Queue      Text   `json:"queue"`
	Partition  Text   `json:"partition"`
	Pending    int64  `json:"pending"` // neither completed nor leased
	Processing int64  `json:"processing"`
	LagSeconds int64  `json:"lagSeconds"` // age of the oldest message that is not completed
}

// TenantStatusResponse is the body of GET /api/v1/status. It has only current values: the time
// range is the present moment, and the series are empty.
type TenantStatusResponse struct {
	TimeRange       TimeRange       `json:"timeRange"`
	BucketMinutes   int             `json:"bucketMinutes"` // always 0
	PointCount      int             `json:"pointCount"`    // always 0
	StatsAge        int             `json:"statsAge"`      // always 0: each request counts again
	Throughput      []any           `json:"throughput"`    // always empty
	Workers         []any           `json:"workers"`       // always empty
	Queues          int             `json:"queues"`
	Messages        MessageCounts   `json:"messages"`
	Leases          MessageSubtotal `json:"leases"`
	DeadLetterQueue MessageSubtotal `json:"deadLetterQueue"`
	Errors          *int64          `json:"errors"` // not tracked
}

// TimeRange is the period that a response describes.
type TimeRange struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// MessageSubtotal is the number of messages in one state.
type MessageSubtotal struct {
	TotalMessages int64 `json:"totalMessages"`
}

// QueueStatusResponse is the body of GET /api/v1/status/queues/:queue.
type QueueStatusResponse struct {
	Queue  QueueDefinition `json:"queue"`
	Totals MessageCounts   `json:"totals"`
}

// QueueDefinition is a queue with its options.
type QueueDefinition struct {
	ID        string       `json:"id"`
	Name      Text         `json:"name"`
	Config    QueueOptions `json:"config"`
	CreatedAt string       `json:"createdAt"`
}
