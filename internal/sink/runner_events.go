package sink

import (
	"time"

	"queen/commit"
	"queen/internal/sink/status"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Other goroutines call the methods in this file, and none of the methods waits for Run. An event
// changes the runner's state under mu, and then stops the pipeline or starts Run if needed.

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
	q.cursor.columns = c.Pointer.Columns
	q.cursor.hasCheckedDrops = false
	q.retries = retryCounts{}
	if q.pipeline != nil && q.task.ShouldYield() {
		q.pipeline.stopReading() // the rest of the backlog waits for this queue's next turn
		q.cursor.cutter.SetPaused(true)
	}
	q.mu.Unlock()
	q.out.watchWindow(c.Pointer)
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
