package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/commit"
	"queen/encode"
	"queen/internal/base/retry"
	"queen/internal/sink/reread"
	"queen/internal/sink/scheduler"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

// Delays before the next attempt.
const (
	missingDelay    = 5 * time.Second
	pausedDelay     = 5 * time.Second
	failedDelay     = time.Minute
	maxHandoffDelay = 250 * time.Millisecond
)

var (
	errQueueMissing  = errors.New("the queue does not exist")
	errAwaitingGrant = errors.New("waiting for this node's turn to claim the queue")
)

// heldError means that another node claimed the queue first.
type heldError struct{ holder string }

func (e *heldError) Error() string { return "held by " + e.holder }

// retryCounts counts consecutive failed attempts. A success resets both counts.
type retryCounts struct {
	failures    int // also reset by a retryDecision with startOver
	corruptions int
}

// retryDecision says when and how to continue after a failed attempt.
type retryDecision struct {
	delay time.Duration
	// startOver means that the error is not transient. The runner resets its backoff, and gives up
	// its turn to claim the queue. Neither a shutdown nor a handoff waits for the open window.
	startOver bool
	// bucket means that the bucket has caused the error. Its recovery ends the delay.
	bucket bool
}

func suspend(delay time.Duration) retryDecision { return retryDecision{delay: delay, startOver: true} }

// handleError reports a failed attempt and decides when to retry. The next attempt always recovers
// the cursor first.
func (q *queueRunner) handleError(ctx context.Context, err error) retryDecision {
	q.mu.Lock()
	q.invalidateLocked()
	failures := q.retries.failures
	q.retries.failures++
	drained := ctx.Err() == nil && !q.Runnable()
	if drained {
		q.reportDrainedLocked()
	}
	q.mu.Unlock()

	var (
		held      *heldError
		ahead     *commit.LakeAheadError
		tooLong   *upload.KeyError
		paused    *pausedError
		panicked  *stages.PanicError
		unknown   *encode.UnknownError
		commitErr *commit.Error
		s3Err     *s3client.Error
	)
	switch {
	case drained, ctx.Err() != nil, errors.Is(err, errAwaitingGrant):
		return suspend(scheduler.Forever)
	case errors.Is(err, errQueueMissing):
		q.status.Missing()
		return suspend(missingDelay)
	case errors.Is(err, errQueueDisabled):
		q.status.Disabled()
		return suspend(missingDelay)
	case errors.Is(err, reread.ErrPending):
		return retryDecision{delay: reread.Delay}
	case errors.Is(err, sinkapi.ErrUnknownQueue): // it was just deleted, which the next attempt will see
		return retryDecision{delay: q.backoff.Delay(failures)}
	case errors.As(err, &held):
		q.status.HeldBy(held.holder)
		return suspend(scheduler.Forever)
	case errors.As(err, &paused):
		q.status.Paused(paused)
		return suspend(pausedDelay)
	case errors.As(err, &ahead): // unlike other fatal errors, it keeps the lease: no node can do better
		q.status.Blocked(q.out.explainLakeAhead(ahead))
		return suspend(failedDelay)
	case errors.As(err, &tooLong):
		q.status.Failed(err)
		return suspend(failedDelay)
	case errors.As(err, &panicked):
		err = fmt.Errorf("%w: please report this bug with the stack from the log; retrying in %v", err, failedDelay)
		q.status.Crashed(err, panicked.Stack)
		return suspend(failedDelay)
	case errors.As(err, &unknown):
		return q.failAndRelease(ctx, err, failedDelay)
	case errors.Is(err, record.ErrCorrupt):
		delay := q.nextCorruptionDelay()
		err = fmt.Errorf("%w: no corrupt data was uploaded; "+
			"releasing the lease for a node with an intact copy; retrying in %v", err, delay)
		return q.failAndRelease(ctx, err, delay)
	case errors.As(err, &commitErr):
		return q.handleCommitError(ctx, err, commitErr, failures)
	case errors.As(err, &s3Err):
		q.out.bucket.RequestProbe()
		if !s3Err.Retryable {
			q.status.Failed(err)
			return retryDecision{delay: failedDelay, startOver: true, bucket: true}
		}
		q.status.Retrying(string(s3Err.Op), err)
		return retryDecision{delay: q.out.bucket.RetryDelay(s3Err, failures), bucket: true}
	}

	q.status.Retrying("pipeline", err)
	if errors.Is(err, errStalled) {
		return retryDecision{delay: q.backoff.Delay(failures), bucket: true}
	}
	if failures == 0 && (errors.Is(err, record.ErrStaleRef) || errors.Is(err, commit.ErrWindowChanged)) {
		return retryDecision{delay: 0}
	}
	return retryDecision{delay: q.backoff.Delay(failures)}
}

func (q *queueRunner) handleCommitError(
	ctx context.Context, err error, cause *commit.Error, failures int,
) retryDecision {
	switch cause.Kind {
	case commit.Fenced:
		q.transition(leaseGone)
		q.status.Fenced(err, cause.Holder, cause.SameInstance)
		return suspend(q.leaseTTL())
	case commit.Fatal:
		return q.failAndRelease(ctx, err, failedDelay)
	case commit.Corrupt:
		return q.failAndRelease(ctx, err, q.nextCorruptionDelay())
	}

	q.status.Retrying("kv", err)
	if cause.Delay >= 0 && failures == 0 {
		return retryDecision{delay: cause.Delay}
	}
	delay := max(cause.Delay, q.backoff.Delay(failures))
	if !q.lease.Held() { // the claim failed, so the queue may have no owner at all
		delay = min(delay, q.leaseTTL())
	}
	return retryDecision{delay: delay}
}

// failAndRelease suspends the queue and releases its lease, because another node may succeed.
func (q *queueRunner) failAndRelease(ctx context.Context, err error, delay time.Duration) retryDecision {
	q.status.Failed(err)
	q.releaseLease(ctx)
	return suspend(delay)
}

// nextCorruptionDelay returns how long this node stays away from a queue with corrupt data, so that
// other nodes can try. The delay starts at two TTLs of the sink lease, and doubles with each
// failure up to an hour.
func (q *queueRunner) nextCorruptionDelay() time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	first := 2 * q.leaseTTL()
	delay := retry.Backoff{First: first, Max: max(first, time.Hour)}.Delay(q.retries.corruptions)
	q.retries.corruptions++
	return delay
}

// capHandoffDelay shortens the retry delay while the queue is being handed off to another node. If
// the error is not transient, it also abandons the open window.
func (q *queueRunner) capHandoffDelay(decision retryDecision) retryDecision {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.checkHandoffLocked() {
		return decision
	}
	if decision.startOver {
		q.transitionLocked(handoffForced)
	}
	return retryDecision{delay: min(decision.delay, maxHandoffDelay)}
}

// sleep gives up the worker until the next attempt is due, and returns true.
//
// There is one exception. A drain waits for workers but not for timers, so it would miss a sleeping
// queue. After a transient error during shutdown, sleep therefore returns false, and the caller
// retries on the same worker.
func (q *queueRunner) sleep(decision retryDecision) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	stopping := q.lifecycle.isStopping()
	if stopping && !decision.startOver {
		return false
	}

	delay := decision.delay
	if decision.startOver {
		q.retries.failures = 0
		if delay != scheduler.Forever {
			q.transitionLocked(claimPostponed)
			q.placer.withdrawClaim(q.name)
		}
	}

	q.awaitsBucket = decision.bucket
	_, recoveries := q.out.bucket.State()
	switch {
	case stopping:
		delay = scheduler.Forever
	case decision.bucket && recoveries != q.recoveries:
		delay = 0 // the bucket has come back since the attempt began
	case delay == scheduler.Forever && (q.ownership == claimable || q.ownership.inHandoff()):
		delay = 0 // the placer has already granted a claim or requested a handoff
	}
	q.task.Sleep(delay)
	return true
}
