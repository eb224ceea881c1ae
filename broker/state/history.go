package state

import (
	"time"

	"queen/broker/command"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// HasHistory reports whether consumers may read the queue's removed records from the lake.
func (q *QueueConfig) HasHistory() bool { return q.Int(command.OptSinkHistoryDays) > 0 }

// History returns the windows from which a queue's removed records are served. ok is false if the queue
// has no history, or no sink mirrors it or has paused it.
func (r *Reader) History(q *QueueConfig) (h sinkstate.HistoryQueue, ok bool, _ error) {
	if !q.HasHistory() {
		return h, false, nil
	}
	sinks, err := r.OwingSinks(q.Tenant, q.Name)
	if err != nil {
		return h, false, err
	}

	for _, sink := range sinks {
		history, pointer, err := r.sinkReader(q.Tenant).readHistory(sink, q.Name)
		if err != nil {
			return h, false, err
		}
		if pointer.K == 0 {
			continue
		}

		erasure, err := r.sinkReader(q.Tenant).readErasure(q.Name)
		if err != nil {
			return h, false, err
		}

		// Like a table, the history has the current day and that many whole days before it.
		const day = 24 * time.Hour
		since := r.s.meta.now.Floor(day).Add(-time.Duration(q.Int(command.OptSinkHistoryDays)) * day)
		return sinkstate.HistoryQueue{
			Queue:    q.Name,
			QueueID:  q.ID,
			Lake:     sink.Location(),
			First:    history.First,
			Last:     pointer.K,
			Own:      pointer.SeriesIn(sink.Location()).First,
			Excluded: history.Excluded,
			Since:    max(since, history.Since),

			RemovedBefore: r.Removed(q.ID).Below,
			Generation:    erasure.Generation,
		}, true, nil
	}
	return h, false, nil
}

// HistoryIn returns the windows of a queue's history in the lake of one sink, up to the window last. covered is
// false if the sink neither mirrors the queue nor has paused it.
func (r *Reader) HistoryIn(q *QueueConfig, name string) (_ sinkapi.Inherited, last uint64, covered bool, _ error) {
	sinks, err := r.OwingSinks(q.Tenant, q.Name)
	sink, covered := sinks.Find(name)
	if !covered {
		return sinkapi.Inherited{}, 0, false, err
	}
	history, pointer, err := r.sinkReader(q.Tenant).readHistory(sink, q.Name)
	return history, pointer.K, true, err
}

// readHistory returns where a queue's history begins, and the commit pointer, whose K is 0 if there is none.
func (r sinkReader) readHistory(
	sink sinkstate.Registration, queue string,
) (history sinkapi.Inherited, pointer sinkapi.Pointer, _ error) {
	value, err := r.get(sinkKeyPrefix(sink.Name, queue) + "committed")
	if len(value) > 0 {
		pointer, err = sinkapi.ParsePointerWithoutColumns(value)
	}
	if err != nil {
		return history, pointer, err
	}

	table, err := r.readTable(sink, queue)
	table.Published.DroppedBefore = max(table.Published.DroppedBefore, table.DropBefore)
	history = pointer.SeriesIn(sink.Location()).History()
	history.Since = max(history.Since, table.Published.FirstDay())
	return history, pointer, err
}

// HistoryOf describes a partition of a queue with the history h.
func (r *Reader) HistoryOf(h sinkstate.HistoryQueue, p Partition) sinkstate.HistoryPartition {
	return sinkstate.HistoryPartition{
		HistoryQueue: h,
		Name:         p.Name,
		ID:           p.ID,
		UUID:         UUIDBytes(r.ClusterID(), KindPartition, uint64(p.ID)),
		Created:      p.Created,
		LogStart:     p.Start,
		Gaps:         p.Gaps,

		RemovedTime:    p.RemovedTime,
		HasRemovedTime: p.HasRemovedTime,
	}
}
