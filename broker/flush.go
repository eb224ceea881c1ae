package broker

import (
	"context"
	"fmt"
	"time"

	"queen/broker/state"
)

const (
	flushInterval      = 5 * time.Second // keeps the replay after a restart short
	smallFlushBytes    = 16 << 20        // with fewer unflushed bytes, wait for maxFlushDelayTicks
	maxFlushDelayTicks = 6               // in units of flushInterval
	flushBytes         = 256 << 20       // keeps pebble's memory small
	diskCheckBytes     = 64 << 20        // the loop checks the disk each time this many bytes were applied
	// diskReserve is the number of bytes that must stay free, so that pushes stop before the raft
	// log, the segments and pebble run out of space.
	diskReserve = 512 << 20
)

// stateMachine is the state that raft drives. It wakes the flush loop after every diskCheckBytes of
// applied entries.
type stateMachine struct {
	*state.State
	wake chan struct{}
}

// Apply applies one entry.
func (m stateMachine) Apply(index uint64, entry []byte) ([]any, error) {
	before := m.Unflushed()
	results, err := m.State.Apply(index, entry)
	if after := m.Unflushed(); after/diskCheckBytes != before/diskCheckBytes {
		select {
		case m.wake <- struct{}{}:
		default:
		}
	}
	return results, err
}

// flushLoop makes the applied state durable outside of the raft log, every 5 s and after every 256
// MiB. If little was applied, it waits up to 30 s: a broker that only renews leases keeps rewriting
// the same keys, and each flush costs pebble a table and compaction work. The loop also checks disk
// space, deletes obsolete files and takes snapshots.
func (b *Broker) flushLoop(ctx context.Context) {
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	for ticks := 0; ; {
		due := false
		ticked := false
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			ticks++
			due = flushDue(b.state.Unflushed(), ticks, b.state.ReclaimPending())
			ticked = true
		case <-b.wakeFlush:
			due = b.state.Unflushed() >= flushBytes
		}
		b.checkDiskSpace()
		if b.failure.Load() == nil && due {
			ticks = 0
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
	}
}

// flushDue reports whether to flush the state, given the ticks since the last flush. Files that
// await deletion make any unflushed data due.
func flushDue(unflushed int64, ticks int, reclaiming bool) bool {
	return unflushed >= smallFlushBytes || unflushed > 0 && (ticks >= maxFlushDelayTicks || reclaiming)
}

// reclaim deletes the files of records removed by retention or a queue deletion. It waits one tick
// after the last reference is gone, so that readers that found the files earlier can finish. It
// holds the snapshot lock because a concurrent snapshot would miss the files.
func (b *Broker) reclaim() error {
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	if err := b.segments.Remove(b.pendingRemovals); err != nil {
		return err
	}
	removals, err := b.state.Reclaim()
	b.pendingRemovals = removals
	return err
}

// flush makes the state durable, and the part of the raft log that is not synced with each entry.
func (b *Broker) flush() error {
	if err := b.state.Flush(); err != nil {
		return err
	}
	return b.node.Flush()
}

// checkDiskSpace checks whether the disk still has its reserve. A file system that does not report
// its free space (in memory) is never full.
func (b *Broker) checkDiskSpace() {
	usage, err := b.disk.GetDiskUsage(b.opts.Dir)
	full := err == nil && usage.AvailBytes < diskReserve
	if was := b.diskFull.Swap(full); was == full {
		return
	}
	if full {
		b.opts.Log.Error().Str("dir", b.opts.Dir).Uint64("free", usage.AvailBytes).Uint64("wanted", diskReserve).
			Msg("disk is nearly full, rejecting pushes with 507; free disk space or shorten retention")
	} else {
		b.opts.Log.Info().Msg("disk space recovered, accepting pushes again")
	}
}
