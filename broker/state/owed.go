package state

import (
	"cmp"
	"slices"

	"queen/broker/command"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// This file says which records a sink still owes to its lake. Retention (exemptions.go), a delete (delete.go),
// and everything that asks for a Backlog, such as a purge or the end of a registration, ask here. Such a
// step waits for the sink, and then refuses, unless it has its explicit override.
//
// A registered sink is in one of three relations to a queue:
//
//   - It mirrors the queue, and owes every record from its position on.
//   - The queue is paused: a sink had selected it while it had records, and its own options have ended
//     that. The sink owes the same records, but cannot write them until the pause ends.
//   - Otherwise the sink owes nothing. With sinkEnabled=false, the queue is then called excluded.
//
// In the first two, the sink also owes the records of committed windows that its bucket has lost, until an
// operator mirrors them again or acknowledges the loss. An unregistered sink owes nothing.

// isPaused reports whether a queue with the options o is paused for a registered sink that does not
// mirror it. begun means that the sink has a start entry or lost ranges for the name.
func (r sinkReader) isPaused(
	s retention.Sink, registration sinkstate.Registration, queue string, o sinkstate.QueueOptions, begun bool,
) (bool, error) {
	q := r.s.findQueue(r.tenant, queue)
	switch {
	case q == nil || o.Excluded:
		return false, nil
	case o.PausedAfter != 0 && (o.IsDisabled() || o.ByNameOnly):
		return true, nil
	case o.PausedAfter != 0: // sinkEnabled is removed, which is no pause if the sink had caught up
		return firstUnread(s) <= o.PausedAfter, nil
	case o.IsDisabled(): // this case and the next have options from before cluster version 10
		return begun, nil
	case begun && registration.AwaitsChoice(queue, o):
		return r.hasWindow(s.Name, q.config)
	}
	return false, nil
}

// isExcluded reports whether the options o have always kept a queue from a sink that owes nothing of it. The
// sink may know the name from an earlier queue.
func (r sinkReader) isExcluded(sink, queue string, o sinkstate.QueueOptions) (bool, error) {
	q := r.s.findQueue(r.tenant, queue)
	if q == nil || o.Enabled != nil || !o.ByNameOnly || r.s.meta.clusterVersion < command.Version10 {
		return o.IsDisabled() && o.Excluded, nil
	}
	hasWindow, err := r.hasWindow(sink, q.config)
	return !hasWindow, err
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
	for _, s := range sinks {
		hasWindow, err := reader.hasWindow(s.Name, q.config)
		if s.Owes() || (hasWindow && old.PausedAfter == 0) || err != nil {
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
	d = debt{unread: s.Owes() && q.hasRecordsFrom(firstUnread(s)), emptied: retention.Forever}
	if s.Owes() {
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
		if d.emptied != retention.Forever || (s.Paused && d.unread) || err != nil {
			return false, err
		}
		awaits = awaits || (!s.Retired && s.Position <= through)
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
	// Wait is the longest allowed lag of the sinks that mirror the queue.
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
		if s.Owes() { // a paused sink has no exemption
			from = min(from, s.Position)
		}
		if s.Open.Empty() {
			continue
		}

		o.Windows = append(o.Windows, q.removed.Live(s.Open.From, s.Open.To)...)
		o.WindowSinks = append(o.WindowSinks, s.Name)
		o.Stuck = o.Stuck || s.Open.To < r.s.meta.now-s.Wait
		isBehind := func(other retention.Sink) bool { return other.Owes() && firstUnread(other) < s.Open.To }
		if !slices.ContainsFunc(sinks, isBehind) { // a window saves its records only for its own sink
			saved = append(saved, s.Open)
		}
	}

	o.Records = q.removed.Removable(retention.Forever, append(saved, retention.Span{From: record.Beginning, To: from}))
	return o, cmp.Or(err, exemptionsErr)
}
