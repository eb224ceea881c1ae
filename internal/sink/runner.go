package sink

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"queen/commit"
	"queen/internal/sink/scheduler"
	"queen/internal/sink/status"
	"queen/internal/sink/table"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/upload/s3client"
)

// queueRunner mirrors one queue. A worker of the scheduler calls Run, which repeats four steps:
//
//  1. prepare: claim the sink lease, and recover the committed position as a cursor.
//  2. isDue: add the queue's new appends to the open window, and see whether that window is due.
//  3. checkLake: make sure that the lake has no window that the broker does not know.
//  4. runPipeline: write and commit every window that is due.
//
// Steps 1 and 3 usually have nothing to do, because their results stay valid until an error or a
// new claim. After an error in any step, the runner sleeps, and then starts again at step 1.
//
// If no window is due, Run returns: an idle queue has no goroutine. Instead, source.Discovery polls
// the log for all idle queues. Discovery adds new appends to the queue's open window, and wakes the
// runner when that window is due.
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
	placer    *placer
	leases    *leaseKeeper
	discovery *source.Discovery
	names     *caseIndex
	takeover  *takeoverCheck
	table     *table.Runner

	// Used only by Run.
	claimedBefore bool // an earlier attempt to acquire the lease got a response
	recoveries    int  // how often the bucket had recovered from an outage when the attempt began
	lostBucket    bool // a request to the bucket has failed since checkLake last passed

	// lakeChecked means that checkLake has passed. Only Run changes it: a claim or an error that is
	// not transient resets it.
	lakeChecked atomic.Bool

	mu        sync.Mutex
	task      *scheduler.Task // starts Run on a worker
	ownership ownership
	cursor    *cursor   // from the last recovery; nil before the first
	pipeline  *pipeline // nil unless it is running
	retries   retryCounts
	// columnOptions are those that followColumns has seen last.
	columnOptions typed.Options
	// cancelCheck cancels the latest check of the lake. It is nil before the first check.
	cancelCheck context.CancelCauseFunc
	// awaitsBucket means that the runner sleeps after an error of the bucket.
	awaitsBucket bool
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

		var done bool
		err := stages.CatchPanic(func() (err error) { // a panic stops only this queue
			done, err = q.attempt(ctx)
			return err
		})
		if err != nil {
			done = q.delayRetry(ctx, err)
		}
		if done {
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

// attempt takes the four steps once. If done is true, the queue has given up its worker, and Run
// must return.
func (q *queueRunner) attempt(ctx context.Context) (done bool, err error) {
	cur, recovered, err := q.prepare(ctx)
	if err != nil {
		return false, err
	}

	leaving := q.isLeaving()
	due, err := isDue(ctx, cur, leaving)
	if err != nil {
		return false, err
	}
	if leaving && !due {
		return q.markIdle(cur), nil // nothing is left to write, so do not wait for the bucket
	}

	// Check even if no window is due, so that an idle queue reports a lake that is ahead, and
	// publishes its table.
	checking := ctx
	if due {
		checking = s3client.WithOutcomes(ctx, q.status.RequestEnded) // the window waits for the check
	}
	if err := q.checkLake(checking, cur); err != nil {
		return false, err
	}
	if !due {
		return q.markIdle(cur), nil
	}

	// After a recovery, let the waiting queues go first. They may only need to be claimed, which is
	// much faster than writing this queue's window.
	if recovered && q.yieldWorker() {
		return true, nil
	}
	if err := q.runPipeline(ctx, cur); err != nil {
		return false, err
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	q.retries = retryCounts{}
	return q.task.Yield(), nil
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

	info, exists := q.catalog.Find(q.name)
	if !exists {
		return nil, false, cmp.Or(q.stopMirroring(ctx), errQueueMissing)
	}
	if !q.out.settings().active {
		return nil, false, cmp.Or(q.stopMirroring(ctx), errQueueDisabled)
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

// stopMirroring releases the lease of a deleted or disabled queue, once the queue's table is closed.
// The commit pointer stays, so window numbers continue if the queue is created or enabled again.
func (q *queueRunner) stopMirroring(ctx context.Context) error {
	closed, err := q.closeTable(ctx)
	if closed && q.lease.Held() {
		q.releaseLease(ctx)
	}
	return err
}

// recoverCursor reads the commit pointer and the intent of a queue whose lease is held, and
// replaces the previous cursor, which may be nil.
func (q *queueRunner) recoverCursor(ctx context.Context, info sinkapi.QueueInfo, previous *cursor) (*cursor, error) {
	q.status.Enter(status.Restoring)
	var ledger *commit.Ledger
	if previous != nil && previous.queue.ID == info.ID {
		ledger = previous.ledger // the ledger may have a commit whose outcome is still unknown
	} else {
		ledger = commit.NewLedger(q.lease, info, ledgerListener{q: q})
	}

	position, err := ledger.Recover(ctx, func() (record.Micros, error) { return q.catalog.Start(q.name) })
	if err == nil && position.Paused { // `queen sink remirror` waits for an empty lake
		if err = q.out.checkEmptied(ctx, position); err == nil {
			err = q.out.forgetEmptied(ctx)
		}
		if err == nil {
			err = ledger.Unpause(ctx, q.out.spec.Location())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("recover queue %q: %w", q.name, err)
	}

	if position.K == 0 && position.Redo == nil { // no owner has begun a window
		q.out.unanswered.Clear()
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

	cur.columns = ledger.Pointer().Columns
	cur.feed = q.discovery.Watch(info.ID, cur, q.wake)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cursor = cur
	q.out.partitions.Store(int64(info.Partitions))
	return cur, nil
}

// isLeaving reports whether this node is giving up the queue, in a shutdown or a handoff.
func (q *queueRunner) isLeaving() bool { return q.lifecycle.isStopping() || q.state().inHandoff() }

// isDue adds new appends to the open window, and reports whether the pipeline must run. A queue that
// is leaving reads no more appends. It only finishes a window that has an intent or was forced to
// close.
func isDue(ctx context.Context, cur *cursor, leaving bool) (bool, error) {
	if leaving {
		return cur.cutter.EmitsOnDrain(), nil
	}
	return cur.feed.Fill(ctx)
}

// checkLake fails unless the queue may write to its lake. It checks once after each claim, and then
// opens the queue's table and hour markers. It checks again after a request has failed: while the
// bucket was unreachable, another cluster may have replaced this one, and used the open window's
// number. A sink without any window also checks again after a queue was created.
func (q *queueRunner) checkLake(ctx context.Context, cur *cursor) error {
	firstCheck := !q.lakeChecked.Load()
	if !firstCheck && !q.lostBucket && !q.takeover.isDue() {
		return nil
	}

	if err := q.compareWithLake(ctx, cur); err != nil {
		return err
	}
	if firstCheck {
		if err := q.openTable(ctx, q.name); err != nil {
			return err
		}
		if err := q.table.OpenMarkers(ctx); err != nil {
			return err
		}
		q.lakeChecked.Store(true)
		q.table.Wake() // an earlier owner may have left windows unpublished
	}
	q.lostBucket = false
	return nil
}

// compareWithLake checks that the lake ends at the cursor's position. The bucket may hang, so
// abandon can cancel the requests through q.cancelCheck.
func (q *queueRunner) compareWithLake(ctx context.Context, cur *cursor) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	q.mu.Lock()
	q.cancelCheck = cancel
	if q.ownership == abandoning {
		cancel(errGivenUp)
	}
	q.mu.Unlock()

	if err := q.takeover.run(ctx, q.name); err != nil {
		return err
	}
	if err := q.out.lakeGuard().CheckPosition(ctx, cur.committed()); err != nil {
		return err
	}
	if err := q.out.checkContinuity(ctx, cur.ledger.Pointer()); err != nil {
		return err
	}
	q.out.watchWindow(cur.ledger.Pointer())
	return q.out.checkLastWindow(ctx)
}

// runPipeline runs the pipeline once. It stores the pipeline in q.pipeline, so that the methods in
// runner_events.go can stop it.
func (q *queueRunner) runPipeline(ctx context.Context, cur *cursor) error {
	ctx, cancel := context.WithCancelCause(ctx)
	p := &pipeline{queueOutput: q.out, cursor: cur, cancel: cancel}
	p.readingDone, p.stopReading = newLatch()

	q.mu.Lock()
	q.pipeline = p
	cur.cutter.SetPaused(false) // onCommitted may have paused it, to end the previous run
	// Catch up on the events that arrived while there was no pipeline to stop.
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

// delayRetry reports a failed attempt, and delays the next one. It returns true if the queue has
// given up its worker, and false if Run must retry now.
func (q *queueRunner) delayRetry(ctx context.Context, err error) (done bool) {
	decision := q.handleError(ctx, err)
	if decision.startOver {
		q.lakeChecked.Store(false) // a bucket that denied access may have hidden objects from the check
	}
	q.lostBucket = q.lostBucket || decision.bucket

	decision = q.capHandoffDelay(decision)
	if decision.bucket {
		q.status.AttemptDelayed(decision.delay)
	}
	if q.sleep(decision) {
		return true
	}

	// The sink is stopping and a window is open: retry until the grace period expires.
	if q.backoff.Wait(ctx, decision.delay) != nil {
		q.sleep(suspend(scheduler.Forever))
		return true
	}
	return false
}

// markIdle reports that the queue has caught up, gives up the worker, and lets discovery watch the
// queue again. If there is new work, it keeps the worker and returns false.
func (q *queueRunner) markIdle(cur *cursor) bool {
	q.status.CaughtUp()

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

// yieldWorker gives the worker to a waiting queue. It returns false if no queue is waiting.
func (q *queueRunner) yieldWorker() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.task.Yield()
}

// markEstablishedLocked is called when the queue has caught up with the log. Established queues get
// workers and memory before new queues do.
func (q *queueRunner) markEstablishedLocked(cur *cursor) {
	if q.ownership.isOwner() && cur.committed().K > 0 {
		q.out.established.Store(true)
	}
}

// invalidateLocked makes the next attempt recover the cursor again.
func (q *queueRunner) invalidateLocked() {
	q.cursor.invalidate()
	q.task.Notify()
}

// reportDrainedLocked is called when the queue has no window to finish. During a shutdown, it marks
// the queue as drained.
func (q *queueRunner) reportDrainedLocked() {
	if q.ownership == draining && q.status.State() != status.Drained {
		q.status.Drained()
	}
}
