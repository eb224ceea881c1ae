package table

import (
	"context"
	"errors"
	"time"

	"queen/commit"
	"queen/encode/parquet"
	"queen/internal/iceberg"
	"queen/stages"
)

// This file schedules the compactions of a table (internal/iceberg/compact.go). Each step of the table
// publishes the waiting windows first, and then at most one compaction.

const (
	// maxMergeTime ends a compacted file early, because the table takes no windows during a compaction.
	maxMergeTime = 20 * time.Second
	// A failed compaction is retried after a delay that doubles between these two values. The
	// longest delay is long, because each attempt may leave compacted files in the bucket.
	firstCompactionRetry = 10 * time.Second
	lastCompactionRetry  = 6 * time.Hour
	// maxCompactionWait is the longest delay after an attempt that could not start. All tables
	// finish their day at midnight, and each attempt costs four requests. With this delay, 1,000
	// waiting tables send 7 requests a second.
	maxCompactionWait = 10 * time.Minute
	// An operator is waiting for a fill, so these replace the two longest delays.
	lastFillRetry = 5 * time.Minute
	maxFillWait   = 5 * time.Second
)

// compactionState is the outcome of a table's last compaction. Only the table's worker changes it,
// under the runner's lock.
type compactionState struct {
	next     time.Time // when to continue; zero if nothing is left to do
	failures int       // in a row
	waits    int       // attempts in a row that could not start
	refusals int       // attempts that have ended at a source that the store refuses
	err      error
}

// compact runs at most one compaction, unless the next one is not due yet. It reports whether the
// compaction has started. The table must have caught up.
func (t *Runner) compact(ctx context.Context) (started bool) {
	state := t.compaction
	if t.fillRequested.Swap(false) {
		state = compactionState{}
	}
	if t.set.env.Now().Before(state.next) {
		return false
	}

	format, isParquet := t.set.env.Format.(parquet.Format)
	p := &permit{runner: t, filling: t.localFill(ctx).Running() && t.set.refuseFill(t.queue.Name) == ""}
	options := iceberg.CompactOptions{
		Merger: merger{
			set: t.set, queue: t.queue, format: format, permit: p, skipsRefused: state.refusals >= refusalsBeforeSkip,
		},
		WithMemory: func(ctx context.Context, bytes int64, fn func(context.Context) error) error {
			return p.run(ctx, bytes, func(ctx context.Context) error {
				started = true
				return fn(ctx)
			})
		},
		SmallObjects: t.set.env.Config.IcebergCompact,
		Fill:         p.filling,
	}

	publisher := t.set.publisher(t.queue.Leased, t.queue.Name)
	publisher.Hook = func(point string) {
		if point == "after_iceberg_hint" { // the attempt has published some files, even if it then fails
			state.failures = 0
		}
		t.set.env.Upload.Hook(point)
	}

	var more bool
	var err error
	if (options.SmallObjects || options.Fill) && isParquet && !t.givingUp() {
		err = stages.CatchPanic(func() (err error) {
			more, err = publisher.Compact(ctx, options)
			return err
		})
	}

	needsWindow := errors.Is(err, iceberg.ErrNeedsWindow)
	if needsWindow {
		t.queue.Owner.RequestWindow()
	}

	if _, isRefused := errors.AsType[sourceRefusal](err); isRefused {
		state.refusals++
	}

	switch {
	case t.givingUp() || (err == nil && !more):
		state = compactionState{}
	case err == nil || errors.Is(err, errNotWanted):
		state = compactionState{next: t.set.env.Now(), refusals: state.refusals}
	case needsWindow || errors.Is(err, errOtherCompaction) || errors.Is(err, iceberg.ErrDelayed):
		state = t.delayCompaction(state, p.filling, false)
	default:
		state = t.delayCompaction(state, p.filling, started)
		state.err = err
		t.queue.Status.CompactionFailed(err)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.compaction = state
	return started
}

// delayCompaction returns the state after an attempt that has failed, or else could not start.
func (t *Runner) delayCompaction(state compactionState, filling, failed bool) compactionState {
	backoff := commit.Backoff{First: publishInterval, Max: maxCompactionWait, Random: t.set.random}
	attempts := &state.waits
	switch {
	case failed && filling:
		backoff.First, backoff.Max = firstCompactionRetry, lastFillRetry
	case failed:
		backoff.First, backoff.Max = firstCompactionRetry, lastCompactionRetry
	case filling:
		backoff.Max = maxFillWait
	}
	if failed {
		attempts = &state.failures
	}

	state.next = t.set.env.Now().Add(backoff.Delay(*attempts))
	*attempts++
	return state
}

// givingUp reports whether the sink is stopping, or this node no longer owns the queue.
func (t *Runner) givingUp() bool { return t.set.isStopping() || !t.queue.Lease.Held() }

// untilCompaction shortens an idle table's sleep, if a compaction is due before the sleep would
// end. Steps begin at least publishInterval apart.
func (t *Runner) untilCompaction(sleep time.Duration) time.Duration {
	requested := t.fillRequested.Load()
	if (t.compaction.next.IsZero() && !requested) || t.givingUp() {
		return sleep
	}

	now := t.set.env.Now()
	due := t.lastRun.Add(publishInterval).Sub(now)
	if !requested {
		due = max(due, t.compaction.next.Sub(now))
	}
	return min(sleep, due)
}
