package api

import (
	"cmp"
	"iter"
	"net/http"
	"slices"

	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// The routes of this file sum up the queues of a tenant, for the admin calls of the public clients.
// Like the list of queues, they count the messages of each queue as seen by the consumer group that
// is furthest behind.

// queueTotals is the sum of some queues.
type queueTotals struct {
	partitions int
	messages   MessageCounts
	lag        OverviewLag
}

// sumQueues measures queues, one page of partitions at a time.
func (s *server) sumQueues(r *request, queues []*state.QueueConfig) (sum queueTotals, err error) {
	for _, queue := range queues {
		q, err := s.snapshotQueue(r, queue.ID)
		if err != nil {
			return sum, err
		}

		var l lag
		err = s.scanSlowest(r, q, func(p state.Partition, progress consume.Progress) error {
			sum.partitions++
			l.add(p, progress)
			return nil
		})
		if err != nil {
			return sum, err
		}

		stats := l.stats()
		sum.messages.Total += stats.Total
		sum.messages.Pending += stats.Pending
		sum.messages.Processing += stats.Processing
		sum.messages.Completed += stats.Completed
		sum.messages.DeadLetter += q.deadLetters
		if q.hasGroup() {
			sum.lag.Time.add(s.age(l.oldest))
			sum.lag.Offset.add(float64(l.open))
		}
	}
	return sum, nil
}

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

func (l *LagStats) add(value float64) {
	l.queues++
	l.Average += (Decimal(value) - l.Average) / Decimal(l.queues)
	l.Max = max(l.Max, Decimal(value))
}

// handleOverview serves GET /api/v1/resources/overview.
func (s *server) handleOverview(w http.ResponseWriter, r *request, _ []string) error {
	queues, err := s.selectQueues(r, "")
	if err != nil {
		return err
	}
	sum, err := s.sumQueues(r, queues)
	if err != nil {
		return err
	}

	resp := OverviewResponse{Queues: len(queues), Partitions: sum.partitions, Messages: sum.messages, Lag: sum.lag}
	for range groupQueues(queues, namespaceOf) {
		resp.Namespaces++
	}
	for range groupQueues(queues, taskOf) {
		resp.Tasks++
	}
	return writeJSON(w, http.StatusOK, resp)
}

func namespaceOf(queue *state.QueueConfig) string { return queue.Namespace }
func taskOf(queue *state.QueueConfig) string      { return queue.Task }

// groupQueues sorts queues by a label, and yields each label with its queues. The empty label is
// left out.
func groupQueues(
	queues []*state.QueueConfig, labelOf func(*state.QueueConfig) string,
) iter.Seq2[string, []*state.QueueConfig] {
	slices.SortFunc(queues, func(a, b *state.QueueConfig) int { return cmp.Compare(labelOf(a), labelOf(b)) })
	return func(yield func(string, []*state.QueueConfig) bool) {
		for rest := queues; len(rest) > 0; {
			label := labelOf(rest[0])
			n := 1
			for n < len(rest) && labelOf(rest[n]) == label {
				n++
			}

			if label != "" && !yield(label, rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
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

// handleQueueNamespaces serves GET /api/v1/resources/namespaces.
func (s *server) handleQueueNamespaces(w http.ResponseWriter, r *request, _ []string) error {
	return s.listQueueSets(w, r, NamespaceListResponse{}, "namespaces", namespaceOf,
		func(name Text) QueueSetInfo { return QueueSetInfo{Namespace: name} })
}

// handleQueueTasks serves GET /api/v1/resources/tasks.
func (s *server) handleQueueTasks(w http.ResponseWriter, r *request, _ []string) error {
	return s.listQueueSets(w, r, TaskListResponse{}, "tasks", taskOf,
		func(name Text) QueueSetInfo { return QueueSetInfo{Task: name} })
}

// listQueueSets writes resp, and fills its list listName with one element for each namespace or
// task.
func (s *server) listQueueSets(
	w http.ResponseWriter, r *request, resp any, listName string,
	labelOf func(*state.QueueConfig) string, newInfo func(label Text) QueueSetInfo,
) error {
	queues, err := s.selectQueues(r, "")
	if err != nil {
		return err
	}

	list, err := newListStream(s.newStream(w, r, http.StatusOK), resp, listName)
	if err != nil {
		return err
	}

	for label, members := range groupQueues(queues, labelOf) {
		sum, err := s.sumQueues(r, members)
		if err != nil {
			return s.abort(r, list.out, err)
		}

		info := newInfo(Text(label))
		info.Queues = len(members)
		info.Partitions = sum.partitions
		info.Messages = sum.messages
		if err := list.add(info); err != nil {
			return s.abort(r, list.out, err)
		}
	}
	return s.finishList(r, list, nil)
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

	id record.PartitionID
}

// handleListPartitions serves GET /api/v1/resources/partitions: the partitions with the most
// pending messages. The search keeps at most twice the limit in memory.
func (s *server) handleListPartitions(w http.ResponseWriter, r *request, _ []string) error {
	q := parseQuery(r.Request)
	name := q.text("queue")
	limit := q.number("limit", 100, 1, maxPageSize)
	if q.err != nil {
		return q.err
	}

	queues, err := s.selectQueues(r, name)
	if err != nil {
		return err
	}
	if err := r.call.ReserveResponse(len(queues)*queueMemory + 4*limit*partitionMemory); err != nil {
		return err
	}

	var top []PartitionBacklog
	lowest := int64(-1) // a partition needs more pending messages than this to enter top
	keepTop := func() {
		slices.SortStableFunc(top, func(a, b PartitionBacklog) int { return cmp.Compare(b.Pending, a.Pending) })
		if len(top) >= limit {
			top = top[:limit]
			lowest = top[limit-1].Pending
		}
	}

	for _, queue := range queues {
		snapshot, err := s.snapshotQueue(r, queue.ID)
		if err != nil {
			return err
		}

		err = s.scanSlowest(r, snapshot,
			func(p state.Partition, progress consume.Progress) error {
				var l lag
				l.add(p, progress)
				stats := l.stats()
				if stats.Pending <= lowest {
					return nil
				}

				top = append(top, PartitionBacklog{
					Queue:      Text(queue.Name),
					Partition:  Text(p.Name),
					Pending:    stats.Pending,
					Processing: stats.Processing,
					LagSeconds: int64(s.age(l.oldest)),
					id:         p.ID,
				})
				if len(top) == 2*limit {
					keepTop()
				}
				return nil
			})
		if err != nil {
			return err
		}
	}
	keepTop()

	clusterID, _ := s.opts.Broker.State().ClusterID()
	list, err := newListStream(s.newStream(w, r, http.StatusOK), PartitionListResponse{}, "partitions")
	for i := 0; i < len(top) && err == nil; i++ {
		top[i].ID = state.UUID(clusterID, state.KindPartition, uint64(top[i].id))
		err = list.add(top[i])
	}
	return s.finishList(r, list, err)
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

// handleTenantStatus serves GET /api/v1/status.
func (s *server) handleTenantStatus(w http.ResponseWriter, r *request, _ []string) error {
	queues, err := s.selectQueues(r, "")
	if err != nil {
		return err
	}
	sum, err := s.sumQueues(r, queues)
	if err != nil {
		return err
	}

	now := s.opts.Broker.State().Now().ISO()
	return writeJSON(w, http.StatusOK, TenantStatusResponse{
		TimeRange:       TimeRange{From: now, To: now},
		Throughput:      []any{},
		Workers:         []any{},
		Queues:          len(queues),
		Messages:        sum.messages,
		Leases:          MessageSubtotal{TotalMessages: sum.messages.Processing},
		DeadLetterQueue: MessageSubtotal{TotalMessages: sum.messages.DeadLetter},
	})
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

// handleQueueStatus serves GET /api/v1/status/queues/:queue.
func (s *server) handleQueueStatus(w http.ResponseWriter, r *request, params []string) error {
	queues, err := s.selectQueues(r, params[0])
	if err != nil || len(queues) == 0 {
		return cmp.Or[error](err, service.NewError(service.CodeNotFound, "Queue not found"))
	}
	sum, err := s.sumQueues(r, queues)
	if err != nil {
		return err
	}

	queue := queues[0]
	return writeJSON(w, http.StatusOK, QueueStatusResponse{
		Queue: QueueDefinition{
			ID:        s.queueUUID(queue),
			Name:      Text(queue.Name),
			Config:    encodeOptions(queue),
			CreatedAt: queue.Created.ISO(),
		},
		Totals: sum.messages,
	})
}
