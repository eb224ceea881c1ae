package state

import (
	"cmp"
	"slices"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// remirrorWait is how much longer retention waits for a queue that is mirrored again, if the queue limits
// that wait: five minutes. The oldest records may be about to expire, and the pause must not use up
// the usual wait.
const remirrorWait = record.Micros(5 * 60 * 1_000_000)

// remirrorHolder is the holder of a sink lease that a rewind has blocked.
const remirrorHolder = "remirror"

// rewindEffect prepares a queue for being mirrored again. The queue's next owner waits until the
// queue's part of the lake is empty, and then continues at the commit pointer as usual. From this
// command on, retention waits for the sink again, and lists what it removes as lost.
type rewindEffect struct{ command.Rewind }

// apply returns a sinkstate.Refusal, or nil.
func (c rewindEffect) apply(tx *transaction) (any, error) { return refusalAsResult(c.run(tx)) }

func (c rewindEffect) run(tx *transaction) error {
	reader := tx.sinkReader(c.Tenant)
	before, after, err := reader.planRewind(c.Sink, c.Queue)
	if err != nil || before.Paused {
		return err
	}

	base := sinkKeyPrefix(c.Sink, c.Queue)
	lease := kv.Op{Kind: kv.Delete, NS: SinkNamespace, Key: base + "lease"}
	if c.Moving {
		after.Series.Earlier = after.Series.Location
	} else if lease, err = reader.blockLease(lease.Key, remirrorHolder); err != nil {
		return err
	}

	value, err := after.Encode()
	if err != nil {
		return err
	}
	ops := []kv.Op{lease, {Kind: kv.Delete, NS: SinkNamespace, Key: base + "intent"}}
	ops = append(ops, putSinkEntry(base+"committed", value))

	resetTable, err := reader.resetTableOps(c.Sink, c.Queue)
	save, saveErr := reader.saveOps(c.Sink, c.Queue)
	if err := cmp.Or(err, saveErr); err != nil {
		return err
	}
	return tx.writeEntries(c.Tenant, slices.Concat(ops, resetTable, save)...)
}

// resetTableOps returns the operation that empties the entry of a queue's table, if the queue has a
// table or is about to get one. The write also fences the table's publishers, because they change the
// entry only by compare-and-set.
func (r sinkReader) resetTableOps(sink, queue string) ([]kv.Op, error) {
	registered, err := r.readRegistrations()
	if err != nil {
		return nil, err
	}
	registration, _ := registered.sinks.Find(sink)
	key := sinkstate.TableKey(sink, queue)
	value, err := r.get(key)
	if err != nil || (value == nil && !registration.Iceberg) {
		return nil, err
	}

	table, _ := sinkstate.ParseTable(value)
	table.Queue = queue
	table.Location = sinkstate.TableRoot(registration.Lake, r.tenant, queue)
	table.Reset()
	value, err = sinkapi.MarshalEntry(table)
	return []kv.Op{putSinkEntry(key, value)}, err
}

// PlanRewind returns the commit pointer of a sink's queue as it is, and as a rewind command would
// leave it. If the queue cannot be rewound, the error is a sinkstate.Refusal.
func (r *Reader) PlanRewind(tenant record.TenantID, sink, queue string) (before, after sinkapi.Pointer, err error) {
	return r.sinkReader(tenant).planRewind(sink, queue)
}

func (r sinkReader) planRewind(sink, queue string) (before, after sinkapi.Pointer, _ error) {
	registered, err := r.readRegistrations()
	if err != nil {
		return before, after, err
	}

	registration, _ := registered.sinks.Find(sink)
	q := r.s.findQueue(r.tenant, queue)
	options, coverage, covered, err := r.readCoverage(sink, queue)
	if err != nil {
		return before, after, err
	}
	progress, _, err := r.readSink(sink, queue)
	if err != nil {
		return before, after, err
	}
	if progress.Relation == sinkstate.Paused {
		return before, after, sinkstate.Refusef("queue %q is paused: first run `%s`%s",
			queue, sinkstate.ResumeCommand(queue), sinkstate.AsTenant(r.tenant))
	}
	if !covered || q == nil {
		return before, after, sinkstate.Refusef("queue %q does not exist, or sink %q does not mirror it: "+
			"`queen sink list` shows the queues of the sink", queue, sink)
	}

	if err := r.checkNotErasing(sink, queue); err != nil {
		return before, after, err
	}

	value, err := r.get(sinkKeyPrefix(sink, queue) + "committed")
	if err != nil {
		return before, after, err
	}
	if before, err = sinkapi.ParsePointer(value); err != nil {
		return before, after, sinkstate.Refusef("sink %q has committed no window of queue %q", sink, queue)
	}

	// A deleted queue is kept only while its window is open, so discarding the intent would lose it.
	kept := keptWindow{sink: sink, window: progress.Open}
	for _, deleted := range r.s.hiddenQueues(q.name()) {
		if slices.Contains(deleted.keptWindows, kept) {
			return before, after, sinkstate.Refusef("an earlier queue %q was deleted while its window %d was open: "+
				"let the sink finish that window first, if necessary after a move that continues", queue, before.K+1)
		}
	}

	start, _, err := r.readStart(sink, queue, options)
	if err != nil {
		return before, after, err
	}
	selection, isSelected := registration.Coverage(queue, sinkstate.QueueOptions{ByNameOnly: options.ByNameOnly})
	if isSelected && options.Resumed {
		coverage = selection
	}
	if coverage.Widens() { // the settings may have changed from latest to earliest
		start.Position = record.Beginning
	}

	after = sinkapi.Pointer{K: before.K, End: before.End, Paused: true, Dropped: before.Dropped}
	if progress.Open != (retention.Span{}) {
		after.K++ // the window may have been uploaded, and no key may get two contents
	}

	// Another sink's open window may keep older records, with removed ones after them. No manifest would
	// list that gap as lost, so only the records after the last gap are mirrored again.
	live := q.removed.Live(max(start.Position, q.config.Created), before.End)
	for _, span := range slices.Backward(live) {
		if span.To == after.End {
			after.End = span.From
		}
	}

	after.Series = after.NextSeries(registration.Location(), sinkapi.OriginRemirror)
	return before, after, nil
}
