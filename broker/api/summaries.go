package api

import (
	"cmp"
	"iter"
	"net/http"
	"slices"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// The routes of this file sum up the queues of a tenant, for the admin calls of the public clients.
// Like the list of queues, they count the messages of each queue as seen by the consumer group with
// the largest lag.

// queueTotals is the sum of some queues.
type queueTotals struct {
	partitions int
	messages   protocol.MessageCounts
	lag        protocol.OverviewLag
}

// sumQueues measures queues, one page of partitions at a time.
func (s *server) sumQueues(r *Request, queues []*state.QueueConfig) (sum queueTotals, err error) {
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
			sum.lag.Time.Add(max(s.age(l.oldest), s.age(q.slowest.Oldest)))
			sum.lag.Offset.Add(float64(l.open))
		}
	}
	return sum, nil
}

// handleOverview serves GET /api/v1/resources/overview.
func (s *server) handleOverview(w http.ResponseWriter, r *Request, _ []string) error {
	queues, err := s.selectQueues(r, "")
	if err != nil {
		return err
	}
	sum, err := s.sumQueues(r, queues)
	if err != nil {
		return err
	}

	resp := protocol.OverviewResponse{
		Queues: len(queues), Partitions: sum.partitions, Messages: sum.messages, Lag: sum.lag,
	}
	for range groupQueues(queues, namespaceOf) {
		resp.Namespaces++
	}
	for range groupQueues(queues, taskOf) {
		resp.Tasks++
	}
	return WriteJSON(w, http.StatusOK, resp)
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

// handleQueueNamespaces serves GET /api/v1/resources/namespaces.
func (s *server) handleQueueNamespaces(w http.ResponseWriter, r *Request, _ []string) error {
	return s.listQueueSets(w, r, protocol.NamespaceListResponse{}, "namespaces", namespaceOf,
		func(name protocol.Text) protocol.QueueSetInfo { return protocol.QueueSetInfo{Namespace: name} })
}

// handleQueueTasks serves GET /api/v1/resources/tasks.
func (s *server) handleQueueTasks(w http.ResponseWriter, r *Request, _ []string) error {
	return s.listQueueSets(w, r, protocol.TaskListResponse{}, "tasks", taskOf,
		func(name protocol.Text) protocol.QueueSetInfo { return protocol.QueueSetInfo{Task: name} })
}

// listQueueSets writes resp, and fills its list listName with one element for each namespace or
// task.
func (s *server) listQueueSets(
	w http.ResponseWriter, r *Request, resp any, listName string,
	labelOf func(*state.QueueConfig) string, newInfo func(label protocol.Text) protocol.QueueSetInfo,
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

		info := newInfo(protocol.Text(label))
		info.Queues = len(members)
		info.Partitions = sum.partitions
		info.Messages = sum.messages
		if err := list.add(info); err != nil {
			return s.abort(r, list.out, err)
		}
	}
	return s.finishList(r, list, nil)
}

// handleListPartitions serves GET /api/v1/resources/partitions: the partitions with the most
// pending messages. The search keeps at most twice the limit in memory.
func (s *server) handleListPartitions(w http.ResponseWriter, r *Request, _ []string) error {
	q := ParseQuery(r.Request)
	name := q.Text("queue")
	limit := q.Number("limit", 100, 1, maxPageSize)
	if q.Err != nil {
		return q.Err
	}

	queues, err := s.selectQueues(r, name)
	if err != nil {
		return err
	}
	if err := r.Call.ReserveResponse(len(queues)*queueMemory + 4*limit*partitionMemory); err != nil {
		return err
	}

	type candidate struct {
		protocol.PartitionBacklog
		id record.PartitionID
	}
	var top []candidate
	lowest := int64(-1) // a partition needs more pending messages than this to enter top
	keepTop := func() {
		slices.SortStableFunc(top, func(a, b candidate) int { return cmp.Compare(b.Pending, a.Pending) })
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

				top = append(top, candidate{id: p.ID, PartitionBacklog: protocol.PartitionBacklog{
					Queue:      protocol.Text(queue.Name),
					Partition:  protocol.Text(p.Name),
					Pending:    stats.Pending,
					Processing: stats.Processing,
					LagSeconds: int64(s.age(l.oldest)),
				}})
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
	list, err := newListStream(s.newStream(w, r, http.StatusOK), protocol.PartitionListResponse{}, "partitions")
	for i := 0; i < len(top) && err == nil; i++ {
		top[i].ID = state.UUID(clusterID, state.KindPartition, uint64(top[i].id))
		err = list.add(top[i].PartitionBacklog)
	}
	return s.finishList(r, list, err)
}

// handleTenantStatus serves GET /api/v1/status.
func (s *server) handleTenantStatus(w http.ResponseWriter, r *Request, _ []string) error {
	queues, err := s.selectQueues(r, "")
	if err != nil {
		return err
	}
	sum, err := s.sumQueues(r, queues)
	if err != nil {
		return err
	}

	now := s.opts.Broker.State().Now().ISO()
	return WriteJSON(w, http.StatusOK, protocol.TenantStatusResponse{
		TimeRange:       protocol.TimeRange{From: now, To: now},
		Throughput:      []any{},
		Workers:         []any{},
		Queues:          len(queues),
		Messages:        sum.messages,
		Leases:          protocol.MessageSubtotal{TotalMessages: sum.messages.Processing},
		DeadLetterQueue: protocol.MessageSubtotal{TotalMessages: sum.messages.DeadLetter},
	})
}

// handleQueueStatus serves GET /api/v1/status/queues/:queue.
func (s *server) handleQueueStatus(w http.ResponseWriter, r *Request, params []string) error {
	queues, err := s.selectQueues(r, params[0])
	if err != nil || len(queues) == 0 {
		return cmp.Or[error](err, service.NewError(protocol.CodeNotFound, "Queue not found"))
	}
	sum, err := s.sumQueues(r, queues)
	if err != nil {
		return err
	}

	queue := queues[0]
	return WriteJSON(w, http.StatusOK, protocol.QueueStatusResponse{
		Queue: protocol.QueueDefinition{
			ID:        s.queueUUID(queue),
			Name:      protocol.Text(queue.Name),
			Config:    encodeOptions(queue),
			CreatedAt: queue.Created.ISO(),
		},
		Totals: sum.messages,
	})
}
