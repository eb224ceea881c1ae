package state

import (
	"errors"
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/broker/state/watch"
	"queen/internal/sinkstate"
)

// DeleteResult is the result of a delete command.
type DeleteResult struct {
	Existed bool
	// KeptFor names the sink that would have lost records, if command.Delete.IfLossless has kept the queue.
	// The other fields are then empty, except the next three.
	KeptFor string
	Paused  bool // the relation of this sink is sinkstate.Paused
	Rewound bool // the queue waits to be mirrored again
	Emptied bool // this sink's bucket has lost windows whose records the queue still has
	// HasLake means that a sink has committed a window of the deleted queue's name.
	HasLake bool
	RetainResult
	// Rest is nil if this command has recorded all the records that sinks lose. Otherwise later
	// commands record the remaining losses, and RetainResult is empty. The result then arrives on
	// Rest, once this node has applied the last of those commands.
	Rest <-chan RetainResult
}

// deleteEffect removes a queue with its groups, dead letters, timers and producers. The queue's name
// is free at once, and keeps its protections. Records that a sink had not read are lost, and the sink's
// next window lists them (deletion.go), unless the queue was paused (lost_unlisted.go). If a sink has an
// open window, the queue is only hidden: the window's records stay readable under the queue's ID until
// the window is committed (design invariant 2).
type deleteEffect struct{ command.Delete }

// keptWindow is a window that a sink had open when the queue was deleted.
type keptWindow struct {
	sink   string
	window retention.Span
}

// apply returns a *DeleteResult.
func (d deleteEffect) apply(tx *transaction) (any, error) {
	q := tx.s.findQueue(d.Tenant, d.Queue)
	if q == nil {
		return &DeleteResult{}, nil
	}

	// Write the records that this raft entry has pushed so far, so that the delete covers them too.
	if err := tx.appendFrames(); err != nil {
		return nil, err
	}

	reader := tx.sinkReader(d.Tenant)
	sinks, err := reader.sinksOf(d.Queue)
	if err != nil {
		return nil, err
	}
	plan, err := d.plan(reader, q, sinks)
	if (d.IfLossless && plan.refusal != nil) || err != nil {
		return plan.refusal, err
	}

	// Only now, because the operator may have emptied the lake for the remirror already.
	undone, err := tx.undoRewinds(q.name(), sinks)
	if undone {
		if sinks, err = reader.sinksOf(d.Queue); err == nil {
			plan, err = d.plan(reader, q, sinks)
		}
	}
	if err != nil {
		return nil, err
	}

	if err := errors.Join(q.consumers.Drop(tx.consumers()), tx.dropTimers(q), tx.dropProducers(q)); err != nil {
		return nil, err
	}
	tx.s.watches.NotifyAll(watch.Key{Tenant: d.Tenant, Queue: d.Queue})
	out := &DeleteResult{Existed: true}
	if err := tx.batch.Delete(queueNameKey(d.Tenant, d.Queue), nil); err != nil {
		return nil, err
	}
	err = errors.Join(tx.dropSinkOptions(q.config, plan.left, len(sinks) > 0), tx.keepProtections(q.config))
	if err != nil {
		return nil, err
	}

	for _, sink := range sinks {
		_, committed, err := reader.readPointer(sinkKeyPrefix(sink.Name, d.Queue))
		if err != nil {
			return nil, err
		}
		out.HasLake = out.HasLake || committed

		kept := keptWindow{sink: sink.Name, window: sink.Open}
		if !sink.Open.Empty() && !tx.s.isKeptByOlderQueue(q, kept) {
			q.keptWindows = append(q.keptWindows, kept)
		}
	}
	tx.s.hideQueue(q)
	if err := tx.set(queueKey(tableHidden, q.config.ID), appendHidden(q.keptWindows)); err != nil {
		return nil, err
	}

	for _, sink := range plan.unlisted {
		if err := tx.stopListing(q.name(), sink); err != nil {
			return nil, err
		}
	}

	q.deletion = newDeletion(tx.now(), plan.losing)
	budget := d.MaxAppends
	result, err := tx.continueDeletion(q, &budget)
	if q.deletion != nil {
		q.deletion.done = make(chan RetainResult, 1)
		out.Rest = q.deletion.done
	} else if result.Records > 0 {
		out.RetainResult = RetainResult{result}
	}
	return out, err
}

// deletePlan is what the delete of a queue means for its sinks.
type deletePlan struct {
	refusal *DeleteResult // of a lossless delete; nil if no sink owes a record
	// losing has the sinks that lose what they have not read. Each has a deletionRelation.
	losing []retention.Sink
	// unlisted has the sinks whose manifests must not list the losses.
	unlisted []retention.Sink
	// left has the options that say whether a sink covers the name after the delete.
	left sinkstate.QueueOptions
}

// plan returns the deletePlan of a queue with the given sinks.
func (d deleteEffect) plan(r sinkReader, q *queue, sinks []retention.Sink) (p deletePlan, _ error) {
	if r.s.meta.clusterVersion < command.Version10 {
		return d.version9Plan(r, q, sinks)
	}
	o, err := r.readOptions(d.Queue)
	if err != nil {
		return p, err
	}
	p.left = sinkstate.QueueOptions{Enabled: o.Enabled, ByNameOnly: o.ByNameOnly}
	isPaused := slices.ContainsFunc(sinks, func(s retention.Sink) bool { return s.Relation == sinkstate.Paused })
	if isPaused || o.Excluded || o.IsDisabled() {
		p.left.Excluded = true
		p.left.Since = o.Since
	}

	for _, s := range sinks {
		owed, err := r.debtOf(q, s)
		if err != nil {
			return p, err
		}
		if owed.exists() && p.refusal == nil {
			p.refusal = &DeleteResult{KeptFor: s.Name, Paused: s.Relation == sinkstate.Paused, Rewound: s.Rewound}
			p.refusal.Emptied = owed.emptied != retention.Forever
		}

		if s.Relation == sinkstate.Paused || s.Relation == sinkstate.Excluded || o.IsDisabled() {
			p.unlisted = append(p.unlisted, s)
		}
		if s.Relation != sinkstate.Excluded {
			s.Relation = deletionRelation(s.Relation.Owes())
			p.losing = append(p.losing, s)
		}
	}
	return p, nil
}

// isKeptByOlderQueue reports whether an earlier deleted queue with the same name as q is already
// kept for this window. If so, q was created after the end of the window and has none of the
// window's records. Keeping q too would be dangerous: all deleted queues of one name count as a
// single queue (kept_names.go), so a tenant whose bucket is down could pile them up without limit.
func (s *State) isKeptByOlderQueue(q *queue, kept keptWindow) bool {
	older := s.tenants[q.config.Tenant].hiddenByName[q.config.Name]
	return slices.ContainsFunc(older, func(x *queue) bool { return slices.Contains(x.keptWindows, kept) })
}

// hideQueue frees the name of a deleted queue. The queue remains reachable by ID.
func (s *State) hideQueue(q *queue) {
	t := s.tenants[q.config.Tenant]
	if t.byName[q.config.Name] == q {
		delete(t.byName, q.config.Name)
	}
	t.queues = slices.DeleteFunc(t.queues, func(x *queue) bool { return x == q })
	t.hidden = append(t.hidden, q)
	if t.hiddenByName == nil {
		t.hiddenByName = make(map[string][]*queue)
	}
	t.hiddenByName[q.config.Name] = append(t.hiddenByName[q.config.Name], q)
	q.hidden = true
}

// hiddenQueues returns the deleted queues with this name that are still kept, oldest first. The
// result is a copy, so the caller may purge the queues while iterating.
func (s *State) hiddenQueues(name queueName) []*queue {
	if t := s.tenants[name.tenant]; t != nil {
		return slices.Clone(t.hiddenByName[name.name])
	}
	return nil
}

// purgeQueue removes everything that is left of a hidden queue except its files.
func (tx *transaction) purgeQueue(q *queue) error {
	s := tx.s
	id := q.config.ID
	s.heads.forget(q)
	if err := q.ids.Drop(dedupTx{transaction: tx}); err != nil {
		return err
	}

	for _, table := range []byte{
		tableQueue, tablePartitionByName, tablePartition, tableTail, tableHeads, tableIDs, tableRemoved, tableHidden,
		tableDropped, tableSealed, tableTimerCount,
	} {
		if err := tx.batch.DeleteRange(queueKey(table, id), queueKey(table, id+1), nil); err != nil {
			return err
		}
	}

	t := s.tenants[q.config.Tenant]
	isPurged := func(x *queue) bool { return x == q }
	t.hidden = slices.DeleteFunc(t.hidden, isPurged)
	t.hiddenByName[q.config.Name] = slices.DeleteFunc(t.hiddenByName[q.config.Name], isPurged)
	if len(t.hiddenByName[q.config.Name]) == 0 {
		delete(t.hiddenByName, q.config.Name)
	}

	s.unstored = slices.DeleteFunc(s.unstored, isPurged)
	s.recentBytes -= q.recentBytes
	s.openAppends -= q.openAppends
	for _, partition := range q.partitionIDs {
		s.owners.remove(partition)
	}
	delete(s.queues, id)
	s.purged = append(s.purged, id)
	return nil
}
