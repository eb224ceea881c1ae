package api

import (
	"net/http"

	"queen/broker/state"
	"queen/internal/record"
)

// countPageSize is how many partitions are counted per lock of the state.
const countPageSize = 4096

// handleListQueues serves GET /api/v1/resources/queues: all queues in creation order. With
// ?stats=lanes only partitions are counted.
func (s *server) handleListQueues(w http.ResponseWriter, r *http.Request, _ []string) error {
	summaryOnly := r.URL.Query().Get("stats") == "lanes"
	var queues []*state.QueueRow
	var counts []int
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		queues = rd.Queues(s.tenant)
		counts = make([]int, len(queues))
		for i, meta := range queues {
			counts[i] = rd.PartitionCount(meta.ID)
		}
		return nil
	})
	if err != nil {
		return err
	}
	var resp any = QueueListResponse{}
	if summaryOnly {
		resp = QueueSummaryResponse{Stats: "lanes"}
	}
	list, err := newListStream(w, resp, "queues")
	if err != nil {
		return err
	}
	for i, meta := range queues {
		var element any
		if summaryOnly {
			element = s.queueSummary(meta, counts[i])
		} else if element, err = s.queueInfo(meta, counts[i]); err != nil {
			return s.abort(list.out, err)
		}
		if err := list.add(element); err != nil {
			return s.abort(list.out, err)
		}
	}
	if err := list.finish(); err != nil {
		return s.abort(list.out, err)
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
			segments = int64(rd.Segments(id).Segments())
			return nil
		})
	}
	return messages, segments, err
}

func (s *server) queueSummary(meta *state.QueueRow, partitions int) QueueSummary {
	return QueueSummary{
		ID:         s.queueUUID(meta),
		Name:       Text(meta.Name),
		Queue:      Text(meta.Name),
		Partitions: partitions,
		CreatedAt:  meta.Created.ISO(),
	}
}

func (s *server) queueInfo(meta *state.QueueRow, partitions int) (QueueInfo, error) {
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
