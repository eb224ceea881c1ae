package commit

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
)

// Lease is this process's handle on the lease row of one queue (contract S3, S4).
//
// Invariants:
//
//   - One write at a time: whoever writes the row holds the turn from building the batch to
//     absorbing its answer, so a refresh and a fenced batch never fence each other.
//   - version is the version of the row as this handle last wrote or found it; versions are opaque
//     and never computed.
//   - deadline is the moment just before the last successful write was sent, plus the TTL, on this
//     process's monotonic clock. The row cannot run out before it, because the store starts
//     counting later than we do.
//   - Once lost is set the handle writes nothing until Acquire succeeds again.
//
// The row itself decides who owns the queue; the handle only remembers what it was told.
type Lease struct {
	store       *Store
	keys        Keys
	incarnation string // 16 hex digits, new for each handle
	writeLock   *semaphore.Weighted

	mu               sync.Mutex
	version          uint64
	sinceMs          int64
	held             bool
	conflict         error
	deadline         time.Time
	unconfirmedSince time.Time // when the earliest write without a clear answer was sent; zero = none
	claimed          bool      // a claim was sent since the last release: the row may be ours, whatever the answer was
}

// Store is what all leases and ledgers of a sink share: where its rows are, and who writes them.
type Store struct {
	KV       sinkapi.KV
	Log      sinkapi.Log // leases do not need it
	Now      stages.Now
	Sink     string
	Instance string        // name of this node; survives a restart
	TTL      time.Duration // of a lease; whole seconds are counted, at least one
	Backoff  Backoff       // of writes that are tried again
	// how long retention of every kind waits for this sink past a record's deadline (contract S10)
	RetentionWait record.Micros
}

// NewLease returns a handle that holds nothing yet. incarnation is 16 hex digits, new for each
// handle.
func NewLease(store *Store, keys Keys, incarnation string) *Lease {
	return &Lease{store: store, keys: keys, incarnation: incarnation, writeLock: semaphore.NewWeighted(1)}
}

func (l *Lease) key() string { return l.keys.Lease() }

func (l *Lease) ttl() time.Duration { return RoundTTL(l.store.TTL) }

// RoundTTL returns the TTL that the store is given for a configured one.
func RoundTTL(d time.Duration) time.Duration {
	return max(time.Second, d.Truncate(time.Second))
}

// Claim is the answer to Acquire.
type Claim struct {
	Held         bool   // the queue is ours
	Holder       string // else: whose it is
	SameInstance bool   // the holder carries our own name in another incarnation
}

// Acquire reads the row and takes it if it is free or ours. With atStart, it also takes over the
// row of an earlier incarnation of this node. Without, such a row belongs to another process: two
// processes under one name would otherwise take it from each other for ever.
func (l *Lease) Acquire(ctx context.Context, atStart bool) (Claim, error) {
	if err := l.lock(ctx); err != nil {
		return Claim{}, err
	}
	defer l.unlock()
	// An unclear claim is settled by looking again, and so is a lost race. Three looks are enough:
	// each one tells more.
	var err error
	for range 3 {
		var c Claim
		if c, err = l.tryAcquire(ctx, atStart); err == nil || !errors.Is(err, sinkapi.ErrOutcomeUnknown) {
			return c, err
		}
	}
	return Claim{}, err
}

func (l *Lease) tryAcquire(ctx context.Context, atStart bool) (Claim, error) {
	results, conflict, err := l.store.KV.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGet, Key: l.key()}})
	if err != nil || conflict != nil || len(results) != 1 {
		return Claim{}, transientError("look at lease %s: %w", l.key(), batchError(err))
	}
	op := sinkapi.Op{Kind: sinkapi.OpPutIfAbsent, Key: l.key(), TTL: l.ttl()}
	since := l.store.Now().UnixMilli()
	if results[0].Found {
		entry := results[0].Entry
		doc := parseLease(entry.Value)
		sameInstance := doc.Instance == l.store.Instance && doc.Incarnation != l.incarnation
		if doc.Instance != l.store.Instance || sameInstance && !atStart {
			l.observe(entry) // whatever the handle believed: it is not ours
			return Claim{Holder: doc.Instance, SameInstance: sameInstance}, nil
		}
		if !sameInstance {
			since = doc.SinceMs
		}
		op.Kind = sinkapi.OpPut
		op.Expect = &entry.Version
	}
	if op.Value, err = l.marshal(since); err != nil {
		return Claim{}, err
	}
	l.mu.Lock()
	l.claimed = true
	l.mu.Unlock()
	sent := l.store.Now()
	results, conflict, err = l.store.KV.Batch(ctx, []sinkapi.Op{op})
	switch {
	case errors.Is(err, sinkapi.ErrOutcomeUnknown):
		return Claim{}, fmt.Errorf("claim lease %s: %w", l.key(), err)
	case err != nil || conflict != nil || len(results) != 1:
		return Claim{}, transientError("claim lease %s: %w", l.key(), batchError(err))
	case !results[0].Applied:
		doc := parseLease(results[0].Entry.Value)
		if results[0].Entry.Version == 0 || doc.Incarnation == l.incarnation {
			// it ran out, or our own late write won: look again
			return Claim{}, fmt.Errorf("claim lease %s: %w", l.key(), sinkapi.ErrOutcomeUnknown)
		}
		l.observe(results[0].Entry) // the handle may have held the row until now

		// Losing the race is an answer, not an error.
		return Claim{Holder: doc.Instance, SameInstance: doc.Instance == l.store.Instance}, nil
	}
	l.mu.Lock()
	l.sinceMs = since
	l.held = true
	l.conflict = nil
	l.mu.Unlock()
	l.recordWrite(results[0].Entry.Version, sent)
	return Claim{Held: true}, nil
}

// Check returns nil while this process may send requests for the queue: it holds the lease and its
// own deadline has not passed. The client of the bucket asks it before each attempt of a request;
// batches of KV have the fence.
func (l *Lease) Check() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.conflict != nil:
		return l.conflict
	case !l.held:
		return staleError("lease %s: not held", l.key())
	case !l.store.Now().Before(l.deadline):
		return staleError("lease %s: not refreshed for its time to live", l.key())
	}
	return nil
}

// Held reports whether the handle believes that it holds the row, whatever the deadline says.
func (l *Lease) Held() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held && l.conflict == nil
}

// mayHold reports whether the row may be ours.
func (l *Lease) mayHold() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.claimed
}

// Deadline is when Check begins to fail unless the row is written again before.
func (l *Lease) Deadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadline
}

// Lost returns why the lease was lost, nil while it was not.
func (l *Lease) Lost() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conflict
}

// fence is operation 0 of every batch: the lease row, rewritten at the version this handle knows.
// The caller holds the turn.
func (l *Lease) fence() (sinkapi.Op, error) {
	l.mu.Lock()
	version := l.version
	since := l.sinceMs
	l.mu.Unlock()
	value, err := l.marshal(since)
	return sinkapi.Op{
		Kind:     sinkapi.OpPut,
		Key:      l.key(),
		Value:    value,
		TTL:      l.ttl(),
		Expect:   &version,
		Required: true,
	}, err
}

func (l *Lease) marshal(since int64) ([]byte, error) {
	return sinkapi.MarshalEntry(leaseValue{Instance: l.store.Instance, Incarnation: l.incarnation, SinceMs: since})
}

func (l *Lease) lock(ctx context.Context) error {
	if l.writeLock.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	return nil
}

func (l *Lease) tryLock() bool { return l.writeLock.TryAcquire(1) }

func (l *Lease) unlock() { l.writeLock.Release(1) }

// recordWrite notes a write that succeeded.
func (l *Lease) recordWrite(version uint64, sent time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.version = version
	l.unconfirmedSince = time.Time{}
	if d := sent.Add(l.ttl()); d.After(l.deadline) {
		l.deadline = d
	}
}

// recordUnconfirmed remembers a write whose outcome is unknown.
func (l *Lease) recordUnconfirmed(sent time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unconfirmedSince.IsZero() {
		l.unconfirmedSince = sent
	}
}

// observe notes the row as a read, or a failed write, shows it. It returns true if the row is ours;
// otherwise the lease is lost.
func (l *Lease) observe(entry sinkapi.Entry) bool {
	doc := parseLease(entry.Value)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case entry.Version == 0:
		// It expired and nobody holds it. Another owner may have come, committed and gone in
		// between.
		l.conflict = staleError("lease %s: ran out", l.key())
	case doc.Instance != l.store.Instance || doc.Incarnation != l.incarnation:
		l.conflict = fencedError(l.key(), doc, doc.Instance == l.store.Instance)
	default:
		if l.version != entry.Version && !l.unconfirmedSince.IsZero() {
			// One of our unclear writes had landed. Whichever it was, it was not sent before the
			// earliest of them.
			if d := l.unconfirmedSince.Add(l.ttl()); d.After(l.deadline) {
				l.deadline = d
			}
			l.unconfirmedSince = time.Time{}
		}
		l.version = entry.Version
		return true
	}
	l.held = false
	return false
}
