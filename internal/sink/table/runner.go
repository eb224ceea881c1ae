package table

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"queen/internal/sink/erase"
	"queen/internal/sink/reread"
	"queen/internal/sink/scheduler"
	"queen/internal/sink/status"
	"queen/stages"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

const (
	// publishInterval is the least time between two versions of a table that keeps up. Windows that
	// are committed faster share a version.
	publishInterval = time.Second
	// idleCheckInterval is how often an idle table's version hint is checked. The hint is the
	// object that names the latest version, and a delayed PUT can set it back to an older version.
	// The first check comes sooner, after sinkapi.RequestDeadline, when any delayed PUT has normally
	// arrived.
	idleCheckInterval = time.Hour
	// tableDrainTimeout limits publishing at shutdown. The next owner does the rest.
	tableDrainTimeout = 2 * time.Second
	// maxTableHold is how long publishing a version may hold memory while others wait for memory.
	maxTableHold = 10 * time.Second
	// tablePageSize is the number of keys in one page of a bucket listing. It is small because the
	// response is not counted in the memory budget.
	tablePageSize = 100
)

var errPublishStalled = errors.New("the bucket was slow while others waited for memory, so publishing " +
	"was cancelled: check the bucket, or raise QUEEN_S3_MEMORY_MB")

// Runner schedules the publishing of one queue, on the node that owns the queue. While the table is up
// to date, the runner has a timer and no goroutine. In a sink without tables, it only writes markers.
type Runner struct {
	set     *Set
	queue   Queue
	markers markerSchedule
	// The manifests that publishing and the markers have missed.
	tableMisses, markerMisses reread.Tracker
	// Each version repeats up to 1,000 snapshots, so a version for every window would be expensive. pace
	// therefore spaces the versions by QUEEN_S3_ICEBERG_INTERVAL_MS. A table that is catching up, retrying
	// or shutting down publishes at once, and those extra versions do not delay later ones. So a committed
	// window waits for at most one interval.
	pace *rate.Limiter
	// fillRequested ends the delay after a failed compaction. The next attempt resets it.
	fillRequested atomic.Bool

	// turn is held during a step of the table, and during a slice of an erasure. It guards eraser and tableMisses.
	turn   *semaphore.Weighted
	eraser *erase.Eraser // nil until it is needed

	mu       sync.Mutex
	task     *scheduler.Task // nil in a sink without tables; set once
	pending  time.Time       // since when there may be something to publish, or zero
	lastRun  time.Time
	failures int
	err      error // of the last step
	// established is set once the queue is established (see Owner.Established) and the table
	// has caught up with it.
	established bool
	compaction  compactionState
	// quietSince is the time since which this node has held the lease and had nothing to publish. It
	// is zero until the first step after a claim.
	quietSince time.Time
	// settled means that the hint was checked sinkapi.RequestDeadline after quietSince, so that no delayed
	// PUT can set it back any more.
	settled bool
}

// OnClaimed forgets what the runner knew before this node acquired the lease, because another node
// may have published meanwhile.
func (t *Runner) OnClaimed() {
	if t.task == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.quietSince = time.Time{}
	t.settled = false
}

// Settle reports whether the table has all windows and a hint that stays correct. If not, the
// runner is working towards that when Settle returns.
func (t *Runner) Settle() bool {
	t.mu.Lock()
	idle := t.pending.IsZero() && !t.task.Active()
	started := !t.quietSince.IsZero()
	settled := t.settled
	t.mu.Unlock()
	if idle && !started {
		t.Wake()
	}
	return idle && settled
}

// Wake tells the runner that the queue was claimed, has committed a window, or has days to drop.
func (t *Runner) Wake() {
	if t.task == nil {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.task.Notify()
	if !t.pending.IsZero() {
		return // the runner is running, or its timer is set
	}

	t.pending = t.set.env.Now()
	if !t.task.Active() {
		t.task.StopTimer()
		t.sleepLocked(t.untilNextVersion())
	}
}

// untilNextVersion returns how long new windows wait. They go along with a compaction that is due
// earlier, or a table with a year to compact would take hours instead of minutes.
func (t *Runner) untilNextVersion() time.Duration {
	now := t.set.env.Now()
	paced := time.Duration((1 - t.pace.TokensAt(now)) * float64(t.set.env.Config.IcebergInterval))
	return max(t.lastRun.Add(publishInterval).Sub(now), t.untilCompaction(paced))
}

// sleepLocked schedules the next step. A sink that is stopping has no timers.
func (t *Runner) sleepLocked(d time.Duration) {
	if t.set.isStopping() {
		d = scheduler.Forever
	}
	t.task.Sleep(max(0, d))
}

// Runnable implements scheduler.Job.
func (t *Runner) Runnable() bool { return !t.pending.IsZero() || !t.set.isStopping() }

// Established implements scheduler.Job. It returns false for an idle table, whose periodic check
// can wait.
func (t *Runner) Established() bool { return t.established && !t.pending.IsZero() }

// Run implements scheduler.Job.
func (t *Runner) Run(ctx context.Context) {
	for t.step(ctx) {
	}
}

// outcome is the result of one attempt to publish.
type outcome struct {
	responsible bool // this node held the lease before and after the attempt
	caughtUp    bool // the table has all committed windows
	wrote       bool // the attempt sent a PUT, so it counts against Runner.pace
	startedOver bool // the table is being rebuilt, or continues from a version that was unknown
	rereads     bool // a manifest was missing, and must be read again
}

// step publishes at most one version and schedules the next step. It returns false when it has
// given up the worker.
func (t *Runner) step(ctx context.Context) (again bool) {
	t.mu.Lock()
	t.task.Begin()
	started := t.set.env.Now()
	_, recoveriesBefore := t.set.env.Bucket.State()
	wasPending := !t.pending.IsZero()
	queueEstablished := t.queue.Owner.Established()
	t.mu.Unlock()

	o, compacted, err := t.publishAndCompact(ctx)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastRun = started
	t.established = queueEstablished && (t.established || o.caughtUp)
	t.err = err
	if err == nil {
		t.failures = 0
	}
	if o.wrote {
		// The timer may fire a rounding error early. The step must still use up its turn.
		t.pace.AllowN(started.Add(time.Millisecond), 1)
	}
	if !wasPending || o.caughtUp {
		t.pending = started
	}

	hadWork := wasPending || compacted || !o.caughtUp
	if !o.responsible {
		t.quietSince = time.Time{}
	} else if hadWork || t.quietSince.IsZero() {
		t.quietSince = t.set.env.Now()
	}
	t.settled = o.responsible && started.Sub(t.quietSince) >= sinkapi.RequestDeadline
	return t.scheduleLocked(o, recoveriesBefore)
}

func (t *Runner) publishAndCompact(ctx context.Context) (o outcome, compacted bool, err error) {
	if !t.takeTurn(ctx) {
		return o, false, context.Cause(ctx)
	}
	defer t.endTurn()
	o, err = t.publish(ctx)
	return o, o.caughtUp && t.compact(ctx), err
}

// publish publishes at most one version, if this node holds the lease. The caller has the turn.
func (t *Runner) publish(ctx context.Context) (o outcome, err error) {
	held := t.queue.Lease.Held()
	err = t.queue.Lease.Check()
	wasOwner := held || err == nil
	if err == nil {
		err = stages.CatchPanic(func() (err error) {
			// The lease is checked before each attempt at a request. Otherwise a former owner could
			// retry the PUT of an old hint for many minutes, and overwrite the hint after the new
			// owner has checked it.
			publisher := t.set.publisher(t.queue.Leased, t.queue.Name)
			publisher.Lake = rereadingLake{Lake: publisher.Lake, misses: &t.tableMisses, now: t.set.env.Now}
			publisher.DropBefore = t.set.env.Queues.Options(t.queue.Name).DropBefore(t.set.env.Log.SafeTime())
			publisher.Notice = func(message string) {
				o.startedOver = true
				t.set.env.Reporter.TableNotice(t.queue.Name, message)
			}
			publisher.Hook = func(point string) {
				o.wrote = true
				t.set.env.Upload.Hook(point)
			}
			o.caughtUp, err = publisher.Step(ctx)
			return t.settleWindow(ctx, err)
		})
	}

	o.responsible = wasOwner && (t.queue.Lease.Held() || t.queue.Lease.Check() == nil)
	o.rereads = errors.Is(err, reread.ErrPending)
	if !o.responsible || o.rereads {
		err = nil // the next owner, or the next step, finishes the version
	}
	if o.caughtUp {
		t.tableMisses.Reset()
	}
	if err != nil && ctx.Err() == nil {
		t.queue.Status.PublishFailed(err)
	}
	return o, err
}

// scheduleLocked schedules the next step, and returns true if that step runs at once on this worker.
func (t *Runner) scheduleLocked(o outcome, recoveriesBefore int) (again bool) {
	switch {
	case t.err != nil:
		t.sleepLocked(t.retryDelay(recoveriesBefore))
		t.failures++
	case o.rereads:
		t.sleepLocked(reread.Delay)
	case o.startedOver: // a bucket that loses files must not cause a busy loop
		t.sleepLocked(publishInterval)
	case o.responsible && !o.caughtUp:
		return !t.task.Yield()
	case t.task.Notified() && t.set.isStopping():
		return true
	case t.task.Notified():
		t.sleepLocked(t.untilNextVersion())
	default:
		t.pending = time.Time{}
		switch {
		case !o.responsible:
			t.task.Idle()
		case !t.settled:
			t.sleepLocked(t.untilCompaction(sinkapi.RequestDeadline - t.set.env.Now().Sub(t.quietSince)))
		default: // check at a random time, because thousands of queues may have been claimed at once
			t.sleepLocked(t.untilCompaction(time.Duration((1 - t.set.random()/2) * float64(idleCheckInterval))))
		}
	}
	return false
}

// retryDelay returns the delay after a failed step. recoveriesBefore is how often the bucket had
// come back when the step began.
func (t *Runner) retryDelay(recoveriesBefore int) time.Duration {
	s3Err, ok := errors.AsType[*s3client.Error](t.err)
	if !ok {
		return t.set.env.Backoff.Delay(t.failures)
	}
	t.set.env.Bucket.RequestProbe()
	if _, recoveries := t.set.env.Bucket.State(); recoveries != recoveriesBefore {
		return 0
	}
	return t.set.env.Bucket.RetryDelay(s3Err, t.failures)
}

// OnBucketRecovered ends the delay after a failed step.
func (t *Runner) OnBucketRecovered() {
	if t.task == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err != nil {
		t.task.Start()
	}
}

// drain stops the timer, and publishes what is pending.
func (t *Runner) drain() {
	if t.task == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.task.StopTimer()
	t.task.Start()
}

// TryRemove retires the runner, unless it has something to publish.
func (t *Runner) TryRemove() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.task != nil {
		if t.task.Active() || !t.pending.IsZero() {
			return false
		}
		t.task.Remove()
	}
	t.set.remove(t.queue.Name)
	return true
}

// Progress returns the state of the table. It reads the table's KV entry and the commit pointer
// from this node's copy of the KV store, because another node may have changed them.
func (t *Runner) Progress() *status.TableProgress {
	if t.task == nil {
		return nil
	}
	t.mu.Lock()
	progress := &status.TableProgress{PendingSince: t.pending, Err: t.err, CompactionErr: t.compaction.err}
	t.mu.Unlock()

	table := t.set.table(t.queue.Name)
	if entry, err := t.set.findTable(context.Background(), table.EntryKey()); err == nil &&
		entry.Location == table.Location() {
		progress.Published = entry.Published
		progress.Compaction = entry.Compaction
		progress.Fill = entry.FillProgress()
	}

	pointerKey := t.set.kvKeys(t.queue.Name).Committed()
	entries, err := t.set.env.Applied.Entries(context.Background(), []string{pointerKey})
	if err == nil && len(entries) > 0 {
		// The queue's owner reports an invalid pointer.
		progress.Pointer, _ = sinkapi.ParsePointerWithoutColumns(entries[0].Value)
	}
	return progress
}
