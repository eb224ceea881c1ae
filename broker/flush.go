package broker

import (
	"context"
	"fmt"
	"time"

	"queen/broker/state"
	"queen/internal/base/retry"
)

const (
	flushInterval      = 5 * time.Second // keeps the replay after a restart short
	smallFlushBytes    = 16 << 20        // a flush of fewer bytes waits for maxFlushDelayTicks
	smallFlushTime     = time.Second     // even a few bytes are flushed if applying them took this long
	maxFlushDelayTicks = 6               // in units of flushInterval
	idleFlushTicks     = 60              // replaces maxFlushDelayTicks while nothing is pushed or deleted
	flushBytes         = 256 << 20       // this many bytes are flushed at once, to bound pebble's memory
	wakeFlushBytes     = 64 << 20        // the loop wakes each time this many bytes were applied
	compactInterval    = 2 * time.Second // between compactions for deleted entries
)

// stateMachine is the state that raft drives. As entries are applied, stateMachine wakes the flush
// loop and checks disk space. The disk check cannot be left to the loop, which may be busy for
// seconds.
type stateMachine struct {
	*state.State
	broker *Broker
}

// Apply applies one entry.
func (m stateMachine) Apply(index uint64, entry []byte) ([]any, error) {
	before := m.Unflushed()
	written := m.Written()

	start := m.broker.opts.Now()
	m.broker.watchdog.begin(index)
	results, err := m.State.Apply(index, entry)
	took := m.broker.opts.Now().Sub(start)
	m.broker.watchdog.end(took)
	m.broker.applyTime.Add(int64(took))

	after := m.Unflushed()
	wake := after/wakeFlushBytes != before/wakeFlushBytes
	if m.Written()/diskCheckBytes != written/diskCheckBytes {
		m.broker.space.Check()
		wake = wake || m.broker.space.Full() // to truncate the raft log as soon as possible
	}

	for _, result := range results {
		if r, ok := result.(state.GiveUpResult); ok {
			m.broker.gaveUp.Add(r.Records)
			m.broker.mustFlush.Store(true)
			wake = true
		}
	}

	if wake {
		select {
		case m.broker.wakeFlush <- struct{}{}:
		default:
		}
	}
	return results, err
}

// flushLoop makes the applied state durable outside of the raft log, every 5 s and after every
// 256 MiB. If little was applied, the loop waits up to 30 s, or five minutes on an idle broker.
// Otherwise a broker that only renews sink leases would flush the same keys again and again, and each
// flush costs pebble a table and compaction work. The loop also checks disk space, deletes obsolete files
// and takes snapshots.
func (b *Broker) flushLoop(ctx context.Context) {
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()

	var flushedPushes uint64
	for ticks := 0; ; {
		due := false
		ticked := false
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			ticks++
			urgent := b.state.ReclaimPending() || time.Duration(b.applyTime.Load()) >= smallFlushTime
			// Deleted entries free their space only after a flush.
			busy := b.state.Pushes() != flushedPushes || b.state.DeletesPending() || b.space.Low()
			due = flushDue(b.state.Unflushed(), ticks, urgent, busy)
			ticked = true
		case <-b.wakeFlush:
			due = b.state.Unflushed() >= flushBytes
		}

		// A start from an earlier state or snapshot could need the appends that were given up. Until an
		// operator has done so, the snapshot stays, because the log after it may have the last good copy.
		due = b.mustFlush.Swap(false) || due
		if b.gaveUp.Swap(0) > 0 {
			b.snapshots.mu.Lock()
			b.snapshots.forced = true
			b.snapshots.mu.Unlock()
		}

		done := b.watchDiskWork()
		b.space.Check()
		if b.failure.Load() == nil && due {
			ticks = 0
			flushedPushes = b.state.Pushes()
			b.applyTime.Store(0)
			if err := b.flush(); err != nil {
				b.fatal(fmt.Errorf("flush: %w", err))
			}
		} else if b.failure.Load() == nil && ticked {
			if err := b.node.Flush(); err != nil {
				b.fatal(fmt.Errorf("flush: %w", err))
			}
		}

		if b.failure.Load() == nil && ticked {
			if err := b.reclaim(); err != nil {
				b.fatal(fmt.Errorf("remove obsolete segment files: %w", err))
			}
		}

		b.trySnapshot(ticked)
		b.expireOffers()
		b.space.Check()
		if ticked {
			b.space.UpdateGrowth(b.opts.Now())
			b.space.RestoreBallast()
		}
		done()
	}
}

// compactLoop frees the disk space of deleted dead letters, KV entries, timers and transaction IDs.
// A compaction can take seconds, so it does not run in the flush loop.
func (b *Broker) compactLoop(ctx context.Context) {
	for range retry.Ticks(ctx, compactInterval) {
		if b.failure.Load() != nil {
			return
		}
		if _, err := b.state.CompactDeleted(ctx, b.space.Low()); err != nil && ctx.Err() == nil {
			b.fatal(err)
		}
	}
}

// flushDue reports whether to flush the state, given the ticks since the last flush. If urgent is
// set, any unflushed data is flushed. The caller sets urgent when files await deletion, or when a
// replay would take long.
func flushDue(unflushed int64, ticks int, urgent, busy bool) bool {
	late := ticks >= idleFlushTicks || (busy && ticks >= maxFlushDelayTicks)
	return unflushed >= smallFlushBytes || (unflushed > 0 && (late || urgent))
}

// reclaim deletes the files of records removed by retention or a queue deletion. Each call deletes
// the files that the previous call found unused, so readers that still use a file have one tick of
// the flush loop to finish. reclaim holds the snapshot lock, so that no file disappears while a
// snapshot is being taken.
func (b *Broker) reclaim() error {
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()

	if err := b.segments.Remove(b.pendingRemovals); err != nil {
		return err
	}
	if len(b.pendingRemovals) > 0 && b.space.Low() {
		// A removed file that was open for appending keeps its space until a sync closes it.
		if err := b.segments.Sync(); err != nil {
			return err
		}
	}

	removals, err := b.state.Reclaim()
	b.pendingRemovals = removals
	return err
}

// flush makes the state durable, along with the raft log's record of its last index, which is not
// synced with each entry.
func (b *Broker) flush() error {
	if err := b.state.Flush(); err != nil {
		return err
	}
	return b.node.Flush()
}
