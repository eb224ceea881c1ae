package state

import (
	"cmp"
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// This file says which records a sink still owes to its lake. It computes the sinkstate.Relation of a sink to a
// queue. Retention (exemptions.go), a delete (delete.go), the history, and everything that asks for a Backlog,
// such as a flush, the status or the end of a registration, act on that value. A step that would remove owed
// records waits for the sink, and then refuses, unless it has its explicit override.
//
// A sink that mirrors a queue or has paused it owes every record from its position on. It also owes the
// records of committed windows that its bucket has lost, until an operator mirrors them again or acknowledges
// the loss.

// Relation returns what a sink has to do with the named queue, which may be deleted.
func (r *Reader) Relation(tenant record.TenantID, sink, queue string) (sinkstate.Relation, error) {
	reader := r.sinkReader(tenant)
	if _, _, covered, err := reader.readCoverage(sink, queue); covered && canMirrorName(queue) {
		return sinkstate.Mirrored, err // this saves the reads of the sink's progress
	}
	s, _, err := reader.readSink(sink, queue)
	return s.Relation, err
}

// OwingSinks returns the registered sinks that mirror the named queue or have paused it.
func (r *Reader) OwingSinks(tenant record.TenantID, queue string) (owing sinkstate.Registrations, _ error) {
	registered, err := r.Registrations(tenant)
	for _, sink := range registered {
		relation, err := r.Relation(tenant, sink.Name, queue)
		if err != nil {
			return nil, err
		}
		if relation.Owes() {
			owing = append(owing, sink)
		}
	}
	return owing, err
}

// uncoveredRelation returns the relation of a sink that does not mirror a queue with the options o. begun
// means that the sink has a start entry or lost ranges for the name.
func (r sinkReader) uncoveredRelation(
	s retention.Sink, queue string, o sinkstate.QueueOptions, begun bool,
) (sinkstate.Relation, error) {
	if paused, err := r.isPaused(s, queue, o, begun); paused || err != nil {
		return sinkstate.Paused, err
	}
	if excluded, err := r.isExcluded(s.Name, queue, o, begun); excluded || err != nil {
		return sinkstate.Excluded, err
	}
	return sinkstate.Unregistered, nil
}

// isPaused is the part of uncoveredRelation for sinkstate.Paused.
func (r sinkReader) isPaused(s retention.Sink, queue string, o sinkstate.QueueOptions, begun bool) (bool, error) {
	registered, err := r.readRegistrations()
	registration, isRegistered := registered.sinks.Find(s.Name)
	q := r.s.findQueue(r.tenant, queue)
	switch {
	case !isRegistered || q == nil || o.Excluded:
		return false, err
	case o.PausedAfter != 0 && (o.IsDisabled() || o.ByNameOnly):
		return true, nil
	case o.PausedAfter != 0: // sinkEnabled is removed, which is no pause if the lake has all records until then
		isBehind := firstUnread(s) <= o.PausedAfter
		if isBehind || r.s.meta.clusterVersion < command.Version11 {
			return isBehind, nil
		}
		emptied, err := r.readUnacknowledged(s.Name, queue)
		return emptied.Windows > 0 && emptied.Span.To > q.config.Created, err
	case o.IsDisabled(): // this case and the next have options from before cluster version 10
		return begun, nil
	case begun && registration.AwaitsChoice(queue, o):
		return r.hasWindow(s.Name, q.config)
	}
	return false, nil
}

// isExcluded is the part of uncoveredRelation for sinkstate.Excluded. The sink may know the name from an
// earlier queue.
func (r sinkReader) isExcluded(sink, queue string, o sinkstate.QueueOptions, begun bool) (bool, error) {
	q := r.s.findQueue(r.tenant, queue)
	version := r.s.meta.clusterVersion
	switch {
	case q == nil:
		return o.Excluded, nil
	case o.Enabled != nil:
		return o.IsDisabled() && (o.Excluded || (!begun && o.PausedAfter == 0)), nil
	case o.ByNameOnly && o.Excluded && version >= command.Version11:
		return true, nil
	case o.ByNameOnly && version >= command.Version10, o.Excluded && version >= command.Version11:
		hasWindow, err := r.hasWindow(sink, q.config)
		return !hasWindow, err
	}
	return false, nil
}

// waitsFor reports whether retention keeps what a sink has not mirrored, and whether the status at once counts
// what a limit removes all the same.
func (s *State) waitsFor(sink retention.Sink) bool {
	return sink.Relation == sinkstate.Mirrored || (sink.Relation.Owes() && s.meta.clusterVersion >= command.Version11)
}

// sinksOnceEnabled returns the names of the sinks that mirror a queue with this configuration, or would with
// sinkEnabled=true instead of false. It judges options that a queue may not have yet, and says nothing about
// what is owed.
func (q *QueueConfig) sinksOnceEnabled(sinks sinkstate.Registrations) []string {
	return q.mirroredBy(sinks, q.enabledOptions())
}

// enabledOptions returns the queue's options for its sinks, with sinkEnabled=true instead of false.
func (q *QueueConfig) enabledOptions() sinkstate.QueueOptions {
	o := q.SinkOptions()
	if o.IsDisabled() {
		o.Enabled = new(true)
	}
	return o
}

// hasWindow reports whether a sink has committed a window of a queue. A pointer that ends before the queue
// was created is that of an earlier queue with the same name.
func (r sinkReader) hasWindow(sink string, config *QueueConfig) (bool, error) {
	end, committed, err := r.readPointer(sinkKeyPrefix(sink, config.Name))
	return committed && end > config.Created, err
}

// pausedAfter returns sinkstate.QueueOptions.PausedAfter for a queue whose sinkEnabled or ByNameOnly is
// about to change. old has its options until now, which are still stored.
func (tx *transaction) pausedAfter(q *queue, old sinkstate.QueueOptions) (record.Micros, error) {
	if err := tx.appendFrames(); err != nil { // q.last must include the pushes of this raft entry
		return 0, err
	}
	if q.last == 0 && q.config.FirstOffset == 0 { // with a first offset, a lost cluster had the records
		return 0, nil
	}

	reader := tx.sinkReader(q.config.Tenant)
	sinks, err := reader.sinksOf(q.config.Name)
	hasEnded := old.PausedAfter != 0 || (old.Excluded && tx.s.meta.clusterVersion >= command.Version11)
	for _, s := range sinks {
		hasWindow, err := reader.hasWindow(s.Name, q.config)
		if s.Relation.Owes() || (hasWindow && !hasEnded) || err != nil {
			return max(q.last, 1), err
		}
	}
	return old.PausedAfter, err
}

// debt is what one sink owes of one queue.
type debt struct {
	// unread means that the queue has records that are neither in the lake nor in the sink's open window.
	unread bool
	// emptied is the timestamp of the oldest record that the queue still has, and that the bucket has lost.
	// It is retention.Forever if there is none.
	emptied record.Micros
}

func (d debt) exists() bool { return d.unread || d.emptied != retention.Forever }

// debtOf returns what a sink owes of a queue.
func (r sinkReader) debtOf(q *queue, s retention.Sink) (d debt, err error) {
	d = debt{unread: s.Relation.Owes() && q.hasRecordsFrom(firstUnread(s)), emptied: retention.Forever}
	if s.Relation.Owes() {
		d.emptied, err = r.oldestEmptied(q, s.Name)
	}
	return d, err
}

// hasRecordsFrom reports whether the queue still has a record with this timestamp or a later one.
func (q *queue) hasRecordsFrom(ts record.Micros) bool {
	return q.last != 0 && q.last >= ts && q.removed.IsLive(q.last)
}

// oldestEmptied returns debt.emptied. It reads an index file only if the bucket has lost windows.
func (r sinkReader) oldestEmptied(q *queue, sink string) (record.Micros, error) {
	emptied, err := r.readUnacknowledged(sink, q.config.Name)
	if emptied.Windows == 0 || err != nil {
		return retention.Forever, err
	}

	for _, span := range q.removed.Live(emptied.Span.From, emptied.Span.To) {
		oldest, ok, err := r.s.segments.View(q.config.ID).OldestTimestamp(span.From)
		if (ok && oldest < span.To) || err != nil {
			return oldest, err
		}
	}
	return retention.Forever, nil
}

// AwaitsSink reports whether a delete should wait: a sink that mirrors the queue has not committed the
// record with the timestamp through yet, and nothing else would make the delete refuse.
func (r *Reader) AwaitsSink(tenant record.TenantID, name string, through record.Micros) (awaits bool, _ error) {
	q := r.s.findQueue(tenant, name)
	if q == nil || through == 0 || !q.removed.IsLive(through) {
		return false, nil
	}

	reader := r.sinkReader(tenant)
	sinks, err := reader.sinksOf(name)
	for _, s := range sinks {
		d, err := reader.debtOf(q, s)
		if d.emptied != retention.Forever || (s.Relation == sinkstate.Paused && d.unread) || err != nil {
			return false, err
		}
		awaits = awaits || (s.Relation == sinkstate.Mirrored && s.Position <= through)
	}
	return awaits, err
}

// Owed says which records of a queue wait for its sinks.
type Owed struct {
	// Records has the records that a lake would lose if the queue were emptied now: those that a sink owes or
	// that an exemption keeps. Open windows are left out, because they are never removed.
	Records []retention.Span
	// Windows has the open windows, also those of unregistered sinks. Only its sink can end a window.
	Windows []retention.Span
	// WindowSinks names the sinks that have these windows, unless the queue is deleted.
	WindowSinks []string
	// Stuck means that a window has outlasted its sink's allowed lag, or that its queue is deleted.
	Stuck bool
	// Wait is the longest allowed lag of the sinks that retention waits for.
	Wait record.Micros
}

// Owed returns what waits for the sinks of a queue, which may be deleted.
func (r *Reader) Owed(id record.QueueID) (o Owed, _ error) {
	q := r.s.queues[id]
	if q == nil {
		return o, nil
	}
	reader := r.sinkReader(q.config.Tenant)
	if q.hidden {
		plan, err := q.planHidden(reader)
		return Owed{Windows: plan.frozen, Stuck: len(plan.frozen) > 0}, err
	}

	sinks, err := reader.sinksOf(q.config.Name)
	exemptions, exemptionsErr := reader.exemptions(q, q.config.Option(command.OptRetentionSinkHold).Str, sinks, 0)
	from := retention.Forever
	for _, e := range exemptions {
		from = min(from, e.From)
	}

	var saved []retention.Span
	for _, s := range sinks {
		o.Wait = max(o.Wait, s.Wait)
		if s.Relation.Owes() { // below cluster version 11, a paused sink has no exemption
			from = min(from, s.Position)
		}
		if s.Open.Empty() {
			continue
		}

		o.Windows = append(o.Windows, q.removed.Live(s.Open.From, s.Open.To)...)
		o.WindowSinks = append(o.WindowSinks, s.Name)
		o.Stuck = o.Stuck || s.Open.To < r.s.meta.now-s.Wait
		isBehind := func(other retention.Sink) bool { return other.Relation.Owes() && firstUnread(other) < s.Open.To }
		if !slices.ContainsFunc(sinks, isBehind) { // a window saves its records only for its own sink
			saved = append(saved, s.Open)
		}
	}

	o.Records = q.removed.Removable(retention.Forever, append(saved, retention.Span{From: record.Beginning, To: from}))
	return o, cmp.Or(err, exemptionsErr)
}
