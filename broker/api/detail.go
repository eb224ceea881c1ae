package api

import (
	"context"
	"fmt"
	"net/http"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
)

// detailPage is how many partitions are read per lock of the state. They are looked up and written
// after the lock is released.
const detailPage = 1024

// queue is GET /api/v1/resources/queues/:queue: one queue with all its partitions, in creation
// order.
//
// As in the list of queues, every stored message is pending, and values that the broker does not
// count are null.
func (s *server) queue(w http.ResponseWriter, r *http.Request, params []string) error {
	var row *state.QueueRow
	var segments int64
	err := s.o.Broker.State().Read(func(rd *state.Reader) error {
		var ok bool
		if row, ok = rd.Queue(s.tenant, params[0]); !ok {
			return refuse(codeNotFound, "Queue not found")
		}
		segments = int64(rd.Segments(row.ID).Segments())
		return nil
	})
	if err != nil {
		return err
	}
	resp := QueueDetailResponse{
		ID:        s.queueUUID(row),
		Name:      Text(row.Name),
		Namespace: Text(row.Namespace),
		Task:      Text(row.Task),
		CreatedAt: row.Created.ISO(),
		Options:   encodeOptions(row),
	}
	list, err := newListStream(w, &resp, "partitions")
	if err != nil {
		return err
	}
	messages, err := s.writePartitions(r.Context(), list, row.ID)
	if err != nil {
		return s.abort(list.out, fmt.Errorf("partitions of queue %s: %w", row.Name, err))
	}
	resp.Segments = SegmentCounts{Segments: segments, Messages: messages}
	resp.Totals = MessageStats{Total: messages, Pending: messages}
	if err := list.finish(); err != nil {
		return s.abort(list.out, err)
	}
	return nil
}

// writePartitions writes the partitions of a queue and returns how many messages they hold.
func (s *server) writePartitions(ctx context.Context, list *listStream, id record.QueueID) (messages int64, err error) {
	seed, _ := s.o.Broker.State().Seed()
	after := record.PartitionID(0)
	more := true
	for more {
		if err := ctx.Err(); err != nil { // the client has disconnected
			return 0, err
		}
		var page []state.Partition
		var view segment.View
		err := s.o.Broker.State().Read(func(rd *state.Reader) error {
			page, more = rd.Partitions(id, after, record.Beginning, detailPage)
			view = rd.Segments(id)
			return nil
		})
		if err != nil {
			return 0, err
		}
		for _, p := range page {
			after = p.ID
			info, err := newPartitionInfo(seed, p, view)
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
func newPartitionInfo(seed [16]byte, p state.Partition, view segment.View) (PartitionInfo, error) {
	messages := p.Next - p.Start
	info := PartitionInfo{
		ID:        state.UUID(seed, state.KindPartition, uint64(p.ID)),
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
