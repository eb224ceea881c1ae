package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/commit"
	"queen/encode"
	"queen/internal/record"
	"queen/stages"
	"queen/upload"
)

// Waits before the next attempt.
const (
	missingWait = 5 * time.Second
	failedWait  = 60 * time.Second
	// of one request to the store: a former owner's may still be in flight for so long
	requestDeadline = 120 * time.Second
)

// retryDecision is what follows an error: when to try again, and how.
type retryDecision struct {
	wait time.Duration
	rest bool // the next attempt starts afresh, and earlier failures do not count; otherwise this one is repeated
}

// blockedError is the sink's own reason why a queue cannot go on here: what people are shown, and
// when to look again.
type blockedError struct {
	event any // queueMissing, heldElsewhere, failed: it sets the state
	wait  time.Duration
	err   error
}

func (e *blockedError) Error() string { return e.err.Error() }

func (e *blockedError) Unwrap() error { return e.err }

// refuse is the standstill of a queue that must not be mirrored as it is: its names fit no store,
// or it would write over an earlier life.
func refuse(err error) error {
	return &blockedError{event: failed{err: err}, wait: failedWait, err: err}
}

// handleError decides what follows a failed attempt. The next attempt always starts by reading the
// rows.
func (q *queueRunner) handleError(ctx context.Context, err error) retryDecision {
	open, n := q.fault()
	if ctx.Err() != nil {
		return retryDecision{wait: never, rest: true}
	}
	if q.s.stopping() && !open {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.drained()
		return retryDecision{wait: never, rest: true}
	}
	if e, ok := errors.AsType[*blockedError](err); ok {
		q.s.emit(q, e.event)
		return retryDecision{wait: e.wait, rest: true}
	}
	if e, ok := errors.AsType[*stages.PanicError](err); ok {
		err = fmt.Errorf("%w: a fault of queen, please report it with its stack, which is in the log; "+
			"the queue is tried again in %v", err, failedWait)
		q.s.emit(q, crashed{err: err, stack: e.Stack})
		return retryDecision{wait: failedWait, rest: true}
	}
	if _, ok := errors.AsType[*encode.UnknownError](err); ok {
		return q.abandon(ctx, err, failedWait)
	}
	if errors.Is(err, record.ErrCorrupt) {
		wait := q.faultWait()
		return q.abandon(ctx,
			fmt.Errorf("%w: nothing of it was sent; the lease is given back to a node that can read it, "+
				"and this one looks again in %v", err, wait), wait)
	}
	if e, ok := errors.AsType[*commit.Error](err); ok {
		return q.judgeCommit(ctx, err, e, n)
	}
	if e, ok := errors.AsType[*upload.Error](err); ok {
		q.s.nudge()
		if !e.Retryable {
			return q.fail(err, failedWait)
		}
		return q.again(err, max(q.s.backoff.Delay(n), e.RetryAfter))
	}
	if errors.Is(err, record.ErrStaleRef) && n == 0 {
		return q.again(err, 0)
	}
	return q.again(err, q.s.backoff.Delay(n))
}

func (q *queueRunner) judgeCommit(ctx context.Context, err error, ce *commit.Error, n int) retryDecision {
	switch ce.Kind {
	case commit.Fenced:
		q.disown()
		q.s.place.moved.Store(true)
		q.s.emit(q, fenced{err: err, holder: ce.Holder, twin: ce.Twin})
		return retryDecision{wait: commit.WholeTTL(q.s.cfg.LeaseTTL), rest: true}
	case commit.Fatal:
		return q.abandon(ctx, err, failedWait)
	case commit.Data:
		return q.abandon(ctx, err, q.faultWait())
	}
	if ce.Wait >= 0 && n == 0 {
		return q.again(err, ce.Wait)
	}
	wait := max(ce.Wait, q.s.backoff.Delay(n))
	if !q.lease.Held() { // the claim failed: perhaps no other node claims the queue either
		wait = min(wait, commit.WholeTTL(q.s.cfg.LeaseTTL))
	}
	return q.again(err, wait)
}

// fault counts a failure and makes the next attempt read the rows again. It reports whether a
// window was open, and how many failures there were before.
func (q *queueRunner) fault() (open bool, before int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	open = q.adopted != nil && q.adopted.ledger.Open()
	q.invalidate()
	before = q.failures
	q.failures++
	return open, before
}

// stepOf names the failed step for the log. A request to the bucket is named by its operation.
func stepOf(err error) string {
	if e, ok := errors.AsType[*upload.Error](err); ok {
		return string(e.Op)
	}
	if _, ok := errors.AsType[*commit.Error](err); ok {
		return "kv"
	}
	return "pass"
}

// again repeats the attempt after a wait.
func (q *queueRunner) again(err error, wait time.Duration) retryDecision {
	q.s.emit(q, waiting{step: stepOf(err), err: err})
	return retryDecision{wait: wait}
}

// fail stops the queue for a while and keeps its lease.
func (q *queueRunner) fail(err error, wait time.Duration) retryDecision {
	q.s.emit(q, failed{err: err})
	return retryDecision{wait: wait, rest: true}
}

// abandon stops the queue for a while and releases its lease: another node may be able to do what
// this one cannot.
func (q *queueRunner) abandon(ctx context.Context, err error, wait time.Duration) retryDecision {
	q.s.emit(q, failed{err: err})
	q.s.tryRelease(ctx, []*queueRunner{q})
	return retryDecision{wait: wait, rest: true}
}

// faultWait is how long this node stays away from a queue whose data it cannot read: two TTLs,
// doubling up to an hour.
func (q *queueRunner) faultWait() time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	wait := 2 * commit.WholeTTL(q.s.cfg.LeaseTTL)
	for i := 0; i < q.faults && wait < time.Hour; i++ {
		wait *= 2
	}
	q.faults++
	return wait
}
