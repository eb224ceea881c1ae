package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"queen/internal/base/retry"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/upload/s3client"
)

// Mirroring does not depend on a compaction, so a compaction gives way to all other work. It takes memory only
// if the memory is free, and is cancelled when anyone waits for memory. It runs on the table's worker, and
// takes no slot of an encoder.

const (
	// compactionTimeout is how long a compaction may neither finish a request nor copy a record.
	compactionTimeout = time.Minute
	// compactionCheckInterval is how often a running compaction checks whether it must give way.
	compactionCheckInterval = 20 * time.Millisecond
)

var (
	errOtherCompaction = errors.New("another table is being compacted")
	errNoFreeMemory    = errors.New("too little of the memory budget is free: if this lasts, raise QUEEN_S3_MEMORY_MB")
	errMemoryWanted    = errors.New("cancelled because other work needed the memory: " +
		"if this repeats, raise QUEEN_S3_MEMORY_MB")
	errCompactionSlow = fmt.Errorf("cancelled after %v without progress: check the bucket and the load of this node",
		compactionTimeout)
	errNotWanted = errors.New("cancelled because it is no longer wanted on this node")
)

// permit is what one compaction, or one slice of an erasure, may use of its node.
type permit struct {
	runner  *Runner
	filling bool // the compaction is part of a fill
	// progress counts the finished requests and the copied records.
	progress atomic.Int64

	// With an account of its own, the compaction sees the windows of its own sink as other waiters.
	account     *stages.Account
	base, extra int64 // the bytes that it holds
}

// run is like reserve, but fails while another table of this node is being compacted.
func (p *permit) run(ctx context.Context, bytes int64, fn func(context.Context) error) error {
	env := &p.runner.set.env
	if !env.Compacting.TryLock() {
		return errOtherCompaction
	}
	defer env.Compacting.Unlock()
	return p.reserve(ctx, bytes, fn)
}

// reserve calls fn with bytes of the memory budget, if they are free. It cancels fn when fn has to give way.
func (p *permit) reserve(ctx context.Context, bytes int64, fn func(context.Context) error) error {
	p.account = p.runner.set.env.Budget.NewAccount()
	if !p.account.TryAcquire(bytes) {
		return errNoFreeMemory
	}
	p.base = bytes
	defer func() { p.account.Release(p.base + p.extra) }()

	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)
	watcher.Go(func() { cancel(p.watch(ctx)) })

	if err := fn(s3client.WithWatch(ctx, func() func() { return p.Progress })); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// extend makes the permit hold at least bytes more than run has reserved, for an unusually large source. It
// does not wait, so it cannot cause a deadlock.
func (p *permit) extend(bytes int64) error {
	switch needed := p.base + bytes; {
	case bytes <= p.extra:
		return nil
	case needed > p.runner.set.env.Budget.Limit():
		return problemf("it is so large that it takes %d MiB of memory: raise QUEEN_S3_MEMORY_MB to %d",
			needed>>20, 2*(needed>>20))
	case !p.account.TryAcquire(bytes - p.extra):
		return errNoFreeMemory
	}
	p.extra = bytes
	return nil
}

// Grow implements erase.Permit. An erasure cannot skip a file, so it takes the whole budget for one that needs more.
func (p *permit) Grow(bytes int64) error {
	return p.extend(min(bytes, p.runner.set.env.Budget.Limit()) - p.base)
}

// Progress notes a finished request or a copied record.
func (p *permit) Progress() { p.progress.Add(1) }

// watch returns why the compaction must end, or nil once ctx has ended.
func (p *permit) watch(ctx context.Context) error {
	now := p.runner.set.env.Now
	var progress int64
	progressAt, checkedAt := now(), now()
	for range retry.Ticks(ctx, compactionCheckInterval) {
		if latest := p.progress.Load(); latest != progress {
			progress = latest
			progressAt = now()
		}

		switch {
		case p.runner.givingUp():
			return errNotWanted
		case p.account.OthersWaiting():
			return errMemoryWanted
		case now().Sub(progressAt) >= compactionTimeout:
			return errCompactionSlow
		case p.filling && now().Sub(checkedAt) >= fillPollInterval:
			checkedAt = now()
			if fill := p.runner.localFill(ctx); fill != nil && fill.State == sinkstate.FillCancelled {
				return errNotWanted
			}
		}
	}
	return nil
}
