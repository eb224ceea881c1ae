package state

import (
	"fmt"

	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// remover removes appends from a queue.
type remover struct {
	tx     *transaction
	q      *queue
	plan   removalPlan
	view   segment.View
	budget *uint64

	exhausted bool           // the budget ran out
	last      record.Micros  // timestamp of the last append visited
	lost      []lossRecorder // one per element of plan.sinks
	records   int64

	missed *consume.MissCounter // nil until an append is counted (missed.go)
}

func (tx *transaction) newRemover(q *queue, p removalPlan, budget *uint64) *remover {
	r := &remover{tx: tx, q: q, plan: p, view: tx.s.segments.View(q.config.ID), budget: budget, last: record.Beginning}
	for _, s := range p.sinks {
		sink := sinkID{tenant: q.config.Tenant, name: s.Name}
		r.lost = append(r.lost, lossRecorder{
			tx:          tx,
			sink:        sink,
			queue:       q.config.Name,
			kind:        tx.s.lossKindOf(s),
			givenUp:     q.removed.GivenUp,
			prefix:      lostPrefix(sink, q.config.Name),
			oldest:      retention.Forever,
			mutableFrom: firstUnread(s),
			ranges:      make(map[record.PartitionID]*lostRange),
		})
	}
	return r
}

func (s *State) lossKindOf(sink retention.Sink) lossKind {
	switch {
	case s.waitsFor(sink):
		return lossRemoved
	case sink.Relation == sinkstate.Excluded:
		return lossNone
	}
	return lossUnregistered
}

// firstUnread returns the lowest timestamp that a sink has neither committed nor included in its
// open window.
func firstUnread(s retention.Sink) record.Micros { return max(s.Position, s.Open.To) }

// close releases the iterators. It must always be called, after the last removal.
func (r *remover) close() {
	for i := range r.lost {
		r.lost[i].closeIter()
	}
}

// hasUnread reports whether some sink may not have read all of a span.
func (r *remover) hasUnread(span retention.Span) bool {
	for _, s := range r.plan.sinks {
		if s.Position < span.To {
			return true
		}
	}
	return false
}

// walk visits the appends of span in timestamp order. If the budget runs out, walk stops before the
// next timestamp, and lowers plan.before to that timestamp. If advanceStart is set, walk also moves
// the partitions' start offsets past the appends.
func (r *remover) walk(span retention.Span, advanceStart bool) error {
	if r.exhausted {
		return nil
	}

	frozen := retention.Removed{Kept: r.plan.frozen, Below: retention.Forever}
	for h, err := range r.view.TimedHeaders(span.From, span.To) {
		if err != nil {
			return err
		}

		if h.TS != r.last {
			if *r.budget == 0 {
				r.exhausted = true
				r.plan.before = h.TS
				return nil
			}
			r.last = h.TS
		}
		*r.budget -= min(*r.budget, 1)

		p := r.q.partitionByID(h.Partition)
		if p == nil {
			return fmt.Errorf("frame at timestamp %d references unknown partition %d: %w",
				h.TS, h.Partition, record.ErrCorrupt)
		}
		if advanceStart {
			r.tx.s.heads.advanceStart(r.q, p, h)
			if err := r.countMissed(p, h.Header); err != nil {
				return err
			}
		}

		if frozen.IsLive(h.TS) {
			continue
		}
		if err := r.recordRemoval(p, h.Header); err != nil {
			return err
		}
	}
	return nil
}

// recordRemoval records an append as lost for each sink that has not read it.
func (r *remover) recordRemoval(p *partition, h record.Header) error {
	r.records += int64(h.Count)
	for i := range r.lost {
		s := &r.plan.sinks[i]
		if h.TS < s.Position || (s.Open.From <= h.TS && h.TS < s.Open.To) {
			continue
		}
		if err := r.lost[i].add(p, h.TS, h.Base, h.Base+int64(h.Count)-1); err != nil {
			return err
		}
	}
	return nil
}

// finish stores the losses, removes the records, and returns the totals.
func (r *remover) finish() (QueueRemoval, error) {
	q := r.q
	out := QueueRemoval{Queue: q.config.Name, Records: r.records}
	for i := range r.lost {
		if err := r.lost[i].store(); err != nil {
			return out, err
		}
		if n := r.lost[i].count; n > 0 && r.lost[i].kind == lossRemoved {
			out.Lost = append(out.Lost, LostCount{Sink: r.plan.sinks[i].Name, Records: n})
		}
	}

	if err := r.storeMissed(); err != nil {
		return out, err
	}
	return out, r.tx.removeRecords(q, r.plan)
}

// removeRecords removes the records of a plan. If no record of a deleted queue is kept any more,
// the queue itself is purged.
func (tx *transaction) removeRecords(q *queue, plan removalPlan) error {
	if err := q.consumers.RemoveAddresses(tx.consumers(), q.removed.Below, plan.before); err != nil {
		return err
	}
	q.removed = q.removed.Remove(plan.before, plan.frozen)
	if q.hidden && len(q.removed.Kept) == 0 {
		return tx.purgeQueue(q)
	}

	if err := tx.s.measureLive(q); err != nil {
		return err
	}
	tx.s.heads.markQueueDirty(q)
	tx.s.markReclaimable(q)
	tx.touched = append(tx.touched, q)
	return tx.set(queueKey(tableRemoved, q.config.ID), appendRemoved(q.removed))
}

// recordDeleted records which records of a deleted queue the sinks lose, until the budget runs out.
// r.plan.frozen is empty here, because an open window saves its records only for the sink that
// opened it. The other sinks lose those records.
func (r *remover) recordDeleted(d *deletion) error {
	unread := retention.Forever // every sink has read what is below unread, so the walk skips that part
	for _, s := range r.plan.sinks {
		unread = min(unread, firstUnread(s))
	}

	for _, span := range r.q.removed.Live(max(unread, d.walked), r.q.removed.Below) {
		if err := r.walk(span, false); err != nil {
			return err
		}
	}
	if r.exhausted {
		d.walked = r.plan.before
		return nil
	}

	d.walked = r.q.removed.Below
	for i := 0; i < len(d.sinks) && !r.exhausted; i++ {
		if err := r.recordSuffixes(&d.sinks[i], &r.lost[i]); err != nil {
			return err
		}
	}
	return nil
}

// recordSuffixes records as lost everything that a sink has not read and that retention has not
// removed. These records are a suffix of each partition, so only the first append of each suffix is
// looked up. Visiting every append would block pushes for too long: a queue may have a hundred
// million appends.
func (r *remover) recordSuffixes(s *sinkDeletion, l *lossRecorder) error {
	from := max(r.q.removed.Below, firstUnread(s.Sink))
	var parts []*partition
	for ; s.next < len(r.q.partitions); s.next++ {
		if r.q.lastAppends[s.next] < max(from, 1) {
			continue
		}
		if *r.budget == 0 {
			r.exhausted = true
			break
		}
		*r.budget -= min(*r.budget, partitionCost)
		parts = append(parts, r.q.partitions[s.next])
	}

	firsts, err := r.firstAppends(parts, from)
	for i := 0; i < len(parts) && err == nil; i++ {
		err = l.add(parts[i], firsts[i].TS, firsts[i].Base, parts[i].Next-1)
		l.last = r.q.last
	}
	return err
}

// firstAppends returns each partition's first append with a timestamp >= from. Every partition must
// have such an append.
func (r *remover) firstAppends(parts []*partition, from record.Micros) (firsts []segment.FirstAppend, err error) {
	var older []int // indexes of the partitions with Created < from
	for i, p := range parts {
		if p.Created < from {
			older = append(older, i)
		}
		// The newer partitions need no search, because a partition's first record has the timestamp
		// of the partition's creation.
		firsts = append(firsts, segment.FirstAppend{Partition: p.ID, TS: p.Created})
	}

	wanted := make([]segment.FirstAppend, len(older))
	for i, at := range older {
		wanted[i] = firsts[at]
	}
	err = r.view.FirstAppends(wanted, from)
	for i, at := range older {
		firsts[at] = wanted[i]
	}
	return firsts, err
}
