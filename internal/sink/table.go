package sink

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"queen/internal/iceberg"
	"queen/internal/sink/scheduler"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

// This file runs the stage after commit, which publishes a queue as an Iceberg table. The stage is
// not part of the pipeline, so a table that fails or is slow does not hold up the windows.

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

// tableShare returns how much of the memory budget the tables of one sink may hold.
func tableShare(memory int64) int64 { return max(memory/4, 16<<20) }

// tableWorkers returns how many tables of a sink are published at once. Each table needs about 8
// MiB and one connection. All tables together get a quarter of the memory and of the connections.
func tableWorkers(memory int64, maxConns int) int {
	workers := min(int(memory/4/(8<<20)), 32)
	if maxConns > 0 {
		workers = min(workers, maxConns/4)
	}
	return max(1, workers)
}

// tableRunner schedules the publishing of one queue, on the node that owns the queue. While the
// table is up to date, the runner has a timer and no goroutine. The methods that the sink calls
// accept a nil receiver, which stands for a sink without tables.
type tableRunner struct {
	out *queueOutput
	// pace spaces the versions by QUEEN_S3_ICEBERG_INTERVAL_MS, because each version repeats up to 1,000
	// snapshots. A step that has not caught up, a retry and a shutdown do not wait for it, and leave no
	// debt. So a committed window waits for at most one interval.
	pace *rate.Limiter

	mu       sync.Mutex
	task     *scheduler.Task
	pending  time.Time // since when there may be something to publish, or zero
	lastRun  time.Time
	failures int
	err      error // of the last step
	// established is set once the queue is established (see queueOutput.established) and the table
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

func newTableRunner(out *queueOutput, pool *scheduler.Pool, burst int) *tableRunner {
	t := &tableRunner{out: out, pace: rate.NewLimiter(rate.Every(out.cfg.IcebergInterval), burst)}
	t.task = pool.NewTask(out.name, t, &t.mu)
	return t
}

// onClaimed forgets what the runner knew before this node acquired the lease, because another node
// may have published meanwhile.
func (t *tableRunner) onClaimed() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.quietSince = time.Time{}
	t.settled = false
}

// settle reports whether the table has all windows and a hint that stays correct. If not, the
// runner is working towards that when settle returns.
func (t *tableRunner) settle() bool {
	t.mu.Lock()
	idle := t.pending.IsZero() && !t.task.Active()
	started := !t.quietSince.IsZero()
	settled := t.settled
	t.mu.Unlock()
	if idle && !started {
		t.wake()
	}
	return idle && settled
}

// wake tells the runner that the queue was claimed, has committed a window, or has days to drop.
func (t *tableRunner) wake() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.task.Notify()
	if !t.pending.IsZero() {
		return // the runner is running, or its timer is set
	}
	t.pending = t.out.now()
	if !t.task.Active() {
		t.task.StopTimer()
		t.sleepLocked(t.untilNextVersion())
	}
}

// untilNextVersion returns how long new windows wait. They go along with a compaction that is due
// earlier, or a table with a year to compact would take hours instead of minutes.
func (t *tableRunner) untilNextVersion() time.Duration {
	now := t.out.now()
	paced := time.Duration((1 - t.pace.TokensAt(now)) * float64(t.out.cfg.IcebergInterval))
	return max(t.lastRun.Add(publishInterval).Sub(now), t.untilCompaction(paced))
}

// sleepLocked schedules the next step. A sink that is stopping has no timers.
func (t *tableRunner) sleepLocked(d time.Duration) {
	if t.out.lifecycle.isStopping() {
		d = scheduler.Forever
	}
	t.task.Sleep(max(0, d))
}

// Runnable implements scheduler.Job.
func (t *tableRunner) Runnable() bool { return !t.pending.IsZero() || !t.out.lifecycle.isStopping() }

// Established implements scheduler.Job. It returns false for an idle table, whose periodic check
// can wait.
func (t *tableRunner) Established() bool { return t.established && !t.pending.IsZero() }

// Run implements scheduler.Job.
func (t *tableRunner) Run(ctx context.Context) {
	for t.step(ctx) {
	}
}

// step publishes at most one version and schedules the next step. It returns false when it has
// given up the worker.
func (t *tableRunner) step(ctx context.Context) (again bool) {
	out := t.out
	t.mu.Lock()
	t.task.Begin()
	started := out.now()
	_, recoveriesBefore := out.bucket.state()
	wasPending := !t.pending.IsZero()
	queueEstablished := out.established.Load()
	t.mu.Unlock()

	var caughtUp, startedOver, wrote bool
	held := out.lease.Held()
	err := out.lease.Check()
	responsible := held || err == nil
	if err == nil {
		err = stages.CatchPanic(func() (err error) {
			// The lease is checked before each attempt at a request. Otherwise a former owner could
			// retry the PUT of an old hint for many minutes, and overwrite the hint after the new
			// owner has checked it.
			publisher := out.publisher(out.leased, out.name)
			publisher.DropBefore = out.catalog.Options(out.name).DropBefore(out.log.SafeTime())
			publisher.Notice = func(message string) {
				startedOver = true
				out.reporter.TableNotice(out.name, message)
			}
			publisher.Hook = func(point string) {
				wrote = true
				out.crashPoint(point)
			}
			caughtUp, err = publisher.Step(ctx)
			return err
		})
	}
	responsible = responsible && (out.lease.Held() || out.lease.Check() == nil)
	if !responsible {
		err = nil // the next owner finishes the version
	}
	if err != nil && ctx.Err() == nil {
		out.status.PublishFailed(err)
	}
	compacted := caughtUp && t.compact(ctx)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastRun = started
	if wrote {
		// The timer may fire a rounding error early. The step must still use up its turn.
		t.pace.AllowN(started.Add(time.Millisecond), 1)
	}
	t.established = queueEstablished && (t.established || caughtUp)
	if t.err = err; err == nil {
		t.failures = 0
	}
	if !wasPending || caughtUp {
		t.pending = started
	}
	switch {
	case !responsible:
		t.quietSince = time.Time{}
	case wasPending || compacted || !caughtUp || t.quietSince.IsZero():
		t.quietSince = out.now()
	}
	t.settled = responsible && started.Sub(t.quietSince) >= sinkapi.RequestDeadline
	switch {
	case err != nil:
		t.sleepLocked(t.retryDelay(recoveriesBefore))
		t.failures++
	case startedOver: // a bucket that loses files must not cause a busy loop
		t.sleepLocked(publishInterval)
	case responsible && !caughtUp:
		return !t.task.Yield()
	case t.task.Notified() && out.lifecycle.isStopping():
		return true
	case t.task.Notified():
		t.sleepLocked(t.untilNextVersion())
	default:
		t.pending = time.Time{}
		switch {
		case !responsible:
			t.task.Idle()
		case !t.settled:
			t.sleepLocked(t.untilCompaction(sinkapi.RequestDeadline - out.now().Sub(t.quietSince)))
		default: // check at a random time, because thousands of queues may have been claimed at once
			t.sleepLocked(t.untilCompaction(time.Duration((1 - out.random()/2) * float64(idleCheckInterval))))
		}
	}
	return false
}

// retryDelay returns the delay after a failed step. recoveriesBefore is how often the bucket had
// come back when the step began.
func (t *tableRunner) retryDelay(recoveriesBefore int) time.Duration {
	s3Err, ok := errors.AsType[*s3client.Error](t.err)
	if !ok {
		return t.out.backoff.Delay(t.failures)
	}
	t.out.bucket.requestProbe()
	if _, recoveries := t.out.bucket.state(); recoveries != recoveriesBefore {
		return 0
	}
	return t.out.bucket.retryDelay(s3Err, t.failures)
}

// onBucketRecovered ends the delay after a failed step.
func (t *tableRunner) onBucketRecovered() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err != nil {
		t.task.Start()
	}
}

// drain stops the timer, and publishes what is pending.
func (t *tableRunner) drain() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.task.StopTimer()
	t.task.Start()
}

// tryRemove retires the runner, unless it has something to publish.
func (t *tableRunner) tryRemove() bool {
	if t == nil {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.task.Active() || !t.pending.IsZero() {
		return false
	}
	t.task.Remove()
	return true
}

// progress returns the state of the table. It reads the table's KV entry and the commit pointer
// from this node's copy of the KV store, because another node may have changed them.
func (t *tableRunner) progress() *status.TableProgress {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	progress := &status.TableProgress{PendingSince: t.pending, Err: t.err, CompactionErr: t.compaction.err}
	t.mu.Unlock()
	table := t.out.table(t.out.name)
	if entry, err := t.out.findTable(context.Background(), table.EntryKey()); err == nil &&
		entry.Location == table.Location() {
		progress.Published = entry.Published
		progress.Compaction = entry.Compaction
	}
	pointerKey := kvKeys(t.out.cfg, t.out.name).Committed()
	entries, err := t.out.applied.Entries(context.Background(), []string{pointerKey})
	if err == nil && len(entries) > 0 {
		// The queue's owner reports an invalid pointer.
		progress.Pointer, _ = sinkapi.ParsePointerWithoutColumns(entries[0].Value)
	}
	return progress
}

// drainTables publishes the windows that the drain of the queues has committed. It calls cancel if
// publishing takes too long.
func (s *Sink) drainTables(cancel context.CancelFunc) {
	defer time.AfterFunc(min(tableDrainTimeout, s.cfg.ShutdownGrace/20), cancel).Stop()
	for _, q := range s.queues.all() {
		q.table.drain()
	}
	s.tablePool.Close()
}

func (o *output) table(queue string) iceberg.Table {
	cfg := o.cfg
	return iceberg.Table{Bucket: cfg.Bucket, Prefix: cfg.Prefix, Tenant: cfg.Tenant, Queue: queue, Sink: cfg.Name}
}

// findTable returns a table's entry from this node's copy of the KV store, or sinkstate.ErrNoTable.
func (o *output) findTable(ctx context.Context, key string) (sinkstate.Table, error) {
	entries, err := o.applied.Entries(ctx, []string{key})
	switch {
	case err != nil:
		return sinkstate.Table{}, err
	case len(entries) == 0:
		return sinkstate.Table{}, sinkstate.ErrNoTable
	}
	return sinkstate.ParseTable(entries[0].Value)
}

func (o *output) publisher(client *s3client.Client, queue string) *iceberg.Publisher {
	return &iceberg.Publisher{
		Table:       o.table(queue),
		Lake:        tableLake{o.history(client, queue)},
		KV:          o.kv,
		PointerKey:  kvKeys(o.cfg, queue).Committed(),
		Now:         o.log.SafeTime,
		SnapshotAge: o.cfg.IcebergSnapshotAge,
		WithMemory:  o.withTableMemory,
		Hook:        o.crashPoint,
		Notice:      func(message string) { o.reporter.TableNotice(queue, message) },
	}
}

// withTableMemory reserves bytes of the memory budget and calls fn. Windows have priority over
// tables, so a slow fn is cancelled if anyone is waiting for memory. fn is slow if one request
// takes longer than stallTimeout (2 s), or the whole call takes longer than maxTableHold (10 s).
//
// On a saturated link, fn gives way only to other sinks. More memory would not speed up this sink's
// windows, and no version would be published until their backlog has ended.
func (o *output) withTableMemory(ctx context.Context, bytes int64, fn func(context.Context) error) error {
	if err := o.bucket.waitUntilResponsive(ctx); err != nil {
		return err
	}
	if share := tableShare(o.cfg.MemoryBytes); bytes > share {
		return fmt.Errorf("the table is so large that a version takes %d MiB, and tables get %d MiB: "+
			"raise QUEEN_S3_MEMORY_MB to %d", bytes>>20, share>>20, 4*(bytes>>20+1))
	}
	if err := o.tableMemory.Acquire(ctx, bytes); err != nil {
		return context.Cause(ctx)
	}
	defer o.tableMemory.Release(bytes)
	granted, err := o.account.Acquire(ctx, bytes)
	if err != nil {
		return err
	}
	defer o.account.Release(granted)

	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)
	stalled := time.NewTimer(stallTimeout)
	deadline := o.now().Add(maxTableHold)
	watcher.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-stalled.C:
			}
			if o.account.OthersWaiting() || (o.shared.budget.Waiting() && !o.client.Link().Saturated) {
				cancel(errPublishStalled)
			}
			stalled.Reset(stallTimeout / 8)
		}
	})
	return fn(s3client.WithWatch(ctx, func() func() {
		stalled.Reset(min(stallTimeout, deadline.Sub(o.now())))
		return func() {}
	}))
}

// tableLake implements iceberg.Lake.
type tableLake struct{ history upload.History }

func (l tableLake) Get(ctx context.Context, key string, limit int64) ([]byte, bool, error) {
	data, found, err := l.history.Client.Get(ctx, key, limit)
	if s3client.IsAccessDenied(err) {
		err = fmt.Errorf("%w; Iceberg tables need s3:GetObject, and s3:ListBucket to tell what is missing", err)
	}
	return data, found, err
}

func (l tableLake) Put(ctx context.Context, key, contentType string, data []byte) error {
	return l.history.Client.ForMetadata().Put(ctx, key, contentType, data)
}

func (l tableLake) ListKeys(ctx context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for object, err := range l.history.Client.ListPaged(ctx, prefix, "", tablePageSize) {
			if !yield(object.Key, err) {
				return
			}
		}
	}
}

func (l tableLake) NextWindow(ctx context.Context, k uint64) (uint64, error) {
	return l.history.NextAfter(ctx, k)
}

func (l tableLake) Window(ctx context.Context, k uint64) (*iceberg.Window, error) {
	m, err := l.history.OpenManifest(ctx, k)
	if m == nil {
		return nil, err
	}
	w := &iceberg.Window{
		Start:   m.Start,
		End:     m.End,
		Format:  m.Format,
		Records: m.Records,
		Columns: m.LakeColumns(),
		Stats:   m.ColumnStats(),
		Memory:  2*m.PageBytes + int64(len(m.Columns))<<10, // the strings, and the structs that hold them
	}
	if m.MinTS != nil {
		w.MinTS = *m.MinTS
		w.MaxTS = *m.MaxTS
	}
	w.Objects = func(yield func(iceberg.Object, error) bool) {
		for o, err := range m.All(ctx) {
			object := iceberg.Object{Key: o.Key, Bytes: o.Bytes, Records: o.Records}
			if r := o.Range; r != nil {
				object.PerPartition = true
				object.Partition = r.Partition
				object.FirstOffset = r.First
				object.LastOffset = r.Last
			}
			if !yield(object, err) {
				return
			}
		}
	}
	return w, nil
}
