package api

import (
	"context"
	"fmt"
	"net/http"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
)

// countPageSize is how many partitions are counted per lock of the state.
const countPageSize = 4096

// handleListQueues serves GET /api/v1/resources/queues: all queues in creation order. With
// ?stats=lanes only partitions are counted.
func (s *server) handleListQueues(w http.ResponseWriter, r *http.Request, _ []string) error {
	summaryOnly := r.URL.Query().Get("stats") == "lanes"
	type listedQueue struct {
		meta       *state.QueueConfig
		partitions int
	}
	queues, err := loadReserved(s, r, func() (queues []listedQueue, size int, err error) {
		err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
			for _, meta := range rd.Queues(callerOf(r.Context()).tenantID) {
				queues = append(queues, listedQueue{meta: meta, partitions: rd.PartitionCount(meta.ID)})
			}
			return nil
		})
		return queues, len(queues) * queueMemory, err
	})
	if err != nil {
		return err
	}
	var resp any = QueueListResponse{}
	if summaryOnly {
		resp = QueueSummaryResponse{Stats: "lanes"}
	}
	list, err := newListStream(s.newStream(w, r, http.StatusOK), resp, "queues")
	if err != nil {
		return err
	}
	for _, q := range queues {
		var element any
		if summaryOnly {
			element = s.queueSummary(q.meta, q.partitions)
		} else if element, err = s.queueInfo(q.meta, q.partitions); err != nil {
			return s.abort(r, list.out, err)
		}
		if err := list.add(element); err != nil {
			return s.abort(r, list.out, err)
		}
	}
	if err := list.finish(); err != nil {
		return s.abort(r, list.out, err)
	}
	return nil
}

// countMessages returns how many messages and segments a queue has. It reads one page of partitions
// at a time.
func (s *server) countMessages(id record.QueueID) (messages, segments int64, err error) {
	after := record.PartitionID(0)
	more := true
	for more && err == nil {
		err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
			var page []state.Partition
			page, more = rd.Partitions(id, after, record.Beginning, countPageSize)
			for _, p := range page {
				messages += p.Next - p.Start
				after = p.ID
			}
			segments = int64(rd.Segments(id).NumSegments())
			return nil
		})
	}
	return messages, segments, err
}

func (s *server) queueSummary(meta *state.QueueConfig, partitions int) QueueSummary {
	return QueueSummary{
		ID:         s.queueUUID(meta),
		Name:       Text(meta.Name),
		Queue:      Text(meta.Name),
		Partitions: partitions,
		CreatedAt:  meta.Created.ISO(),
	}
}

func (s *server) queueInfo(meta *state.QueueConfig, partitions int) (QueueInfo, error) {
	messages, segments, err := s.countMessages(meta.ID)
	if err != nil {
		return QueueInfo{}, err
	}
	return QueueInfo{
		ID:         s.queueUUID(meta),
		Name:       Text(meta.Name),
		Queue:      Text(meta.Name),
		Namespace:  Text(meta.Namespace),
		Task:       Text(meta.Task),
		Storage:    "segments",
		Partitions: partitions,
		Segments:   SegmentCounts{Segments: segments, Messages: messages},
		Messages:   MessageCounts{Total: messages, Pending: messages},
		Options:    encodeOptions(meta),
		CreatedAt:  meta.Created.ISO(),
	}, nil
}

// detailPageSize is how many partitions are read per lock of the state. They are looked up and
// written after the lock is released. A page is a small response, which needs no reservation.
const detailPageSize = smallResponse / partitionMemory

// handleQueueDetail serves GET /api/v1/resources/queues/:queue: one queue with all its partitions,
// in creation order.
func (s *server) handleQueueDetail(w http.ResponseWriter, r *http.Request, params []string) error {
	var meta *state.QueueConfig
	var segments int64
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		var ok bool
		if meta, ok = rd.Queue(callerOf(r.Context()).tenantID, params[0]); !ok {
			return newError(codeNotFound, "Queue not found")
		}
		segments = int64(rd.Segments(meta.ID).NumSegments())
		return nil
	})
	if err != nil {
		return err
	}
	resp := QueueDetailResponse{
		ID:        s.queueUUID(meta),
		Name:      Text(meta.Name),
		Namespace: Text(meta.Namespace),
		Task:      Text(meta.Task),
		CreatedAt: meta.Created.ISO(),
		Options:   encodeOptions(meta),
	}
	list, err := newListStream(s.newStream(w, r, http.StatusOK), &resp, "partitions")
	if err != nil {
		return err
	}
	messages, err := s.writePartitions(r.Context(), list, meta.ID)
	if err != nil {
		return s.abort(r, list.out, fmt.Errorf("partitions of queue %s: %w", meta.Name, err))
	}
	resp.Segments = SegmentCounts{Segments: segments, Messages: messages}
	resp.Totals = MessageStats{Total: messages, Pending: messages}
	if err := list.finish(); err != nil {
		return s.abort(r, list.out, err)
	}
	return nil
}

// writePartitions writes the partitions of a queue and returns how many messages they hold.
func (s *server) writePartitions(ctx context.Context, list *listStream, id record.QueueID) (messages int64, err error) {
	clusterID, _ := s.opts.Broker.State().ClusterID()
	after := record.PartitionID(0)
	more := true
	for more {
		if err := ctx.Err(); err != nil { // the client has disconnected
			return 0, err
		}
		var page []state.Partition
		var view segment.View
		err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
			page, more = rd.Partitions(id, after, record.Beginning, detailPageSize)
			view = rd.Segments(id)
			return nil
		})
		if err != nil {
			return 0, err
		}
		for _, p := range page {
			after = p.ID
			info, err := newPartitionInfo(clusterID, p, view)
			if err != nil {
				return 0, fmt.Errorf("%s: %w", p.Name, err)
			}
			messages += info.Messages
			if err := list.add(info); err != nil {
				return 0, err
			}
		}
	}
	return messages, nil
}

// newPartitionInfo describes one partition. The search for its oldest message starts at the
// partition's creation time, because no append has an earlier timestamp.
func newPartitionInfo(clusterID [16]byte, p state.Partition, view segment.View) (PartitionInfo, error) {
	messages := p.Next - p.Start
	info := PartitionInfo{
		ID:        state.UUID(clusterID, state.KindPartition, uint64(p.ID)),
		Name:      Text(p.Name),
		CreatedAt: p.Created.ISO(),
		Messages:  messages,
		Stats:     MessageStats{Total: messages, Pending: messages},
	}
	newest := p.Last.ISO()
	if p.Last != 0 {
		info.LastActivity = &newest
	}
	if messages > 0 {
		h, ok, err := view.First(p.ID, p.Created, p.Start)
		if err != nil {
			return PartitionInfo{}, err
		}
		if !ok {
			return PartitionInfo{}, fmt.Errorf("offset %d: %w", p.Start, record.ErrCorrupt)
		}
		oldest := h.TS.ISO()
		info.OldestMessage = &oldest
		info.NewestMessage = &newest
	}
	return info, nil
}

// handleDeleteQueue serves DELETE /api/v1/resources/queues/:queue. Deleting a missing queue is not
// an error, so that a delete can be repeated.
func (s *server) handleDeleteQueue(w http.ResponseWriter, r *http.Request, params []string) error {
	ctx, cancel := context.WithTimeout(r.Context(), configureTimeout)
	defer cancel()
	applied, err := s.opts.Broker.Propose(ctx, command.KindDelete,
		command.Delete{Tenant: callerOf(r.Context()).tenantID, Queue: params[0]}.Append(nil))
	if err != nil {
		s.logIfOutcomeUnknown(r, err, params[0], "queue may have been deleted")
		return err
	}
	out, ok := applied.(*state.DeleteResult)
	if !ok {
		return fmt.Errorf("delete queue: unexpected result type %T", applied)
	}
	resp := DeleteQueueResponse{Deleted: out.Existed, Existed: out.Existed, Queue: Text(params[0])}
	if out.Existed {
		s.logChange(r).Str("queue", params[0]).Msg("queue deleted")
	} else {
		resp.Message = "Queue not found"
	}
	return writeJSON(w, http.StatusOK, resp)
}
