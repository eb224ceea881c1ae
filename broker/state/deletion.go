package state

import (
	"encoding/binary"
	"maps"
	"slices"

	"queen/broker/state/retention"
	"queen/broker/wire"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// When a queue is deleted, a sink that is behind loses the records that it has not read. The state
// records these losses as one range of offsets per partition. A million ranges take seconds to
// write, so the delete command writes only the first ranges, and retain commands write the rest.
//
// Invariants:
//   - The ranges are the same as if one command had written them all. They depend only on the log
//     of the queue, which no longer changes, and on where the sinks were at the delete.
//   - No record is removed from the queue before the last range is written.
//   - Until then, a sink cannot list or commit a window that could contain one of the ranges
//     (lossesPending). A window that was open at the delete contains none of the ranges.

// deletion is the progress of recording the losses of a deleted queue.
type deletion struct {
	at record.Micros // timestamp of the delete
	// The spans in queue.removed.Kept are handled first. They are done below this timestamp.
	walked record.Micros
	sinks  []sinkDeletion

	done chan RetainResult // see DeleteResult.Rest; not stored, and may be nil
}

// sinkDeletion is the part of a deletion that concerns one sink.
type sinkDeletion struct {
	retention.Sink       // the sink's progress at the time of the delete
	next           int   // index of the first partition that is not done
	lost           int64 // number of lost records found so far
}

// deletionRelation returns the relation that a sinkDeletion has. A deletion stores only whether the sink owes the
// records, which decides whether the status counts their loss.
func deletionRelation(owes bool) sinkstate.Relation {
	if owes {
		return sinkstate.Mirrored
	}
	return sinkstate.Unregistered
}

// partitionCost is the cost of recording the losses of one partition. A command's budget is counted
// in appends, and a partition costs more than an append because it may need a search in the index
// files.
const partitionCost = 10

func newDeletion(at record.Micros, sinks []retention.Sink) *deletion {
	d := &deletion{at: at}
	for _, s := range sinks {
		d.sinks = append(d.sinks, sinkDeletion{Sink: s})
	}
	return d
}

// continueDeletion records losses until budget is exhausted. After the last loss, it removes the
// records, sets q.deletion to nil, and returns the total losses of the delete.
func (tx *transaction) continueDeletion(q *queue, budget *uint64) (QueueRemoval, error) {
	d := q.deletion
	plan := removalPlan{before: d.at + 1}
	for _, s := range d.sinks {
		plan.sinks = append(plan.sinks, s.Sink)
	}

	r := tx.newRemover(q, plan, budget)
	defer r.close()
	if err := r.recordDeleted(d); err != nil {
		return QueueRemoval{}, err
	}

	out := QueueRemoval{Queue: q.config.Name}
	for i := range d.sinks {
		if err := r.lost[i].store(); err != nil {
			return out, err
		}
		s := &d.sinks[i]
		s.lost += r.lost[i].count
		out.Records = max(out.Records, s.lost)
		if s.lost > 0 && s.Relation.Owes() {
			out.Lost = append(out.Lost, LostCount{Sink: s.Name, Records: s.lost})
		}
	}

	if r.exhausted {
		tx.s.deleting[q.config.ID] = q
		return QueueRemoval{Queue: q.config.Name}, tx.set(deletionKey(q.config.ID), d.append())
	}
	if d.done != nil {
		d.done <- RetainResult{out}
	}
	return out, tx.finishDeletion(q)
}

// finishDeletion removes all records of a deleted queue, except those of windows that are still
// open.
func (tx *transaction) finishDeletion(q *queue) error {
	plan, err := q.planHidden(tx.sinkReader(q.config.Tenant))
	if err != nil {
		return err
	}

	for _, s := range q.deletion.sinks {
		if err := tx.dropUnlisted(sinkID{tenant: q.config.Tenant, name: s.Name}, q.config.Name); err != nil {
			return err
		}
	}

	plan.before = q.deletion.at + 1
	q.deletion = nil
	delete(tx.s.deleting, q.config.ID)
	if err := tx.batch.Delete(deletionKey(q.config.ID), nil); err != nil {
		return err
	}

	if err := tx.removeRecords(q, plan); err != nil {
		return err
	}
	if tx.s.queues[q.config.ID] != nil {
		tx.s.heads.advanceStartsToEnd(q)
	}
	return nil
}

// UnfinishedDeletes returns the deleted queues that need retain commands to record their losses, in
// ascending order.
func (r *Reader) UnfinishedDeletes() []record.QueueID {
	return slices.Sorted(maps.Keys(r.s.deleting))
}

// lossesPending reports whether later commands will still add or remove lost ranges of a sink. Only
// ranges that begin before the given timestamp matter.
func (s *State) lossesPending(sink sinkID, queue string, before record.Micros) bool {
	if s.losses.sweeps[lossKey{sink: sink, queue: queue}] != nil {
		return true
	}
	isAffected := func(d sinkDeletion) bool { return d.Name == sink.name && firstUnread(d.Sink) < before }
	for _, q := range s.deleting {
		sameName := q.config.Tenant == sink.tenant && q.config.Name == queue
		if sameName && slices.ContainsFunc(q.deletion.sinks, isAffected) {
			return true
		}
	}
	return false
}

// deletionKey returns the key of a deletion's progress. The key sorts right after the queue's own
// entry in tableHidden.
func deletionKey(id record.QueueID) []byte { return append(queueKey(tableHidden, id), 1) }

func (d *deletion) append() []byte {
	b := binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(d.at))
	b = binary.BigEndian.AppendUint64(b, uint64(d.walked))
	b = binary.AppendUvarint(b, uint64(len(d.sinks)))
	for _, s := range d.sinks {
		b = wire.AppendBool(wire.AppendString(b, s.Name), !s.Relation.Owes())
		for _, n := range []int64{int64(s.Position), int64(s.Open.From), int64(s.Open.To), int64(s.next), s.lost} {
			b = binary.BigEndian.AppendUint64(b, uint64(n))
		}
	}
	return b
}

func decodeDeletion(value []byte) (*deletion, error) {
	r := newValueReader(value)
	d := &deletion{at: record.Micros(r.I64()), walked: record.Micros(r.I64())}
	for range r.Count(42) {
		sink := retention.Sink{
			Name:     r.String(),
			Relation: deletionRelation(!r.Bool()),
			Position: record.Micros(r.I64()),
			Open:     retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())},
		}
		d.sinks = append(d.sinks, sinkDeletion{Sink: sink, next: int(r.I64()), lost: r.I64()})
	}
	return d, r.End()
}
