package state

import (
	"fmt"

	"queen/broker/retention"
	"queen/broker/segment"
	"queen/internal/record"
)

// remover removes appends from a queue.
type remover struct {
	tx     *transaction
	q      *queue
	plan   removalPlan
	view   segment.View
	budget *uint64

	deleting bool // the queue is being deleted: a frozen window protects records only for the sink that has it open

	exhausted bool           // the budget ran out
	last      record.Micros  // timestamp of the last append visited
	lost      []lossRecorder // one per sink
	records   int64
}

func (tx *transaction) newRemover(q *queue, p removalPlan, budget *uint64) *remover {
	r := &remover{tx: tx, q: q, plan: p, view: tx.s.segments.View(q.config.ID), budget: budget, last: record.Beginning}
	for _, s := range p.sinks {
		sink := sinkID{tenant: q.config.Tenant, name: s.Name}
		r.lost = append(r.lost, lossRecorder{
			tx:          tx,
			sink:        sink,
			queue:       q.config.Name,
			prefix:      lostPrefix(sink, q.config.Name),
			oldest:      retention.Forever,
			mutableFrom: max(s.Position, s.Open.To),
			ranges:      make(map[record.PartitionID]*lostRange),
		})
	}
	return r
}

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

// walk visits the appends of span in timestamp order. If the budget runs out, it stops between two
// timestamps and lowers the plan's cutoff accordingly. If advanceStart is set, it also moves the
// partitions' start offsets past the appends.
func (r *remover) walk(span retention.Span, advanceStart bool) error {
	if r.exhausted {
		return nil
	}
	frozen := retention.Removed{Kept: r.plan.frozen, Below: retention.Forever}
	for h, err := range r.view.Headers(span.From, span.To) {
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
			r.tx.s.advanceStart(r.q, p, h)
		}
		if frozen.IsLive(h.TS) && !r.deleting {
			continue
		}
		if err := r.recordRemoval(p, h); err != nil {
			return err
		}
	}
	return nil
}

// recordRemoval records the removal of an append for each sink that has not read it.
func (r *remover) recordRemoval(p *partition, h record.Header) error {
	r.records += int64(h.Count)
	for i := range r.lost {
		s := &r.plan.sinks[i]
		if h.TS < s.Position || s.Open.From <= h.TS && h.TS < s.Open.To {
			continue
		}
		if err := r.lost[i].add(p, h.TS, h.Base, h.Base+int64(h.Count)-1); err != nil {
			return err
		}
	}
	return nil
}

// finish writes the result. If nothing of a deleted queue is kept any more, it removes the rest of
// it.
func (r *remover) finish() (QueueRemoval, error) {
	q := r.q
	out := QueueRemoval{Queue: q.config.Name, Records: r.records}
	for i := range r.lost {
		if err := r.lost[i].store(); err != nil {
			return out, err
		}
		if n := r.lost[i].count; n > 0 && !r.plan.sinks[i].Retired {
			out.Lost = append(out.Lost, LostCount{Sink: r.plan.sinks[i].Name, Records: n})
		}
	}
	q.removed = q.removed.Remove(r.plan.before, r.plan.frozen)
	if q.hidden && len(q.removed.Kept) == 0 {
		return out, r.tx.purgeQueue(q)
	}
	r.tx.s.markQueueDirty(q)
	r.tx.s.markReclaimable(q)
	r.tx.touched = append(r.tx.touched, q)
	return out, r.tx.set(queueKey(tableRemoved, q.config.ID), appendRemoved(q.removed))
}

// unreadPart returns the part of span that some sink has not read. The rest of a deleted queue need
// not be scanned.
func (r *remover) unreadPart(span retention.Span) retention.Span {
	from := span.To
	for _, s := range r.plan.sinks {
		from = min(from, s.Position)
	}
	span.From = max(span.From, from)
	return span
}

// removeFrom removes all records with a timestamp at or after from. A sink then loses a suffix of
// each partition, so only the first append of that suffix is looked up. There may be a hundred
// million others, and pushes are blocked meanwhile.
func (r *remover) removeFrom(from record.Micros) error {
	for i := range r.lost {
		s := &r.plan.sinks[i]
		l := &r.lost[i]
		parts, firsts, err := r.firstAppends(max(from, s.Position, s.Open.To))
		if err != nil {
			return err
		}
		before := l.count
		for i, p := range parts {
			if err := l.add(p, firsts[i].TS, firsts[i].Base, p.Next-1); err != nil {
				return err
			}
		}
		r.records = max(r.records, l.count-before)
	}
	return nil
}

// firstAppends returns the partitions that have an append with a timestamp at or after from, in ID
// order, with the first such append of each.
func (r *remover) firstAppends(from record.Micros) (parts []*partition, firsts []segment.FirstAppend, err error) {
	var older []int // indexes into parts: partitions that were created before from
	for _, p := range r.q.partitions {
		switch {
		case p.Last < from || p.Last == 0:
			continue
		case p.Created < from:
			older = append(older, len(parts))
		}
		parts = append(parts, p)
		// A partition's first record has the timestamp of the partition's creation.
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
	return parts, firsts, err
}
