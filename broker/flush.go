package broker

import (
	"context"
	"fmt"
	"time"

	"queen/broker/state"
)

const (
	flushEvery  = 5 * time.Second // keeps the replay after a restart short
	flushSmall  = 16 << 20        // with fewer applied bytes, a flush waits for flushRounds
	flushRounds = 6               // rounds of flushEvery
	flushBytes  = 256 << 20       // keeps pebble's memory small
	checkBytes  = 64 << 20        // the loop checks the disk each time this many bytes were applied
	// bytes that must stay free: pushes stop before the raft log, the segments and pebble run out
	// of space
	diskReserve = 512 << 20
)

// machine is the state that raft drives. It wakes the flush loop after every checkBytes of applied
// entries.
type machine struct {
	*state.State
	wake chan struct{}
}

// Apply applies one entry.
func (m machine) Apply(index uint64, entry []byte) ([]any, error) {
	before := m.Unflushed()
	results, err := m.State.Apply(index, entry)
	if after := m.Unflushed(); after/checkBytes != before/checkBytes {
		select {
		case m.wake <- struct{}{}:
		default:
		}
	}
	return results, err
}

// flushLoop makes the applied state durable outside of the raft log: every 5 s, and after every 256
// MiB. If little was applied, it waits up to 30 s: a broker that only refreshes leases writes the
// same rows again and again, and each flush costs pebble a table and a part of a compaction. The
// loop also watches the disk, deletes files and takes snapshots.
func (b *Broker) flushLoop(ctx context.Context) {
	tick := time.NewTicker(flushEvery)
	defer tick.Stop()
	for rounds := 0; ; {
		due := false
		ticked := false
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			rounds++
			due = flushDue(b.state.Unflushed(), rounds, b.state.Reclaiming())
			ticked = true
		case <-b.wake:
			due = b.state.Unflushed() >= flushBytes
		}
		b.watchDisk()
		if b.failure.Load() == nil && due {
			rounds = 0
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
				b.fatal(fmt.Errorf("remove files of records that are gone: %w", err))
			}
		}
		b.trySnapshot(ticked)
	}
}

// flushDue says whether to flush the state; rounds counts those since the last flush. If files wait
// for deletion, it does not wait for more entries.
func flushDue(unflushed int64, rounds int, reclaiming bool) bool {
	return unflushed >= flushSmall || unflushed > 0 && (rounds >= flushRounds || reclaiming)
}

// reclaim deletes files of records that retention or a delete removed. It does so one round after
// the last reference is gone, so that readers who found the files earlier can finish. It excludes
// snapshots, which would miss the files.
func (b *Broker) reclaim() error {
	b.snaps.mu.Lock()
	defer b.snaps.mu.Unlock()
	if err := b.segs.Remove(b.gone); err != nil {
		return err
	}
	gone, err := b.state.Reclaim()
	b.gone = gone
	return err
}

// flush makes the state durable, and the part of the raft log that is not synced with each entry.
func (b *Broker) flush() error {
	if err := b.state.Flush(); err != nil {
		return err
	}
	return b.node.Flush()
}

// watchDisk checks whether the disk still has its reserve. A file system that does not report its
// free space (in memory) is never full.
func (b *Broker) watchDisk() {
	usage, err := b.disk.GetDiskUsage(b.o.Dir)
	full := err == nil && usage.AvailBytes < diskReserve
	if was := b.full.Swap(full); was == full {
		return
	}
	if full {
		b.o.Log.Error().Str("dir", b.o.Dir).Uint64("free", usage.AvailBytes).Uint64("wanted", diskReserve).
			Msg("the disk of the data folder is nearly full: pushes are refused with 507 until so many bytes are " +
				"free; make room, or let retention take more")
	} else {
		b.o.Log.Info().Msg("the disk of the data folder has room again")
	}
}
