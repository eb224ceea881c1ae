package broker

import (
	"cmp"
	"sync"
	"sync/atomic"
)

const (
	// defaultDiskReserve is the default of Options.DiskReserve. It has room for the pushes in
	// flight, which are written twice, a new raft log file, and pebble's flushes and compactions.
	defaultDiskReserve = 512 << 20
	// lowSpaceMargin is the free space above the reserve at which the broker begins to release what
	// the raft log and the snapshot hold, so that pushes are not rejected because of them.
	lowSpaceMargin = 256 << 20
	diskCheckBytes = 1 << 20 // free space is checked each time this many bytes were applied
)

// diskSpace is the result of the last check of free space.
type diskSpace struct {
	mu   sync.Mutex  // one check at a time
	full atomic.Bool // less than the reserve is free
	low  atomic.Bool // less than the reserve plus lowSpaceMargin is free
}

// DiskReserve returns the free bytes below which pushes are rejected, for a value of
// Options.DiskReserve and a disk of total bytes.
func DiskReserve(option int64, total uint64) uint64 {
	return cmp.Or(uint64(option), min(defaultDiskReserve, total/2))
}

// checkDiskSpace checks whether the disk still has its reserve. A file system that does not report
// its free space (in memory) is never full.
func (b *Broker) checkDiskSpace() {
	b.space.mu.Lock()
	defer b.space.mu.Unlock()
	usage, err := b.disk.GetDiskUsage(b.opts.Dir)
	reserve := DiskReserve(b.opts.DiskReserve, usage.TotalBytes)
	b.space.low.Store(err == nil && usage.AvailBytes < reserve+lowSpaceMargin)
	full := err == nil && usage.AvailBytes < reserve
	if was := b.space.full.Swap(full); was == full {
		return
	}
	if full {
		b.opts.Log.Error().Str("dir", b.opts.Dir).Uint64("free", usage.AvailBytes).Uint64("wanted", reserve).
			Msg("disk is nearly full, rejecting pushes with 507; " +
				"free disk space, delete a queue, shorten retention or lower QUEEN_DISK_RESERVE_MB")
	} else {
		b.opts.Log.Info().Msg("disk space recovered, accepting pushes again")
	}
}
