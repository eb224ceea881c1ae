package commit

import (
	"context"
	"errors"
	"time"

	"queen/internal/record"
	"queen/internal/sinkapi"
)

// Ledger is one queue's rows as this process last saw and wrote them, and the only way to write
// them.
//
// A write is a round, repeated until the rows give a clear answer:
//
//	take the lease's turn
//	an earlier round was unclear? read the rows and decide
//	batch [fence, target]; both required
//	   applied  -> absorb both versions, done
//	   refused  -> not written: give the turn back, wait, next round
//	   unclear, or a precondition lost (whatever index it names) -> read the rows and decide
//
// Decide, from all four rows read at one moment: the lease is ours at whatever version -> adopt it;
// then the target is what we wanted to write -> done; the target is as we knew it -> next round;
// anything else -> the pass ends and starts again from the rows. Another holder -> fenced. No
// holder -> the pass ends; the next one acquires again.
type Ledger struct {
	lease    *Lease // it knows the store and the keys
	listener Listener
	queue    sinkapi.QueueInfo

	versions [numTargets]uint64 // versions of the rows as last seen; guarded by the lease's turn

	// These need no lock. Adopt writes them while no pass runs. In a pass, only Begin touches them
	// until it has emitted its job, and then only Finish. Turns lets Begin go on only when Finish
	// is done.
	k         uint64        // of the pointer as last seen; 0 when there is none
	end       record.Micros // of the pointer
	start     record.Micros
	open      *sinkapi.Intent // the intent that is open, if any
	pending   *pendingCommit  // the pointer that was sent last, while nobody knows whether it landed
	redoDelay redoDelay
}

// Position is where a queue continues.
type Position struct {
	K    uint64          // of the last committed window, 0 before the first
	At   record.Micros   // tEnd of the pointer, else where the queue starts
	Redo *sinkapi.Intent // the intent of window K+1 when it is open already

	Manifest string // key of the last committed window's manifest, "" before the first
}

// pendingCommit is a window whose pointer was sent but not yet seen in its row. The next adoption
// finds out whether it landed.
type pendingCommit struct {
	window CommittedWindow
	value  []byte // of the row
}

// redoDelay is the wait after an intent was rewritten for another encoder, on this process's own clock.
type redoDelay struct {
	notBefore record.Micros // Intent.NotBefore
	until     time.Time
}

// Listener is told what people want to know. No decision depends on it.
type Listener interface {
	// PreconditionLost: a batch was sent and rolled back because the lease was not ours any more.
	PreconditionLost(queue string)
	// Committed: the pointer of a window is known to have landed. Once for each window of this
	// ledger, except for one whose answer was lost and whose row nobody could read back before the
	// process ended, the queue was recreated, or another owner moved the pointer on.
	Committed(window CommittedWindow)
	// Retrying: a step failed and is retried automatically.
	Retrying(queue, step string, err error)
	// EntryIgnored: a row cannot be read and counts as absent.
	EntryIgnored(queue, key string)
}

// NewLedger returns the ledger of a queue with this lease. It knows nothing until Adopt.
func NewLedger(lease *Lease, queue sinkapi.QueueInfo, listener Listener) *Ledger {
	return &Ledger{lease: lease, queue: queue, listener: listener}
}

func (l *Ledger) store() *Store { return l.lease.store }

func (l *Ledger) key(t target) string { return l.lease.keys.of(t) }

// Recover reads the rows of a queue whose lease was just acquired, or whose last pass ended in an
// error, and returns where it continues. The very first adoption decides where the queue starts
// (contract S11): with latest at this node's present safe time, otherwise at the beginning. The
// setting is never consulted again.
func (l *Ledger) Recover(ctx context.Context, latest bool) (Position, error) {
	r, err := l.loadEntries(ctx)
	if err != nil {
		return Position{}, err
	}
	if r.targets[startEntry].Version == 0 {
		at := record.Beginning
		if latest {
			at = l.store().Log.SafeTime()
		}
		// The write is fenced and expects version 0, so two nodes cannot both decide it.
		if r.targets[startEntry], err = l.writeStart(ctx, at); err != nil {
			return Position{}, err
		}
	}
	p, err := l.restorePosition(r)
	if err != nil {
		return Position{}, err
	}
	if at, err := sinkapi.ParseStart(r.targets[startEntry].Value); err == nil &&
		sinkapi.ParseWait(r.targets[startEntry].Value) != l.store().RetentionWait {
		if _, err := l.writeStart(ctx, at); err != nil {
			return Position{}, err
		}
	}
	return p, nil
}

// writeStart writes the start row: where the queue starts, which stays as it was decided, and how
// long retention waits for this sink, which follows the settings.
func (l *Ledger) writeStart(ctx context.Context, at record.Micros) (sinkapi.Entry, error) {
	value, err := sinkapi.MarshalEntry(sinkapi.StartAt(at, l.store().RetentionWait))
	if err != nil {
		return sinkapi.Entry{}, err
	}
	if _, err := l.write(ctx, "start", startEntry, value); err != nil {
		return sinkapi.Entry{}, err
	}
	return sinkapi.Entry{Key: l.key(startEntry), Value: value, Version: 1}, nil
}

func (l *Ledger) loadEntries(ctx context.Context) (queueEntries, error) {
	if err := l.lease.lock(ctx); err != nil {
		return queueEntries{}, err
	}
	defer l.lease.unlock()
	r, err := readEntries(ctx, l.store().KV, l.lease.keys)
	if err != nil {
		return queueEntries{}, err
	}
	if !l.lease.observe(r.lease) {
		return queueEntries{}, l.lease.Lost()
	}
	for t, entry := range r.targets {
		l.versions[t] = entry.Version
	}
	return r, nil
}

// resolvePending reports a window as committed if this process sent its pointer, never got an answer,
// and the row now holds that very pointer.
func (l *Ledger) resolvePending(pointer sinkapi.Entry) {
	if d := l.pending; d != nil && pointer.Version != 0 && sameJSON(pointer.Value, d.value) {
		l.listener.Committed(d.window)
	}
	l.pending = nil
}

// restorePosition derives the queue's position from its rows.
func (l *Ledger) restorePosition(r queueEntries) (Position, error) {
	l.k = 0
	l.end = 0
	l.open = nil
	l.start = record.Beginning
	var pointer sinkapi.Pointer
	var err error
	if r.targets[pointerEntry].Version != 0 {
		// A pointer that cannot be read is not "no pointer": counting from 1 again would write
		// records twice.
		if pointer, err = sinkapi.ParsePointer(r.targets[pointerEntry].Value); err != nil {
			return Position{}, fatalError("the row %s cannot be read (%w): restore it, "+
				"or delete it to mirror the queue from its start row again", l.key(pointerEntry), err)
		}
	}
	l.k = pointer.K
	l.end = pointer.End
	// A correct pointer is a guard below the safe time of its writer, and these rows were read
	// through the log after it. A pointer in the future would skip every record up to there, with
	// no lag to show for it.
	safe := l.store().Log.SafeTime()
	if l.k > 0 && l.end > safe {
		return Position{}, fatalError(
			"the row %s says that the lake is complete through %s and the log's safe time is %s: no sink wrote that; "+
				"restore the row, or delete it to mirror the queue from its start row again", l.key(pointerEntry),
			l.end.ISO(), safe.ISO())
	}
	l.resolvePending(r.targets[pointerEntry])
	if l.start, err = sinkapi.ParseStart(r.targets[startEntry].Value); err != nil && l.k == 0 {
		return Position{},
			fatalError("the row %s cannot be read (%w): restore it, or delete it to decide the start of the queue again",
				l.key(startEntry), err)
	}
	if l.k == 0 && l.start > safe {
		return Position{},
			fatalError("the row %s starts the queue at %s and the log's safe time is %s: no sink wrote that; "+
				"restore the row, or delete it to decide the start of the queue again", l.key(startEntry),
				l.start.ISO(), safe.ISO())
	}
	p := Position{K: l.k, At: l.nextStart(), Manifest: pointer.Manifest}
	if r.targets[intentEntry].Version == 0 {
		return p, nil
	}
	in, err := sinkapi.ParseIntent(r.targets[intentEntry].Value)
	if err != nil {
		l.listener.EntryIgnored(l.queue.Name, l.key(intentEntry))
		return p, nil
	}
	if in.K == l.k+1 {
		l.open = &in
		p.Redo = &in
	}
	return p, nil
}

// nextStart is where the next window starts.
func (l *Ledger) nextStart() record.Micros {
	if l.k > 0 {
		return l.end
	}
	return l.start
}

// HasOpenIntent reports whether a window is between its intent and its pointer. Call it only while no pass
// runs.
func (l *Ledger) HasOpenIntent() bool { return l.open != nil }

// localNotBefore returns when the wait until t is over on this process's own clock, counted from when
// this process first saw t.
func (l *Ledger) localNotBefore(t record.Micros) time.Time {
	if l.redoDelay.notBefore != t {
		l.redoDelay = redoDelay{notBefore: t, until: l.store().Now().Add(t.Sub(l.store().Log.SafeTime()))}
	}
	return l.redoDelay.until
}

// write puts value into a row with a fenced write. landed is true when the row holds it, even if
// err says that the lease has gone since: for a pointer that is what counts.
func (l *Ledger) write(ctx context.Context, step string, t target, value []byte) (applied bool, err error) {
	outcomeUnknown := false
	for n := 0; ; n++ {
		applied, err = l.tryWrite(ctx, t, value, &outcomeUnknown)
		if applied {
			return true, err
		}
		if e, ok := errors.AsType[*Error](err); !ok || e.Kind != Retry || e.Delay >= 0 {
			return false, err
		}
		if errors.Is(err, errOwnVersion) && n == 0 {
			continue
		}
		l.listener.Retrying(l.queue.Name, step, err)
		if err := l.store().Backoff.Wait(ctx, l.store().Backoff.Delay(n)); err != nil {
			return false, err
		}
	}
}

// errOwnVersion: the fence met a newer version that is our own. The ledger knows it now, so the next round
// need not wait.
var errOwnVersion = errors.New("lost to our own newer version")

// tryWrite is one round. An error with a negative wait asks for another one.
func (l *Ledger) tryWrite(ctx context.Context, t target, value []byte, outcomeUnknown *bool) (applied bool, err error) {
	if err := l.lease.lock(ctx); err != nil {
		return false, err
	}
	defer l.lease.unlock()
	if err := l.lease.Lost(); err != nil && !*outcomeUnknown {
		return false, err
	}
	if *outcomeUnknown {
		if applied, err := l.readBack(ctx, t, value); applied || err != nil {
			return applied, err
		}
		*outcomeUnknown = false
	}
	fence, err := l.lease.fence()
	if err != nil {
		return false, err
	}
	version := l.versions[t]
	sent := l.store().Now()
	results, conflict, err := l.store().KV.Batch(ctx, []sinkapi.Op{fence,
		{Kind: sinkapi.OpPut, Key: l.key(t), Value: value, Forever: true, Expect: &version, Required: true}})
	switch {
	case errors.Is(err, sinkapi.ErrOutcomeUnknown):
		l.lease.recordUnconfirmed(sent)
		*outcomeUnknown = true
		applied, readErr := l.readBack(ctx, t, value)
		if !applied && readErr == nil {
			*outcomeUnknown = false
			return false, transientError("write %s: %w", l.key(t), err)
		}
		return applied, readErr
	case err != nil:
		return false, transientError("write %s: %w", l.key(t), err)
	case conflict != nil:
		applied, err = l.readBack(ctx, t, value)
		if !applied && err == nil {
			return false, transientError("write %s: %w", l.key(t), errOwnVersion)
		}
		if !applied && l.lease.Lost() != nil {
			l.listener.PreconditionLost(l.queue.Name)
		}
		return applied, err
	case len(results) != 2 || !results[0].Applied || !results[1].Applied:
		*outcomeUnknown = true
		return false, transientError("write %s: %w", l.key(t), errBadResponse)
	}
	l.lease.recordWrite(results[0].Entry.Version, sent)
	l.versions[t] = results[1].Entry.Version
	return true, nil
}

// readBack reads the rows to find out what became of a write of value to a row: landed; not landed
// and no error (write again); or an error that says why not. The caller holds the turn.
func (l *Ledger) readBack(ctx context.Context, t target, value []byte) (applied bool, err error) {
	r, err := readEntries(ctx, l.store().KV, l.lease.keys)
	if err != nil {
		return false, err
	}
	current := r.targets[t]
	applied = current.Version != l.versions[t] && current.Version != 0 && sameJSON(current.Value, value)
	if applied {
		l.versions[t] = current.Version
	}
	if !l.lease.observe(r.lease) {
		return applied, l.lease.Lost()
	}
	if !applied && current.Version != l.versions[t] {
		return false, staleError("%s: written by another process", l.key(t))
	}
	return applied, nil
}
