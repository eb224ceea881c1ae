package state

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/state/consume"
)

// This file frees the disk space of deleted entries. A delete only writes a tombstone, and the
// value keeps its space until a compaction brings the two together. pebble compacts only as writes
// arrive. So a node that rejects writes because its disk is full might never get the space back.
// CompactDeleted starts the missing compactions. Nothing in this file affects the result of a
// command.

// minGarbageBytes is how much tombstones must free to be worth a compaction.
const minGarbageBytes = 4 << 20

// DeletesPending reports whether the deletes since the last flush may be worth a compaction.
// CompactDeleted sees their tombstones only after a flush.
func (s *State) DeletesPending() bool { return s.unflushedGarbage.Load() >= minGarbageBytes }

// CompactDeleted compacts the table whose tombstones free the most space, if that is worth the
// writes. It reports whether a table was compacted, and must not run concurrently with Close.
func (s *State) CompactDeleted(ctx context.Context, lowDisk bool) (bool, error) {
	levels, err := dbOf(s).SSTables()
	if err != nil {
		return false, fmt.Errorf("list tables: %w", err)
	}

	// pebble's estimates leave out what a tombstone frees in its own level. A low disk cannot wait
	// for a late compaction of level 0, so a tombstone there counts as freeing the whole level.
	var level0 uint64
	if lowDisk && !s.opts.SmallReserve {
		for i := range levels[0] {
			level0 += levels[0][i].Size
		}
	}

	var start []byte
	var most, garbage, size uint64
	for level, tables := range levels {
		for i := range tables {
			size += tables[i].Size
			if level == len(levels)-1 { // these tombstones have nothing below them to free
				continue
			}

			stats := &tables[i].TableStats
			frees := stats.PointDeletionsBytesEstimate + stats.RangeDeletionsBytesEstimate
			garbage += frees
			if level == 0 && stats.NumDeletions > 0 {
				frees += level0
			}
			if frees > most {
				most = frees
				start = tables[i].Smallest.UserKey
			}
		}
	}

	// Gradual deletes leave many tables that each free little. A large database always has some
	// such tables, so they count only if together they free a quarter of it.
	if most < minGarbageBytes && garbage < max(minGarbageBytes, size/4) {
		return false, nil
	}

	// A table may span all keys, and compacting that range would rewrite the whole database. One
	// key is enough to select the table, which then moves down as a whole.
	err = dbOf(s).Compact(ctx, start, append(bytes.Clone(start), 0), false)
	if err != nil && !errors.Is(err, errNoRoomToCompact) {
		return false, fmt.Errorf("compact deleted entries: %w", wrapCorruption(err))
	}
	return err == nil, nil
}

// noteValue remembers the size of a payload that was read, in case it is deleted next.
func (tx *transaction) noteValue(key, value []byte) {
	if len(value) == 0 || !slices.Contains(payloadTables(), key[0]) {
		return
	}
	if tx.valueSizes == nil {
		tx.valueSizes = make(map[string]uint32)
	}
	tx.valueSizes[string(key)] = uint32(min(len(value), math.MaxInt32))
}

// deleteEntry deletes an entry. For a payload, it tells pebble how many bytes the delete frees.
// Otherwise pebble assumes the average size nearby. A wrong size only affects when pebble compacts.
func (tx *transaction) deleteEntry(docs *pebble.Batch, key []byte) error {
	size := tx.valueSizes[string(key)]
	if size == 0 && consume.IsDeadRecordKey(key) {
		// A dead letter's record is deleted without being read, and may be megabytes long.
		size = minGarbageBytes
	}
	if size == 0 {
		return docs.Delete(key, nil)
	}

	tx.s.unflushedGarbage.Add(int64(len(key)) + int64(size))
	return docs.DeleteSized(key, size, nil)
}

const (
	// minCompactionRoom is the free space below which a compaction creates no further file.
	minCompactionRoom = 48 << 20
	compactionPause   = 5 * time.Second // the wait after a compaction has run out of room
	// compactionCategory is what pebble passes to Create for the files of a compaction.
	compactionCategory vfs.DiskWriteCategory = "pebble-compaction"
)

// errNoRoomToCompact aborts a compaction. It is not fatal: pebble removes the new files, keeps the
// old ones and tries again.
var errNoRoomToCompact = errors.New("not enough disk space for a compaction")

// compactionGuardFS keeps compactions from filling the disk. A compaction writes all its new files
// before it removes the old files. If a compaction took the last free byte, the next flush would
// end the process, and the same would happen after every restart.
type compactionGuardFS struct {
	vfs.FS
	dir     string
	closing <-chan struct{}
	aborted atomic.Bool // the last compaction ran out of room
}

// Create creates a file, unless it is for a compaction and the disk is almost full.
func (g *compactionGuardFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category != compactionCategory {
		return g.FS.Create(name, category)
	}

	// pebble retries an aborted compaction at once. Pausing here is safe, because pebble holds no
	// lock.
	if g.aborted.Swap(false) {
		select {
		case <-time.After(compactionPause):
		case <-g.closing:
		}
	}

	if usage, err := g.GetDiskUsage(g.dir); err == nil && usage.AvailBytes < minCompactionRoom {
		g.aborted.Store(true)
		return nil, errNoRoomToCompact
	}
	return g.FS.Create(name, category)
}

// Unwrap returns the underlying file system.
func (g *compactionGuardFS) Unwrap() vfs.FS { return g.FS }
