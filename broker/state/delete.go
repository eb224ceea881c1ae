package state

import (
	"errors"
	"slices"

	"queen/broker/command"
	"queen/broker/retention"
	"queen/broker/watch"
)

// DeleteResult is the result of a delete command.
type DeleteResult struct {
	Existed bool
	RetainResult
}

// deleteEffect removes a queue with its groups, dead letters and timers. Its name is free at once.
// Records that a sink had not read are lost, and its next window lists them. Records in an open
// window stay readable under the queue's ID until the window is committed (design invariant 2).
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
	if err := errors.Join(q.consumers.Drop(tx.consumers()), tx.dropTimers(q)); err != nil {
		return nil, err
	}
	tx.s.watches.NotifyAll(watch.Key{Tenant: d.Tenant, Queue: d.Queue})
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
	for _, p := range q.partitions {
		s.owners[p.ID] = nil
	}
	delete(s.queues, id)
	s.purged = append(s.purged, id)
	return nil
}
