package api

import (
	"net/http"

	"queen/broker/state"
	"queen/internal/record"
)

// countPage is how many partitions are counted per lock of the state.
const countPage = 4096

// queues is GET /api/v1/resources/queues: all queues in creation order. With ?stats=lanes only
// partitions are counted.
//
// Nothing consumes yet, so every stored message is pending. Values that the broker does not count
// are null.
func (s *server) queues(w http.ResponseWriter, r *http.Request, _ []string) error {
	lanes := r.URL.Query().Get("stats") == "lanes"
	var rows []*state.QueueRow
	var counts []int
	err := s.o.Broker.State().Read(func(rd *state.Reader) error {
		rows = rd.Queues(s.tenant)
		counts = make([]int, len(rows))
		for i, row := range rows {
			counts[i] = rd.PartitionCount(row.ID)
		}
		return nil
	})
	if err != nil {
		return err
	}
	var resp any = QueueListResponse{}
	if lanes {
		resp = QueueSummaryResponse{Stats: "lanes"}
	}
	list, err := newListStream(w, resp, "queues")
	if err != nil {
		return err
	}
	for i, row := range rows {
		var element any
		if lanes {
			element = s.queueSummary(row, counts[i])
		} else if element, err = s.queueInfo(row, counts[i]); err != nil {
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

// count returns how many messages and segments a queue has. It reads one page of partitions at a
// time.
func (s *server) count(id record.QueueID) (messages, segments int64, err error) {
	after := record.PartitionID(0)
	more := true
	for more && err == nil {
		err = s.o.Broker.State().Read(func(rd *state.Reader) error {
			var page []state.Partition
			page, more = rd.Partitions(id, after, record.Beginning, countPage)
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

func (s *server) queueSummary(row *state.QueueRow, partitions int) QueueSummary {
	return QueueSummary{
		ID:         s.queueUUID(row),
		Name:       Text(row.Name),
		Queue:      Text(row.Name),
		Partitions: partitions,
		CreatedAt:  row.Created.ISO(),
	}
}

func (s *server) queueInfo(row *state.QueueRow, partitions int) (QueueInfo, error) {
	messages, segments, err := s.count(row.ID)
	if err != nil {
		return QueueInfo{}, err
	}
	return QueueInfo{
		ID:         s.queueUUID(row),
		Name:       Text(row.Name),
		Queue:      Text(row.Name),
		Namespace:  Text(row.Namespace),
		Task:       Text(row.Task),
		Storage:    "segments",
		Partitions: partitions,
		Segments:   SegmentCounts{Segments: segments, Messages: messages},
		Messages:   MessageCounts{Total: messages, Pending: messages},
		Options:    encodeOptions(row),
		CreatedAt:  row.Created.ISO(),
	}, nil
}
