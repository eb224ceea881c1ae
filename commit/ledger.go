package commit

import (
	"context"
	"errors"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Ledger reads and writes a queue's start entry, intent and commit pointer, and caches their
// values.
//
// A write whose response is lost may or may not have been applied, so the ledger continues until
// the outcome is known. Below, the target is the entry being written, and the fence is the
// conditional rewrite of the sink lease. Each attempt holds the lease's write lock:
//
//	if the previous outcome is still unknown, read back
//	send [fence, target], both required
//	    applied                                -> record both versions; done
//	    rejected                               -> back off and retry
//	    outcome unknown or precondition failed -> read back
//
// Reading back fetches all four entries atomically:
//
//	target has the new value            -> done
//	lease is ours, target is unchanged  -> retry with the current lease version
//	lease is ours, target has changed   -> end the pipeline run and recover
//	lease has another holder            -> fenced
//	lease has no holder                 -> end the pipeline run and acquire the lease again
type Ledger struct {
	lease    *Lease
	listener Listener
	queue    sinkapi.QueueInfo

	versions [numTargets]uint64 // last seen; guarded by lease.writeLock

	// The remaining fields need no lock. Between pipeline runs, Recover writes them. During a run,
	// they belong to the holder of the WindowLock. That is IntentStage until the window may be
	// uploaded, and CommitStage after that.
	pointer   sinkapi.Pointer // K is 0 before the first commit
	start     record.Micros
	open      *sinkapi.Intent // the intent that is open, if any
	pending   *pendingCommit  // the last commit, while its outcome is unknown
	redoDelay redoDelay
}

// Position is where a queue resumes.
type Position struct {
	K    uint64          // last committed window, or 0
	At   record.Micros   // end of that window, or the queue's start
	Redo *sinkapi.Intent // the intent of window K+1, if that intent is open
	// Resumed means that `queen lake resume` moved the pointer to K, and no window has been opened
	// since. Only Recover sets Resumed.
	Resumed bool
	// Paused means that the queue is to be mirrored again. Write no window before Ledger.Unpause.
	Paused bool
}

// pendingCommit is a commit with an unknown outcome. The next Recover finds out the outcome.
type pendingCommit struct {
	window CommittedWindow
	value  []byte // the encoded commit pointer
}

// redoDelay holds an intent's NotBefore, and the same moment on this process's own clock. See
// IntentStage.waitNotBefore.
type redoDelay struct {
	notBefore record.Micros // Intent.NotBefore
	until     time.Time
}

// Listener receives events for logs and metrics. The protocol does not depend on the listener.
type Listener interface {
	// PreconditionLost is called when a batch was rolled back because the lease was lost.
	PreconditionLost(queue string)
	// Committed is called once per committed window. If the response to a commit is lost, the call
	// waits until the ledger has read the pointer back. The call is missed only if, during that
	// wait, the process exits, the queue is recreated or another owner advances the pointer.
	Committed(window CommittedWindow)
	// Retrying is called when a step failed and will be retried.
	Retrying(queue, step string, err error)
	// EntryIgnored is called when an unparsable entry is treated as missing.
	EntryIgnored(queue, key string)
}

type noListener struct{}

func (noListener) PreconditionLost(string)        {}
func (noListener) Committed(CommittedWindow)      {}
func (noListener) Retrying(string, string, error) {}
func (noListener) EntryIgnored(string, string)    {}

// NewLedger returns the ledger of a queue. listener may be nil. Call Recover before the first
// pipeline run.
func NewLedger(lease *Lease, queue sinkapi.QueueInfo, listener Listener) *Ledger {
	if listener == nil {
		listener = noListener{}
	}
	return &Ledger{lease: lease, queue: queue, listener: listener}
}

func (l *Ledger) store() *Store { return l.lease.store }

func (l *Ledger) key(t target) string { return l.lease.keys.of(t) }

// Recover reads the queue's entries and returns where mirroring continues. Call Recover after
// acquiring the lease, and after a failed pipeline run.
//
// If the queue has no start entry yet, Recover calls the function start, after this node has caught
// up with the log. The function returns where the first window begins: record.Beginning, or a time
// no later than the safe time. Recover stores the result, so that a restart cannot move the start
// and skip records.
func (l *Ledger) Recover(ctx context.Context, start func() (record.Micros, error)) (Position, error) {
	r, err := l.loadEntries(ctx)
	if err != nil {
		return Position{}, err
	}

	if r.targets[startEntry].Version == 0 {
		at, err := start()
		if err != nil {
			return Position{}, err
		}
		// The write is fenced and expects version 0, so two nodes cannot both set the start.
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

// writeStart writes the start entry. The start position never changes, but the retention wait
// follows the current settings.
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

// resolvePending finishes a commit whose response was lost. If the entry holds the pointer that
// this process sent, resolvePending reports the window as committed.
func (l *Ledger) resolvePending(pointer sinkapi.Entry) {
	if d := l.pending; d != nil && pointer.Version != 0 && sameJSON(pointer.Value, d.value) {
		l.listener.Committed(d.window)
	}
	l.pending = nil
}

// restorePosition derives the queue's position from its entries.
func (l *Ledger) restorePosition(r queueEntries) (Position, error) {
	l.pointer = sinkapi.Pointer{}
	l.open = nil
	l.start = record.Beginning

	var pointer sinkapi.Pointer
	var err error
	if r.targets[pointerEntry].Version != 0 {
		// An unparsable pointer must not be treated as missing: restarting at window 1 would
		// duplicate records.
		if pointer, err = sinkapi.ParsePointer(r.targets[pointerEntry].Value); err != nil {
			return Position{}, fatalError("KV entry %s cannot be read (%w): restore it, "+
				"or delete it to mirror the queue again from its start entry", l.key(pointerEntry), err)
		}
	}
	l.pointer = pointer

	// The entries were read through the log, so this node's safe time has passed any valid pointer.
	// A pointer in the future would silently skip every record up to that time.
	safe := l.store().Log.SafeTime()
	if l.pointer.K > 0 && l.pointer.End > safe {
		return Position{}, fatalError(
			"KV entry %s is invalid: the commit pointer %s is after the log's safe time %s; restore the entry, "+
				"or delete it to mirror the queue again from its start entry", l.key(pointerEntry),
			l.pointer.End.ISO(), safe.ISO())
	}

	l.resolvePending(r.targets[pointerEntry])
	if l.start, err = sinkapi.ParseStart(r.targets[startEntry].Value); err != nil && l.pointer.K == 0 {
		return Position{},
			fatalError("KV entry %s cannot be read (%w): restore it, or delete it to reset the queue's start position",
				l.key(startEntry), err)
	}
	if l.pointer.K == 0 && l.start > safe {
		return Position{},
			fatalError("KV entry %s is invalid: the start position %s is after the log's safe time %s; "+
				"restore the entry, or delete it to reset the queue's start position", l.key(startEntry),
				l.start.ISO(), safe.ISO())
	}

	p := Position{K: l.pointer.K, At: l.nextStart(), Paused: pointer.Paused}
	if r.targets[intentEntry].Version == 0 {
		// A commit leaves its intent in place. Only a resume or a rewind leaves a pointer without an intent.
		p.Resumed = p.K > 0
		return p, nil
	}

	in, err := sinkapi.ParseIntent(r.targets[intentEntry].Value)
	if err != nil {
		l.listener.EntryIgnored(l.queue.Name, l.key(intentEntry))
		return p, nil
	}
	if in.K == l.pointer.K+1 {
		l.open = &in
		p.Redo = &in
	}
	return p, nil
}

// Unpause resumes a queue that was paused in order to be mirrored again. Call it after Recover,
// once the given lake contains no object of the queue.
func (l *Ledger) Unpause(ctx context.Context, lake sinkapi.Location) error {
	l.pointer.Series = l.pointer.SeriesIn(lake)
	l.pointer.Paused = false
	value, err := l.pointer.Encode()
	if err == nil {
		_, err = l.write(ctx, "unpause", pointerEntry, value)
	}
	return err
}

// nextStart returns where the next window starts.
func (l *Ledger) nextStart() record.Micros {
	if l.pointer.K > 0 {
		return l.pointer.End
	}
	return l.start
}

// Pointer returns the commit pointer, whose K is 0 before the first commit. Call Pointer only between
// pipeline runs.
func (l *Ledger) Pointer() sinkapi.Pointer { return l.pointer }

// HasOpenIntent reports whether a window has an intent but is not committed. Call HasOpenIntent
// only between pipeline runs.
func (l *Ledger) HasOpenIntent() bool { return l.open != nil }

// localNotBefore converts t from the log clock to the local clock. Later calls with the same t
// return the same result, even if the log clock has jumped.
func (l *Ledger) localNotBefore(t record.Micros) time.Time {
	if l.redoDelay.notBefore != t {
		l.redoDelay = redoDelay{notBefore: t, until: l.store().Now().Add(t.Sub(l.store().Log.SafeTime()))}
	}
	return l.redoDelay.until
}

// write stores value in an entry with a fenced write. applied can be true even if err reports that
// the lease has since been lost.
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

// errOwnVersion means that a fenced write failed because this process itself had changed the
// version of the lease. The new version is now known, so the write can be retried immediately.
var errOwnVersion = errors.New("lease version changed by an earlier write of this process")

// tryWrite makes one attempt. It returns a transientError if the write should be retried.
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

// readBack reads the entries to determine the outcome of a write. (false, nil) means that the
// write was not applied and can be retried. The caller holds lease.writeLock.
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
