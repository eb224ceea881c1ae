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

// redoDelay is the wait after an intent was rewritten for another encoder, on this process's own clock.
type redoDelay struct {
	notBefore record.Micros // Intent.NotBefore
	until     time.Time
}

// localNotBefore returns when the wait until t is over on this process's own clock, counted from when
// this process first saw t.
func (l *Ledger) localNotBefore(t record.Micros) time.Time {
	if l.redoDelay.notBefore != t {
		l.redoDelay = redoDelay{notBefore: t, until: l.store().Now().Add(t.Sub(l.store().Log.SafeTime()))}
	}
	return l.redoDelay.until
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
