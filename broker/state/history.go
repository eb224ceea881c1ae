package state

import (
	"slices"
	"time"

	"queen/broker/command"
	"queen/stages/sinkapi"
)

// HasHistory reports whether consumers may read the queue's removed records from the lake.
func (q *QueueConfig) HasHistory() bool { return q.Int(command.OptSinkHistoryDays) > 0 }

// History returns the windows from which a queue's removed records are served. ok is false if the queue
// has no history, or no registered sink covers it. Pausing the sink keeps the history.
func (r *Reader) History(q *QueueConfig) (h sinkapi.HistoryQueue, ok bool, _ error) {
	if !q.HasHistory() {
		return h, false, nil
	}
	sinks, err := r.Registrations(q.Tenant)
	if err != nil {
		return h, false, err
	}

	reader := r.sinkReader(q.Tenant)
	covering := sinks.Covering(q.Name, q.SinkOptions().Unpaused())
	for _, sink := range sinks {
		if !slices.Contains(covering, sink.Name) {
			continue
		}
		value, err := reader.get(sinkKeyPrefix(sink.Name, q.Name) + "committed")
		if err != nil {
			return h, false, err
		}
		if len(value) == 0 {
			continue
		}
		pointer, err := sinkapi.ParsePointerWithoutColumns(value)
		if err != nil {
			return h, false, err
		}
		table, err := reader.readTable(sink, q.Name)
		if err != nil {
			return h, false, err
		}

		// Like a table, the history has the current day and that many whole days before it.
		const day = 24 * time.Hour
		since := r.s.meta.now.Floor(day).Add(-time.Duration(q.Int(command.OptSinkHistoryDays)) * day)
		table.Published.DroppedBefore = max(table.Published.DroppedBefore, table.DropBefore)
		return sinkapi.HistoryQueue{
			Queue:   q.Name,
			QueueID: q.ID,
			Lake:    sink.Location(),
			First:   pointer.SeriesIn(sink.Location()).First,
			Last:    pointer.K,
			Since:   max(since, table.Published.FirstDay()),

			RemovedBefore: r.Removed(q.ID).Below,
		}, true, nil
	}
	return h, false, nil
}

// HistoryOf describes a partition of a queue with the history h.
func (r *Reader) HistoryOf(h sinkapi.HistoryQueue, p Partition) sinkapi.HistoryPartition {
	return sinkapi.HistoryPartition{
		HistoryQueue: h,
		Name:         p.Name,
		ID:           p.ID,
		UUID:         UUIDBytes(r.ClusterID(), KindPartition, uint64(p.ID)),
		Created:      p.Created,
		LogStart:     p.Start,

		RemovedTime:    p.RemovedTime,
		HasRemovedTime: p.HasRemovedTime,
	}
}
