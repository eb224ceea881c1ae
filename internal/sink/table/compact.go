package table

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"queen/commit"
	"queen/encode/parquet"
	"queen/internal/base/retry"
	"queen/stages"
)

// This file schedules the compaction of a table (internal/iceberg/compact.go). Nothing depends on a
// compaction, so it gives way to all other work. It takes memory only if the memory is free, and is
// cancelled when anyone waits for memory. It runs on the table's worker, and takes no permit of an
// encoder.

const (
	// compactionTimeout limits a compaction, and so how long new windows wait to join the table.
	compactionTimeout = time.Minute
	// maxMergeTime ends a compacted file early. Otherwise a slow bucket would make every attempt
	// exceed compactionTimeout, and no day would ever be compacted.
	maxMergeTime = compactionTimeout / 3
	// compactionCheckInterval is how often a running compaction checks whether it must give way.
	compactionCheckInterval = 20 * time.Millisecond
	// A failed compaction is retried after a delay that doubles between these two values. The
	// longest delay is long, because each attempt may leave a compacted file in the bucket.
	firstCompactionRetry = 10 * time.Second
	lastCompactionRetry  = 6 * time.Hour
	// maxCompactionWait is the longest delay after an attempt that could not start. All tables
	// finish their day at midnight, and each attempt costs four requests. With this delay, 1,000
	// waiting tables send 7 requests a second.
	maxCompactionWait = 10 * time.Minute
)

var (
	errOtherCompaction = errors.New("another table is being compacted")
	errNoFreeMemory    = errors.New("too little of the memory budget is free: if this lasts, raise QUEEN_S3_MEMORY_MB")
	errMemoryWanted    = errors.New("cancelled because other work needed the memory: " +
		"if this repeats, raise QUEEN_S3_MEMORY_MB")
	errCompactionSlow = fmt.Errorf("cancelled after %v: check the bucket and the load of this node", compactionTimeout)
	errNotOwner       = errors.New("this node is giving up the queue")
)

// compactionState is the outcome of a table's last compaction. Only the table's worker changes it,
// under the runner's lock.
type compactionState struct {
	next     time.Time // when to continue; zero if nothing is left to do
	failures int       // in a row
	waits    int       // attempts in a row that could not start
	err      error
}

// compact runs at most one compaction, unless the next one is not due yet. It reports whether the
// compaction has started. The table must have caught up.
func (t *Runner) compact(ctx context.Context) (started bool) {
	format, isParquet := t.set.env.Format.(parquet.Format)
	state := t.compaction
	if !t.set.env.Config.IcebergCompact || !isParquet || t.givingUp() || t.set.env.Now().Before(state.next) {
		return false
	}

	publisher := t.set.publisher(t.queue.Leased, t.queue.Name)
	publisher.WithMemory = func(ctx context.Context, bytes int64, fn func(context.Context) error) error {
		return t.withFreeMemory(ctx, bytes, func(ctx context.Context) error {
			started = true
			return fn(ctx)
		})
	}

	var more bool
	err := stages.CatchPanic(func() (err error) {
		more, err = publisher.Compact(ctx, merger{set: t.set, queue: t.queue, format: format})
		return err
	})

	switch {
	case t.givingUp() || (err == nil && !more):
		state = compactionState{}
	case err == nil:
		state = compactionState{next: t.set.env.Now().Add(publishInterval)}
	case !started:
		backoff := commit.Backoff{First: publishInterval, Max: maxCompactionWait, Random: t.set.random}
		state.next = t.set.env.Now().Add(backoff.Delay(state.waits))
		state.waits++
	default:
		backoff := commit.Backoff{First: firstCompactionRetry, Max: lastCompactionRetry, Random: t.set.random}
		state.next = t.set.env.Now().Add(backoff.Delay(state.failures))
		state.failures++
	}
	if err != nil && !errors.Is(err, errOtherCompaction) && !t.givingUp() {
		state.err = err
		t.queue.Status.CompactionFailed(err)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.compaction = state
	return started
}

// givingUp reports whether the sink is stopping, or this node no longer owns the queue.
func (t *Runner) givingUp() bool { return t.set.isStopping() || !t.queue.Lease.Held() }

// untilCompaction shortens an idle table's sleep, if a compaction is due before the sleep would
// end.
func (t *Runner) untilCompaction(sleep time.Duration) time.Duration {
	if t.compaction.next.IsZero() || t.givingUp() {
		return sleep
	}
	return min(sleep, max(publishInterval, t.compaction.next.Sub(t.set.env.Now())))
}

// withFreeMemory calls fn with bytes of the memory budget, if they are free and no other table of
// this node is being compacted. It cancels fn when fn has to give way.
func (t *Runner) withFreeMemory(ctx context.Context, bytes int64, fn func(context.Context) error) error {
	if !t.set.env.Compacting.TryLock() {
		return errOtherCompaction
	}
	defer t.set.env.Compacting.Unlock()

	// With an account of its own, the compaction sees the windows of its own sink as other waiters.
	account := t.set.env.Budget.NewAccount()
	if !account.TryAcquire(bytes) {
		return errNoFreeMemory
	}
	defer account.Release(bytes)

	ctx, stop := context.WithTimeoutCause(ctx, compactionTimeout, errCompactionSlow)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)

	watcher.Go(func() {
		for range retry.Ticks(ctx, compactionCheckInterval) {
			switch {
			case t.givingUp():
				cancel(errNotOwner)
			case account.OthersWaiting():
				cancel(errMemoryWanted)
			}
		}
	})

	return fn(ctx)
}
