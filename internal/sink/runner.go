package sink

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"queen/commit"
	"queen/internal/sink/scheduler"
	"queen/internal/sink/status"
	"queen/internal/sink/table"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// queueRunner drives one queue: it claims the sink lease, recovers the committed position, and runs
// the pipeline whenever a window is due. An idle queue has no goroutine. Instead, source.Discovery
// polls the log for all idle queues. Discovery adds new appends to the queue's open window, and
// wakes the runner when that window is due.
//
// Locking: never wait for a request or a goroutine while holding mu. The locks of the cursor, the
// placer, the scheduler, the status and the broker's state may be taken under mu, so those
// components must not call the runner while they hold their own lock.
type queueRunner struct {
	*env
	name      string
	lease     *commit.Lease
	out       *queueOutput
	status    *status.Queue
	placer    queuePlacer
	leases    leaseManager
	discovery *source.Discovery
	names     *caseIndex
	table     *table.Runner

	// Used only by Run.
	claimedBefore bool // an earlier attempt to acquire the lease got a response
	recoveries    int  // of the bucket, before the current attempt
	// lostBucket means that a request has failed since checkLakeAhead passed. While the bucket was unreachable,
	// another cluster may have replaced this one, and used the open window's number.
	lostBucket bool

	// lakeChecked means that checkLakeAhead has passed. Only Run changes it: a claim or an error that
	// is not transient resets it.
	lakeChecked atomic.Bool

	mu        sync.Mutex
	task      *scheduler.Task
	ownership ownership
	cursor    *cursor   // from the last recovery; nil before the first
	pipeline  *pipeline // nil unless it is running
	retries   retryCounts
	// cancelCheck cancels the latest check of the lake. It is nil before the first check.
	cancelCheck context.CancelCauseFunc
	// awaitsBucket means that the runner sleeps after an error of the bucket.
	awaitsBucket bool
}

// queuePlacer is what a runner needs from the placer.
type queuePlacer interface {
	requestClaim(queue string)
	withdrawClaim(queue string)
	claimLost(queue, holder string)
	cancelHandoff(queue string)
	finishHandoff(queue string)
}

// leaseManager is what a runner needs from the leaseKeeper.
type leaseManager interface {
	acquire(ctx context.Context, lease *commit.Lease, firstClaim bool) (commit.Claim, error)
	release(ctx context.Context, leases ...*commit.Lease)
}

// Runnable implements scheduler.Job: during shutdown, a queue runs only to finish a window.
func (q *queueRunner) Runnable() bool { return !q.lifecycle.isStopping() || q.cursor.mustFinish() }

// Established implements scheduler.Job and table.Owner.
func (q *queueRunner) Established() bool { return q.out.established.Load() }

// Run implements scheduler.Job. It returns when the queue is idle, sleeps or has yielded its
// worker.
func (q *queueRunner) Run(ctx context.Context) {
	for q.beginIteration() {
		if q.tryFinishHandoff(ctx) {
			return
		}

		done, err := q.attempt(ctx)
		if done {
			return
		}
		if err == nil {
			continue
		}

		decision := q.handleError(ctx, err)
		if decision.startOver {
			q.lakeChecked.Store(false) // a bucket that denied access may have hidden objects from the check
		}
		q.lostBucket = q.lostBucket || decision.bucket
		decision = q.capHandoffDelay(decision)
		if q.sleep(decision) {
			return
		}

		// The sink is stopping and a window is open: retry until the grace period expires.
		if q.backoff.Wait(ctx, decision.delay) != nil {
			q.sleep(suspend(scheduler.Forever))
			return
		}
	}
}

// beginIteration returns false if the sink is stopping and the queue has nothing to finish.
func (q *queueRunner) beginIteration() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.task.Begin()
	q.awaitsBucket = false
	_, q.recoveries = q.out.bucket.State()
	if !q.Runnable() {
		q.task.Idle()
		q.reportDrainedLocked()
		return false
	}
	return true
}

// attempt prepares the queue and runs the pipeline if a window is due. If done is true, the queue
// has given up its worker. A panic is returned as an error, so that it stops only this queue.
func (q *queueRunner) attempt(ctx context.Context) (done bool, err error) {
	var cur *cursor
	var recovered, due bool
	err = stages.CatchPanic(func() (err error) {
		if cur, recovered, err = q.prepare(ctx); err != nil {
			return err
		}

		if q.lifecycle.isStopping() || q.state().inHandoff() {
			due = cur.cutter.EmitsOnDrain() // true only if the window has an intent or was forced to close
			if !due {
				return nil
			}
		} else if due, err = cur.feed.Fill(ctx); err != nil {
			return err
		}

		if !q.lakeChecked.Load() {
			err = q.checkLakeAhead(ctx, cur)
			if err == nil {
				err = q.openTable(ctx, q.name)
			}
			if err == nil {
				err = q.table.OpenMarkers(ctx)
			}
			q.lakeChecked.Store(err == nil)
			if err == nil {
				q.table.Wake() // an earlier owner may have left windows unpublished
			}
		} else if q.lostBucket {
			err = q.checkLakeAhead(ctx, cur)
		}
		q.lostBucket = q.lostBucket && err != nil
		return err
	})

	switch {
	case err != nil:
		return false, err
	case !due:
		q.status.CaughtUp()
		return q.markIdle(cur), nil
	case recovered && q.yieldWorker():
		// Let the waiting queues go first. They may only need to be claimed, which is much faster
		// than writing this queue's window.
		return true, nil
	}

	if err := stages.CatchPanic(func() error { return q.runPipeline(ctx, cur) }); err != nil {
		return false, err
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	q.retries = retryCounts{}
	return q.task.Yield(), nil
}

// checkLakeAhead runs the check in a way that abandon can cancel, because the bucket may hang.
func (q *queueRunner) checkLakeAhead(ctx context.Context, cur *cursor) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	q.mu.Lock()
	q.cancelCheck = cancel
	if q.ownership == abandoning {
		cancel(errGivenUp)
	}
	q.mu.Unlock()
	if err := q.out.checkLakeAhead(ctx, cur.committed()); err != nil {
		return err
	}
	return q.out.checkContinuity(ctx, cur.ledger.Pointer())
}

// prepare returns a valid cursor. If the runner has none, prepare validates the queue, claims the
// sink lease and recovers the position, and then sets recovered to true.
func (q *queueRunner) prepare(ctx context.Context) (cur *cursor, recovered bool, err error) {
	q.mu.Lock()
	previous := q.cursor
	if previous.valid() && (q.lease.Check() != nil || previous.outdated()) {
		q.invalidateLocked()
	}
	q.mu.Unlock()
	if previous.valid() {
		return previous, false, nil
	}

	info, ok := q.catalog.Find(q.name)
	if !ok || !q.out.settings().active {
		// The commit pointer stays, so window numbers continue if the queue is created or enabled again.
		closed, err := q.closeTable(ctx)
		if closed && q.lease.Held() {
			q.releaseLease(ctx)
		}
		if ok {
			return nil, false, cmp.Or(err, errQueueDisabled)
		}
		return nil, false, cmp.Or(err, errQueueMissing)
	}

	if err := q.out.checkName(); err != nil {
		return nil, false, err
	}
	if err := q.out.checkEncryptionKey(info); err != nil {
		return nil, false, err
	}

	if err := q.claim(ctx); err != nil {
		return nil, false, err
	}
	cur, err = q.recoverCursor(ctx, info, previous)
	return cur, true, err
}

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
	result, err := q.leases.acquire(ctx, q.lease, !q.claimedBefore)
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

// recoverCursor reads the commit pointer and the intent of a queue whose lease is held.
func (q *queueRunner) recoverCursor(ctx context.Context, info sinkapi.QueueInfo, previous *cursor) (*cursor, error) {
	q.status.Enter(status.Restoring)
	var ledger *commit.Ledger
	if previous != nil && previous.queue.ID == info.ID {
		ledger = previous.ledger // the ledger may have a commit whose outcome is still unknown
	} else {
		ledger = commit.NewLedger(q.lease, info, ledgerListener{q: q})
	}

	position, err := ledger.Recover(ctx, func() (record.Micros, error) { return q.catalog.Start(q.name) })
	if err == nil && position.Paused {
		if err = q.out.checkEmptied(ctx, position); err == nil {
			err = ledger.Unpause(ctx, q.out.spec.Location())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("recover queue %q: %w", q.name, err)
	}

	cur, err := newCursor(q.out, info, ledger, position)
	if err != nil {
		return nil, &commit.Error{Kind: commit.Fatal, Err: err}
	}

	q.status.Restored(position)
	q.out.warnIfShapeChanges(ctx, cur.settings.format)
	if previous == nil {
		q.status.WarnAboutName(inferredType(q.name), q.names.findSimilar(q.name))
	}

	cur.feed = q.discovery.Watch(info.ID, cur, q.wake)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cursor = cur
	q.out.partitions.Store(int64(info.Partitions))
	return cur, nil
}

// runPipeline runs the pipeline once. It stores the pipeline in q.pipeline, so that the event
// handlers below can stop it.
func (q *queueRunner) runPipeline(ctx context.Context, cur *cursor) error {
	ctx, cancel := context.WithCancelCause(ctx)
	p := &pipeline{queueOutput: q.out, cursor: cur, cancel: cancel}
	p.readingDone, p.stopReading = newLatch()

	q.mu.Lock()
	q.pipeline = p
	cur.cutter.SetPaused(false)
	if q.lifecycle.isStopping() || q.ownership.inHandoff() || !cur.valid() {
		p.stopReading()
	}
	if q.ownership == abandoning {
		cancel(errGivenUp)
	}
	q.mu.Unlock()

	// The fence keeps a node without the sink lease from committing, but not from uploading. The
	// watchdog cancels the uploads when the lease expires.
	var watchdog sync.WaitGroup
	watchdog.Go(func() {
		q.lifecycle.abortOnPanic("lease of "+q.name, func() { cancel(waitForExpiry(ctx, q.lease, q.now)) })
	})
	defer func() {
		cancel(nil)
		watchdog.Wait()
		q.mu.Lock()
		defer q.mu.Unlock()
		q.status.PipelineEnded()
		q.pipeline = nil
	}()

	if err := p.run(ctx); err != nil {
		return err
	}
	select {
	case <-p.readingDone: // some of the backlog may be left
	default: // the queue has caught up, even if its next window is already due
		q.mu.Lock()
		q.markEstablishedLocked(cur)
		q.mu.Unlock()
	}
	return nil
}

// markEstablishedLocked is called when the queue has caught up with the log.
func (q *queueRunner) markEstablishedLocked(cur *cursor) {
	if q.ownership.isOwner() && cur.committed().K > 0 {
		q.out.established.Store(true)
	}
}

// markIdle gives up the worker, and lets discovery watch the queue again. If there is new work, it
// does nothing and returns false.
func (q *queueRunner) markIdle(cur *cursor) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if (q.task.Notified() || !cur.valid()) && !q.lifecycle.isStopping() {
		return false
	}
	q.markEstablishedLocked(cur)
	cur.feed.Done()
	q.task.Idle()
	q.reportDrainedLocked()
	return true
}

func (q *queueRunner) yieldWorker() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.task.Yield()
}

// tryFinishHandoff releases the lease if a handoff has nothing left to finish.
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

// invalidateLocked makes the next attempt recover the cursor again.
func (q *queueRunner) invalidateLocked() {
	q.cursor.invalidate()
	q.task.Notify()
}

// stopReadingLocked prepares for a shutdown or a handoff. This node closes and finishes the open
// window if it has at least 1 MiB, or if the lake lag is at least 10 s. Any other window is left to
// the next owner.
func (q *queueRunner) stopReadingLocked() {
	if cur := q.cursor; cur.valid() && (q.pipeline != nil || cur.HasPending()) {
		progress := cur.progress()
		lag, _ := q.status.Lag(progress)
		aged := lag >= 10*time.Second
		closing := progress.Buffered >= 1<<20 || (progress.Buffered > 0 && aged)
		q.status.ReadsStopping(progress.Buffered, aged, closing, q.ownership.inHandoff())
		if closing {
			cur.cutter.Force(stages.Drain)
		}
	}
	if q.pipeline != nil {
		q.pipeline.stopReading()
	}
}

func (q *queueRunner) reportDrainedLocked() {
	if q.ownership == draining && q.status.State() != status.Drained {
		q.status.Drained()
	}
}

// The methods below are called by other goroutines.

// wake tells the runner that there is work. It does not interrupt a retry delay.
func (q *queueRunner) wake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.task.Wake()
}

// onCommitted advances the cursor after a commit. It also resets the retry counts, because the
// reset at the end of the pipeline may never happen for a busy queue.
func (q *queueRunner) onCommitted(c commit.CommittedWindow) {
	q.mu.Lock()
	q.cursor.advance(commit.Position{K: c.Pointer.K, At: c.Pointer.End})
	q.retries = retryCounts{}
	if q.pipeline != nil && q.task.ShouldYield() {
		q.pipeline.stopReading() // the rest of the backlog waits for this queue's next turn
		q.cursor.cutter.SetPaused(true)
	}
	q.mu.Unlock()
	q.status.WindowCommitted(c)
	q.table.Wake()
}

func (q *queueRunner) onClaimGranted() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.transitionLocked(claimGranted)
	q.task.Start()
}

// onHolderChanged updates the status of a queue that is waiting for its turn to claim. holder is
// the node that holds the lease, or "" if no node does. If the runner is not waiting for its turn,
// onHolderChanged does nothing and returns false.
func (q *queueRunner) onHolderChanged(holder string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.task.Parked() || q.ownership.isOwner() {
		return false
	}
	if holder != "" {
		q.status.HeldBy(holder)
	} else if q.status.State() != status.Released { // shown until some node claims the queue
		q.status.Enter(status.Claiming)
	}
	return true
}

func (q *queueRunner) onHandoffRequested() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.transitionLocked(handoffRequested)
	if q.ownership.inHandoff() {
		q.stopReadingLocked()
		q.task.Notify()
		q.task.Start()
	}
}

// abandon completes a handoff without finishing the open window, for example because the bucket is
// down.
func (q *queueRunner) abandon(cause error) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.transitionLocked(handoffForced)
	if q.ownership != abandoning {
		return
	}

	if q.pipeline != nil {
		q.pipeline.cancel(cause)
	}
	if q.cancelCheck != nil {
		q.cancelCheck(cause)
	}
	q.task.Notify()
	q.task.Start()
}

// onBucketRecovered ends the delays that an outage of the bucket has caused.
func (q *queueRunner) onBucketRecovered() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.out.stalls.Store(0)
	q.out.setSlow(false)
	if q.awaitsBucket {
		q.task.Start()
	}
}

func (q *queueRunner) onLeaseLost(cause error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pipeline != nil {
		q.pipeline.cancel(cause)
		return
	}
	q.invalidateLocked() // the next attempt finds the lease lost and reports it
	q.task.Start()
}

// onResumed ends the retry delay of a queue that an operator has resumed.
func (q *queueRunner) onResumed() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ownership.isOwner() {
		q.invalidateLocked()
		q.task.Start()
	}
}

// onQueueInfo updates the partition count. If the queue was created or deleted, or its options have
// changed, the runner starts over.
func (q *queueRunner) onQueueInfo(info sinkapi.QueueInfo, exists bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if exists {
		q.out.partitions.Store(int64(info.Partitions))
	}
	if !q.cursor.valid() {
		if exists && q.status.State() == status.Missing {
			q.task.Start()
		}
		return
	}

	if cur := q.cursor; exists && info.ID == cur.queue.ID && !cur.outdated() {
		rules := q.out.rules(cur.format, cur.settings.maxWindow, info.Partitions)
		cur.cutter.SetMaxAppends(rules.MaxAppends) // partitions take memory too
		return
	}

	q.invalidateLocked()
	if q.pipeline != nil {
		q.pipeline.stopReading()
	}
	q.task.Start()
}

// onFlushRequested makes the queue close a window once the window has all records up to the given
// timestamp. A queue without a cursor can ignore the request, because the sink polls for requests
// and repeats this call.
func (q *queueRunner) onFlushRequested(through record.Micros) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.cursor.valid() {
		q.cursor.cutter.FlushThrough(through)
	}
}

func (q *queueRunner) onShutdown() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.task.StopTimer()
	if !q.ownership.inHandoff() { // a handoff has already stopped reading
		q.stopReadingLocked()
	}
	q.transitionLocked(shutdownBegun)
	q.task.Start() // does nothing unless there is a window to finish
	if !q.task.Active() {
		q.reportDrainedLocked()
	}
}

// tryRemove retires the runner of a deleted or disabled queue, unless it still runs or holds the lease.
func (q *queueRunner) tryRemove() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.task.Active() || q.cursor.valid() || q.lease.Held() || !q.table.TryRemove() {
		return false
	}
	q.task.Remove()
	q.placer.withdrawClaim(q.name)
	return true
}

// undrained reports whether this node owns the queue and has not drained it. If so, openWindow is
// the number of the window that has an open intent, or 0 if there is none.
func (q *queueRunner) undrained() (undrained bool, openWindow uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	undrained = q.ownership.isOwner() && q.status.State() != status.Drained
	if undrained && q.cursor.hasOpenIntent() {
		position := q.cursor.committed()
		openWindow = position.K + 1
	}
	return undrained, openWindow
}

// Progress implements status.Source.
func (q *queueRunner) Progress() status.Progress {
	// Check the lease instead of q.ownership. A node that is cut off from the cluster is never told
	// that its lease has expired, so q.ownership can be out of date.
	leaseValid := q.lease.Check() == nil
	q.mu.Lock()
	defer q.mu.Unlock()
	progress := q.cursor.progress()
	progress.LeaseValid = leaseValid
	progress.Partitions = int(q.out.partitions.Load())
	return progress
}

// Table implements status.Source.
func (q *queueRunner) Table() *status.TableProgress { return q.table.Progress() }

// UnreportedLosses implements status.Source.
func (q *queueRunner) UnreportedLosses() int64 { return q.catalog.UnreportedLosses(q.name).Records }

// ledgerListener implements commit.Listener.
type ledgerListener struct{ q *queueRunner }

func (l ledgerListener) PreconditionLost(string)            { l.q.status.PreconditionLost() }
func (l ledgerListener) Retrying(_, step string, err error) { l.q.status.Retrying(step, err) }
func (l ledgerListener) EntryIgnored(_, key string)         { l.q.status.EntryIgnored(key) }
func (l ledgerListener) Committed(c commit.CommittedWindow) { l.q.onCommitted(c) }
