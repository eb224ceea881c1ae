package sink

import (
	"context"
	"fmt"

	"queen/commit"
	"queen/internal/sink/scheduler"
	"queen/internal/sink/status"
)

// claim acquires the sink lease, unless this node already holds it. An owner whose lease has merely
// expired reacquires the lease at once. Any other node waits until the placer grants it a turn.
func (q *queueRunner) claim(ctx context.Context) error {
	if q.lease.Held() && q.lease.Check() == nil {
		return nil
	}

	before := q.state()
	if before.isOwner() {
		if err := q.lease.Lost(); commit.KindOf(err) == commit.Fenced {
			return err
		}
	} else if before != claimable {
		q.placer.requestClaim(q.name)
		return errAwaitingGrant
	}

	q.status.Enter(status.Claiming)
	// The earlier owner may send writes until the lease is ours. An erasure can see that before acquire has returned.
	q.out.unanswered.NoteAll()
	result, err := q.leases.acquire(ctx, q.lease, !q.claimedBefore)
	q.out.unanswered.NoteAll()
	if err != nil {
		return fmt.Errorf("claim queue %q: %w", q.name, err)
	}

	q.claimedBefore = true
	q.lakeChecked.Store(false)
	if result.Held {
		q.table.OnClaimed()
		q.transition(leaseAcquired)
		q.placer.withdrawClaim(q.name)
		q.status.Claimed()
		return nil
	}

	q.transition(leaseGone)
	if result.SameInstance || before.isOwner() {
		return &commit.Error{
			Kind:         commit.Fenced,
			Holder:       result.Holder,
			SameInstance: result.SameInstance,
			Err:          fmt.Errorf("lease of queue %q: held by %s", q.name, result.Holder),
		}
	}
	q.placer.claimLost(q.name, result.Holder)
	return &heldError{holder: result.Holder}
}

// tryFinishHandoff releases the lease if a handoff has nothing left to finish. It then gives up the
// worker, and returns true.
func (q *queueRunner) tryFinishHandoff(ctx context.Context) bool {
	q.mu.Lock()
	if !q.checkHandoffLocked() || (q.ownership == handingOff && q.cursor.mustFinish()) {
		q.mu.Unlock()
		return false
	}
	q.invalidateLocked()
	q.transitionLocked(handoffFinished)
	q.mu.Unlock()

	q.leases.release(ctx, q.lease)

	q.mu.Lock()
	defer q.mu.Unlock()
	q.task.Sleep(scheduler.Forever)
	q.placer.finishHandoff(q.name)
	q.status.Released()
	return true
}

// checkHandoffLocked reports whether a handoff is in progress. If the sink lease is lost, it first
// cancels the handoff.
func (q *queueRunner) checkHandoffLocked() bool {
	if !q.lease.Held() {
		q.transitionLocked(handoffCancelled)
	}
	return q.ownership.inHandoff() && !q.lifecycle.isStopping()
}

func (q *queueRunner) releaseLease(ctx context.Context) {
	q.transition(leaseGone)
	q.leases.release(ctx, q.lease)
}

func (q *queueRunner) state() ownership {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.ownership
}

func (q *queueRunner) transition(event ownershipEvent) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.transitionLocked(event)
}

// transitionLocked is the only place that changes the ownership.
func (q *queueRunner) transitionLocked(event ownershipEvent) {
	placerExpectsHandoff := q.ownership.inHandoff() || event == handoffRequested
	q.ownership = q.ownership.next(event)
	if !q.ownership.isOwner() {
		q.out.setSlow(false)
		q.out.established.Store(false)
	}
	if placerExpectsHandoff && !q.ownership.inHandoff() && event != handoffFinished {
		q.placer.cancelHandoff(q.name)
	}
}
