package state

import (
	"slices"

	"queen/broker/command"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/internal/record"
)

// Deleted is the result of a delete command.
type Deleted struct {
	Existed bool
	Retained
}

// deletion removes a queue. Its name is free at once. Records that a sink had not read are lost;
// the next queue of that name reports them. Records in an open window stay readable under the
// queue's id until the window is committed (design invariant 2).
type deletion struct{ command.Delete }

// holder is a sink that had a window open when a queue was deleted.
type holder struct {
	sink   string
	window retention.Span
}

// apply returns a *Deleted.
func (d deletion) apply(tx *transaction) (any, error) {
	q := tx.s.queue(d.Tenant, d.Queue)
	if q == nil {
		return &Deleted{}, nil
	}
	if err := tx.appendFrames(); err != nil { // frames of this entry are deleted like the others
		return nil, err
	}
	out := &Deleted{Existed: true}
	sinks, err := tx.sinkRows(d.Tenant).of(d.Queue)
	if err != nil {
		return nil, err
	}
	most := Unbounded
	r := tx.remover(q, plan{before: tx.now() + 1, sinks: sinks, frozen: retention.Frozen(sinks)}, &most)
	defer r.close()
	r.deleting = true
	for _, span := range q.removed.Kept {
		if err := r.walk(r.wanted(span), false); err != nil {
			return nil, err
		}
	}
	if err := r.rest(q.removed.Below); err != nil {
		return nil, err
	}
	if err := tx.rows.Delete(queueNameKey(d.Tenant, d.Queue), nil); err != nil {
		return nil, err
	}
	for _, sink := range sinks {
		if !sink.Open.Empty() {
			q.holders = append(q.holders, holder{sink: sink.Name, window: sink.Open})
		}
	}
	tx.s.hide(q)
	one, err := r.finish()
	if err != nil {
		return nil, err
	}
	if one.Records > 0 {
		out.Retained = Retained{one}
	}
	if tx.s.queues[q.row.ID] == nil {
		return out, nil
	}
	tx.s.passAll(q)
	return out, tx.set(queueKey(tableHidden, q.row.ID), appendHidden(tx.now(), q.holders))
}

// wanted returns the part of a span that some sink has not read: the rest of a deleted queue need
// not be looked at.
func (r *remover) wanted(span retention.Span) retention.Span {
	from := span.To
	for _, s := range r.p.sinks {
		from = min(from, s.Position)
	}
	span.From = max(span.From, from)
	return span
}

// rest removes everything of a queue that is stamped at or above from. A sink then loses, of each
// partition, everything from some append on, so only that first append is looked up. There may be a
// hundred million others, and every push waits for this.
func (r *remover) rest(from record.Micros) error {
	for i := range r.lost {
		s := &r.p.sinks[i]
		l := &r.lost[i]
		parts, firsts, err := r.firsts(max(from, s.Position, s.Open.To))
		if err != nil {
			return err
		}
		before := l.count
		for i, p := range parts {
			if err := l.add(p, firsts[i].TS, firsts[i].Base, p.Next-1); err != nil {
				return err
			}
		}
		r.record = max(r.record, l.count-before)
	}
	return nil
}

// firsts returns the partitions that have an append stamped at or above from, in id order, with the
// first such append of each.
func (r *remover) firsts(from record.Micros) (parts []*partition, firsts []segment.FirstAppend, err error) {
	var older []int // indexes into parts: partitions that were created before from
	for _, p := range r.q.partitions {
		switch {
		case p.Last < from || p.Last == 0:
			continue
		case p.Created < from:
			older = append(older, len(parts))
		}
		parts = append(parts, p)
		// the first record of a partition is stamped at its creation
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

// hide removes a queue from its name and keeps it among the hidden ones.
func (s *State) hide(q *queue) {
	t := s.tenants[q.row.Tenant]
	if t.byName[q.row.Name] == q {
		delete(t.byName, q.row.Name)
	}
	t.queues = slices.DeleteFunc(t.queues, func(x *queue) bool { return x == q })
	t.hidden = append(t.hidden, q)
	q.hidden = true
}

// passAll moves the lowest offsets of a hidden queue to its end, because it has no readers.
func (s *State) passAll(q *queue) {
	for _, p := range q.partitions {
		if p.Start != p.Next {
			p.Start = p.Next
			s.markPartition(q, p)
		}
	}
}

// purge removes everything that is left of a hidden queue except its files.
func (tx *transaction) purge(q *queue) error {
	s := tx.s
	id := q.row.ID
	s.goneMu.Lock()
	s.gone[id] = true
	s.goneMu.Unlock()
	if err := q.ids.Drop(idTx{transaction: tx}); err != nil {
		return err
	}
	for _, table := range []byte{
		tableQueue, tablePartitionByName, tablePartition, tableTail, tableHeads, tableIDs, tableRemoved, tableHidden,
		tableDropped,
	} {
		if err := tx.rows.DeleteRange(queueKey(table, id), queueKey(table, id+1), nil); err != nil {
			return err
		}
	}
	t := s.tenants[q.row.Tenant]
	is := func(x *queue) bool { return x == q }
	t.hidden = slices.DeleteFunc(t.hidden, is)
	s.dirty, s.unstored = slices.DeleteFunc(s.dirty, is), slices.DeleteFunc(s.unstored, is)
	s.recentBytes -= q.recentBytes
	delete(s.queues, id)
	s.purged = append(s.purged, id)
	return nil
}

// Hidden returns the deleted queue of this name that holds the sink's open window: the window was
// open when the queue was deleted, and its records exist nowhere else.
func (r *Reader) Hidden(tenant [16]byte, sink, name string) (*QueueRow, bool, error) {
	t := r.s.tenants[tenant]
	if t == nil || len(t.hidden) == 0 {
		return nil, false, nil
	}
	s, _, err := (sinkRows{tx: rowReader{s: r.s}, tenant: tenant, now: r.s.meta.now, led: r.s.meta.led}).sink(sink,
		name)
	if err != nil {
		return nil, false, err
	}
	for _, q := range t.hidden {
		if q.row.Name == name && slices.Contains(q.holders, holder{sink: sink, window: s.Open}) {
			return q.row, true, nil
		}
	}
	return nil, false, nil
}

// HiddenQueues returns all queues that Hidden finds for a sink, one for each name.
func (r *Reader) HiddenQueues(tenant [16]byte, sink string) (rows []*QueueRow, err error) {
	t := r.s.tenants[tenant]
	if t == nil {
		return nil, nil
	}
	for _, q := range t.hidden {
		row, ok, err := r.Hidden(tenant, sink, q.row.Name)
		if err != nil {
			return nil, err
		}
		if ok && row == q.row {
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// IsHidden says whether a queue was deleted but is still kept.
func (r *Reader) IsHidden(id record.QueueID) bool {
	q := r.s.queues[id]
	return q != nil && q.hidden
}
