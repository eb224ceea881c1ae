package api

import (
	"fmt"
	"net/http"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/service"
	"queen/broker/service/groups"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// handleListQueues serves GET /api/v1/resources/queues: the caller's queues in creation order.
// With ?stats=lanes, the response counts only partitions, not messages.
func (s *server) handleListQueues(w http.ResponseWriter, r *Request, _ []string) error {
	summaryOnly := r.URL.Query().Get("stats") == "lanes"
	type listedQueue struct {
		meta       *state.QueueConfig
		partitions int
	}

	queues, err := LoadReserved(r, func() (queues []listedQueue, size int, err error) {
		err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
			for _, meta := range rd.Queues(r.Call.Tenant()) {
				queues = append(queues, listedQueue{meta: meta, partitions: rd.PartitionCount(meta.ID)})
			}
			return nil
		})
		return queues, len(queues) * queueMemory, err
	})
	if err != nil {
		return err
	}
	queues = slices.DeleteFunc(queues, func(q listedQueue) bool { return !r.Call.Queues().Has(q.meta.Name) })

	var resp any = protocol.QueueListResponse{}
	if summaryOnly {
		resp = protocol.QueueSummaryResponse{Stats: "lanes"}
	}
	list, err := newListStream(s.newStream(w, r, http.StatusOK), resp, "queues")
	if err != nil {
		return err
	}

	for _, q := range queues {
		var element any
		if summaryOnly {
			element = s.queueSummary(q.meta, q.partitions)
		} else if element, err = s.queueInfo(r, q.meta, q.partitions); err != nil {
			return s.abort(r, list.out, err)
		}
		if err := list.add(element); err != nil {
			return s.abort(r, list.out, err)
		}
	}
	return s.finishList(r, list, nil)
}

// queueSnapshot is what the queue routes show besides the partitions.
type queueSnapshot struct {
	id          record.QueueID
	view        segment.View
	slowest     groups.SlowestGroup
	kafka       kafkaOffsets
	kafkaGroups int // including those that kafka leaves out
	oldest      *protocol.Backlog
	deadLetters int64
	diskBytes   int64
}

func (q queueSnapshot) hasGroup() bool { return q.slowest.Name != "" || len(q.kafka) > 0 }

// isPartial reports whether a group may be further behind in a partition than scanSlowest has found.
func (q queueSnapshot) isPartial(p state.Partition, progress consume.Progress) bool {
	_, visible := kafkastore.PartitionNumber(p.Name)
	lacksOffset := visible && len(q.kafka[p.Name]) < q.kafkaGroups
	return progress.Next > p.Start && (q.slowest.Partial || lacksOffset)
}

func (s *server) snapshotQueue(r *Request, id record.QueueID) (q queueSnapshot, err error) {
	q.id = id
	if q.kafka, err = s.readKafkaOffsets(r, id); err != nil {
		return q, err
	}
	if _, q.kafkaGroups, err = s.groupReader(r).Offsets(r.Call.Tenant()).Groups(r.Context(), id, 0); err != nil {
		return q, err
	}
	if q.slowest, err = s.groupReader(r).Slowest(r.Context(), id); err != nil {
		return q, err
	}

	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		if _, ok := rd.QueueByID(id); ok {
			q.view = rd.Segments(id)
			q.oldest = oldestBacklog(rd, id)
			q.deadLetters = rd.Consumers(id).NumDeadLetters()
		}
		return nil
	})
	if err != nil {
		return q, err
	}
	q.diskBytes, err = s.opts.Broker.State().QueueDiskBytes(r.Context(), r.Call.Tenant(), id)
	return q, err
}

func (l *lag) stats() protocol.MessageStats {
	return protocol.MessageStats{
		Total: l.total, Pending: l.open - l.leased, Processing: l.leased, Completed: l.total - l.open,
	}
}

func (s *server) queueSummary(meta *state.QueueConfig, partitions int) protocol.QueueSummary {
	return protocol.QueueSummary{
		ID:         s.queueUUID(meta),
		Name:       protocol.Text(meta.Name),
		Queue:      protocol.Text(meta.Name),
		Partitions: partitions,
		CreatedAt:  meta.Created.ISO(),
	}
}

func (s *server) queueInfo(r *Request, meta *state.QueueConfig, partitions int) (protocol.QueueInfo, error) {
	q, err := s.snapshotQueue(r, meta.ID)
	if err != nil {
		return protocol.QueueInfo{}, err
	}

	var l lag
	var isPartial bool
	err = s.scanSlowest(r, q, func(p state.Partition, progress consume.Progress) error {
		l.add(p, progress)
		isPartial = isPartial || q.isPartial(p, progress)
		return nil
	})
	if err != nil {
		return protocol.QueueInfo{}, err
	}

	stats := l.stats()
	return protocol.QueueInfo{
		ID:         s.queueUUID(meta),
		Name:       protocol.Text(meta.Name),
		Queue:      protocol.Text(meta.Name),
		Namespace:  protocol.Text(meta.Namespace),
		Task:       protocol.Text(meta.Task),
		Storage:    "segments",
		Partitions: partitions,
		Segments:   protocol.SegmentCounts{Segments: int64(q.view.NumSegments()), Messages: l.total},
		Messages: protocol.MessageCounts{
			Total:      stats.Total,
			Pending:    stats.Pending,
			Processing: stats.Processing,
			Completed:  stats.Completed,
			DeadLetter: q.deadLetters,
		},
		NoGroup:    !q.hasGroup(),
		LagPartial: isPartial,
		DiskBytes:  q.diskBytes,
		Options:    encodeOptions(meta),
		CreatedAt:  meta.Created.ISO(),
	}, nil
}

// handleQueueDetail serves GET /api/v1/resources/queues/:queue: one queue with all its partitions,
// in creation order.
func (s *server) handleQueueDetail(w http.ResponseWriter, r *Request, params []string) error {
	var meta *state.QueueConfig
	var topic *protocol.TopicInfo
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		var ok bool
		meta, ok = rd.Queue(r.Call.Tenant(), params[0])
		if !ok {
			return service.NewError(protocol.CodeNotFound, "Queue not found")
		}
		topic = kafkastore.DescribeTopic(rd, meta)
		return nil
	})
	if err != nil {
		return err
	}

	q, err := s.snapshotQueue(r, meta.ID)
	if err != nil {
		return err
	}

	resp := protocol.QueueDetailResponse{
		ID:                s.queueUUID(meta),
		Name:              protocol.Text(meta.Name),
		Namespace:         protocol.Text(meta.Namespace),
		Task:              protocol.Text(meta.Task),
		CreatedAt:         meta.Created.ISO(),
		Options:           encodeOptions(meta),
		DiskBytes:         q.diskBytes,
		NoGroup:           !q.hasGroup(),
		OldestUncompleted: q.oldest,
		Warnings:          s.optionWarnings(meta),
		Topic:             topic,
	}
	resp.EffectiveRetryDelay = max(meta.Int(command.OptRetryDelay), 0)

	list, err := newListStream(s.newStream(w, r, http.StatusOK), &resp, "partitions")
	if err != nil {
		return err
	}

	clusterID, _ := s.opts.Broker.State().ClusterID()
	var sum lag
	var page []partitionProgress

	// Finding the oldest message of a partition takes a lookup, so the partitions are written in
	// pages.
	writePage := func() error {
		infos := make([]protocol.PartitionInfo, len(page))
		err := r.Call.InPages(len(page), func(i int) (err error) {
			if infos[i], err = newPartitionInfo(clusterID, page[i].partition, page[i].progress, q.view); err != nil {
				return fmt.Errorf("partition %q of queue %q: %w", page[i].partition.Name, meta.Name, err)
			}
			infos[i].LagPartial = q.isPartial(page[i].partition, page[i].progress)
			return nil
		})
		for i := 0; i < len(infos) && err == nil; i++ {
			err = list.add(infos[i])
		}
		page = page[:0]
		return err
	}

	err = s.scanSlowest(r, q, func(p state.Partition, progress consume.Progress) error {
		sum.add(p, progress)
		page = append(page, partitionProgress{partition: p, progress: progress})
		if len(page) < service.LookupsPerTurn {
			return nil
		}
		return writePage()
	})
	if err == nil {
		err = writePage()
	}

	resp.Segments = protocol.SegmentCounts{Segments: int64(q.view.NumSegments()), Messages: sum.total}
	resp.Totals = sum.stats()
	resp.Totals.DeadLetter = q.deadLetters
	return s.finishList(r, list, err)
}

type partitionProgress struct {
	partition state.Partition
	progress  consume.Progress
}

// newPartitionInfo describes one partition. The search for its oldest message starts at the
// partition's creation time, because no append has an earlier timestamp.
func newPartitionInfo(
	clusterID [16]byte, p state.Partition, progress consume.Progress, view segment.View,
) (protocol.PartitionInfo, error) {
	var l lag
	l.add(p, progress)
	info := protocol.PartitionInfo{
		ID:        state.UUID(clusterID, state.KindPartition, uint64(p.ID)),
		Name:      protocol.Text(p.Name),
		CreatedAt: p.Created.ISO(),
		Messages:  l.total,
		Stats:     l.stats(),
		Cursor:    protocol.CursorStats{TotalConsumed: l.total - l.open},
	}

	newest := p.Last.ISO()
	if p.Last != 0 {
		info.LastActivity = &newest
	}

	if l.total > 0 {
		h, ok, err := view.First(p.ID, p.Created, p.Start)
		if err != nil {
			return protocol.PartitionInfo{}, err
		}

		// The view misses a record that was pushed after the view was taken. Use the newest
		// timestamp in that case.
		info.OldestMessage = &newest
		if ok {
			info.OldestMessage = new(h.TS.ISO())
		}
		info.NewestMessage = &newest
	}
	return info, nil
}

// lossWait is the extra time, beyond service.DeleteWait, that a delete may wait for the count of
// the records that were not mirrored.
const lossWait = 5 * time.Second

// handleDeleteQueue serves DELETE /api/v1/resources/queues/:queue. Deleting a missing queue is not
// an error, so that a delete can be repeated.
func (s *server) handleDeleteQueue(w http.ResponseWriter, r *Request, params []string) error {
	name := params[0]
	tenant := r.Call.Tenant()
	query := ParseQuery(r.Request)
	mode := service.DeleteLossless
	if !query.Flag("wait", true) {
		mode = service.DeleteAtOnce
	}
	if query.Err != nil {
		return query.Err
	}

	respondBy := time.After(service.DeleteWait + lossWait)
	out := r.Call.DeleteQueues([]string{name}, mode)[0]
	if out.Err != nil {
		return out.Err
	}

	resp := protocol.DeleteQueueResponse{Deleted: out.Existed, Existed: out.Existed, Queue: protocol.Text(name)}
	resp.HasLake = out.HasLake
	if !out.Existed {
		resp.Message = "Queue not found"
	}

	// The error is ignored: the delete has succeeded, and the sink itself reports a window that
	// cannot be read.
	kept, _ := s.opts.Broker.State().KeptRecords(r.Context(), tenant, name)
	for _, k := range kept {
		resp.Pending = append(resp.Pending, protocol.SinkRecords{Sink: k.Sink, Records: k.Records})
	}
	if out.Existed && len(kept) > 0 {
		resp.Message = "Some records are not in the lake yet: they are kept until their window is committed"
	}

	removed := out.RetainResult
	if out.Rest != nil {
		select {
		case removed = <-out.Rest:
		case <-respondBy:
		case <-s.opts.Broker.Outage():
		case <-r.Context().Done():
		case <-s.shared.Stop:
		}
		if removed == nil {
			resp.Message = "Records that were not mirrored are still being counted: the status will report them as lost"
		}
	}

	for _, removal := range removed {
		for _, l := range removal.Lost {
			resp.Lost = append(resp.Lost, protocol.SinkRecords{Sink: l.Sink, Records: l.Records})
			resp.Message = "Some records were not mirrored: the status reports them as lost"
		}
	}
	return WriteJSON(w, http.StatusOK, resp)
}
