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
	if err := q.out.lakeGuard().CheckPosition(ctx, cur.committed()); err != nil {
		return err
	}
	return q.out.checkContinuity(ctx, cur.ledger.Pointer())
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

// markEstablishedLocked is called when the queue has caught up with the log.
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

func (q *queueRunner) reportDrainedLocked() {
	if q.ownership == draining && q.status.State() != status.Drained {
		q.status.Drained()
	}
}
