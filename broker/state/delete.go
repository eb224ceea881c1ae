package state

import (
	"slices"

	"queen/broker/command"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/internal/record"
)

// DeleteResult is the result of a delete command.
type DeleteResult struct {
	Existed bool
	RetainResult
}

// deleteEffect removes a queue. Its name is free at once. Records that a sink had not read are
// lost; the next queue of that name reports them. Records in an open window stay readable under the
// queue's ID until the window is committed (design invariant 2).
type deleteEffect struct{ command.Delete }

// windowHold is a window that a sink had open when the queue was deleted.
type windowHold struct {
	sink   string
	window retention.Span
}

// apply returns a *DeleteResult.
func (d deleteEffect) apply(tx *transaction) (any, error) {
	q := tx.s.findQueue(d.Tenant, d.Queue)
	if q == nil {
		return &DeleteResult{}, nil
	}
	if err := tx.appendFrames(); err != nil { // frames of this raft entry are deleted like the others
		return nil, err
	}
	out := &DeleteResult{Existed: true}
	sinks, err := tx.sinkReader(d.Tenant).sinksOf(d.Queue)
	if err != nil {
		return nil, err
	}
	budget := Unbounded
	r := tx.newRemover(q, removalPlan{before: tx.now() + 1, sinks: sinks, frozen: retention.Frozen(sinks)}, &budget)
	defer r.close()
	r.deleting = true
	for _, span := range q.removed.Kept {
		if err := r.walk(r.unreadPart(span), false); err != nil {
			return nil, err
		}
	}
	if err := r.removeFrom(q.removed.Below); err != nil {
		return nil, err
	}
	if err := tx.batch.Delete(queueNameKey(d.Tenant, d.Queue), nil); err != nil {
		return nil, err
	}
	for _, sink := range sinks {
		if !sink.Open.Empty() {
			q.holds = append(q.holds, windowHold{sink: sink.Name, window: sink.Open})
		}
	}
	tx.s.hideQueue(q)
	result, err := r.finish()
	if err != nil {
		return nil, err
	}
	if result.Records > 0 {
		out.RetainResult = RetainResult{result}
	}
	if tx.s.queues[q.config.ID] == nil {
		return out, nil
	}
	tx.s.advanceStartsToEnd(q)
	return out, tx.set(queueKey(tableHidden, q.config.ID), appendHidden(tx.now(), q.holds))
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

// hideQueue frees the name of a deleted queue. The queue remains reachable by ID.
func (s *State) hideQueue(q *queue) {
	t := s.tenants[q.config.Tenant]
	if t.byName[q.config.Name] == q {
		delete(t.byName, q.config.Name)
	}
	t.queues = slices.DeleteFunc(t.queues, func(x *queue) bool { return x == q })
	t.hidden = append(t.hidden, q)
	q.hidden = true
}

// advanceStartsToEnd moves the start offsets of a hidden queue to its end, because it has no
// readers.
func (s *State) advanceStartsToEnd(q *queue) {
	for _, p := range q.partitions {
		if p.Start != p.Next {
			p.Start = p.Next
			s.markPartitionDirty(q, p)
		}
	}
}

// purgeQueue removes everything that is left of a hidden queue except its files.
func (tx *transaction) purgeQueue(q *queue) error {
	s := tx.s
	id := q.config.ID
	s.skipHeadsMu.Lock()
	s.skipHeads[id] = true
	s.skipHeadsMu.Unlock()
	if err := q.ids.Drop(dedupTx{transaction: tx}); err != nil {
		return err
	}
	for _, table := range []byte{
		tableQueue, tablePartitionByName, tablePartition, tableTail, tableHeads, tableIDs, tableRemoved, tableHidden,
		tableDropped,
	} {
		if err := tx.batch.DeleteRange(queueKey(table, id), queueKey(table, id+1), nil); err != nil {
			return err
		}
	}
	t := s.tenants[q.config.Tenant]
	isPurged := func(x *queue) bool { return x == q }
	t.hidden = slices.DeleteFunc(t.hidden, isPurged)
	s.dirty = slices.DeleteFunc(s.dirty, isPurged)
	s.unstored = slices.DeleteFunc(s.unstored, isPurged)
	s.recentBytes -= q.recentBytes
	delete(s.queues, id)
	s.purged = append(s.purged, id)
	return nil
}

// HiddenQueue returns the deleted queue of this name that holds the sink's open window: the window
// was open when the queue was deleted, and its records exist nowhere else.
func (r *Reader) HiddenQueue(tenant [16]byte, sink, name string) (*QueueConfig, bool, error) {
	t := r.s.tenants[tenant]
	if t == nil || len(t.hidden) == 0 {
		return nil, false, nil
	}
	reader := sinkReader{tx: dbReader{s: r.s}, tenant: tenant, now: r.s.meta.now, ttlNow: r.s.meta.ttlNow}
	s, _, err := reader.readSink(sink, name)
	if err != nil {
		return nil, false, err
	}
	for _, q := range t.hidden {
		if q.config.Name == name && slices.Contains(q.holds, windowHold{sink: sink, window: s.Open}) {
			return q.config, true, nil
		}
	}
	return nil, false, nil
}

// HiddenQueues returns all queues that HiddenQueue finds for a sink, one per name.
func (r *Reader) HiddenQueues(tenant [16]byte, sink string) (configs []*QueueConfig, err error) {
	t := r.s.tenants[tenant]
	if t == nil {
		return nil, nil
	}
	for _, q := range t.hidden {
		config, ok, err := r.HiddenQueue(tenant, sink, q.config.Name)
		if err != nil {
			return nil, err
		}
		if ok && config == q.config {
			configs = append(configs, config)
		}
	}
	return configs, nil
}

// IsHidden reports whether a queue was deleted but is still kept.
func (r *Reader) IsHidden(id record.QueueID) bool {
	q := r.s.queues[id]
	return q != nil && q.hidden
}
