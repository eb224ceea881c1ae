package broker

import (
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"queen/broker/snapshot"
)

const (
	snapshotBytes = 512 << 20 // full files of the raft log that trigger a snapshot, in bytes
	// files that only the old snapshot keeps, in bytes; above this, a new snapshot releases them
	pinnedBytes   = 1 << 30
	snapshotPause = 12 // ticks (flushEvery) between a failed snapshot and the next attempt
)

// snapshots holds the newest snapshot and what decides when the next one is due.
type snapshots struct {
	mu     sync.Mutex         // one snapshot at a time
	newest *snapshot.Manifest // complete and durable; nil: none
	wanted bool               // the current snapshot is broken or missing
	pause  int                // ticks until the next attempt

	sending atomic.Int64 // streams of the newest snapshot to other nodes; without mu it may only fall
	// entry of a snapshot that was received: it replaces state and segments at the next start.
	// Until then no snapshot is taken and no file removed
	replaced uint64
}

// snapshotDue says whether to take a snapshot now. The log since the last snapshot is measured by
// the size of its files, so the decision survives a restart.
func (b *Broker) snapshotDue(tick bool) (bool, error) {
	b.snaps.mu.Lock()
	defer b.snaps.mu.Unlock()
	if b.snaps.sending.Load() > 0 || b.snaps.replaced > 0 {
		return false, nil
	}
	if b.snaps.pause > 0 {
		if tick {
			b.snaps.pause--
		}
		return false, nil
	}
	if b.snaps.wanted || b.node.LogBytes() >= b.o.SnapshotBytes {
		return true, nil
	}
	if b.snaps.newest == nil || !tick {
		return false, nil
	}
	pinned, err := b.snaps.newest.Pinned(b.disk, filepath.Join(b.o.Dir, stateDir), b.segs.Gone)
	return pinned >= pinnedBytes, err
}

// trySnapshot takes a snapshot if one is due. The node can go on without one: the log keeps
// growing, and trySnapshot tries again after a pause.
func (b *Broker) trySnapshot(tick bool) {
	due, err := b.snapshotDue(tick)
	if err == nil && due && b.failure.Load() == nil {
		err = b.snapshot()
	}
	if err != nil && b.failure.Load() == nil {
		b.snaps.mu.Lock()
		b.snaps.pause = snapshotPause
		b.snaps.mu.Unlock()
		b.o.Log.Error().Err(err).Dur("again_in", snapshotPause*flushEvery).Str("dir", b.o.Dir).
			Msg("no snapshot was taken: it is tried again, and until one is taken the raft log grows; nothing is lost")
	}
}

// snapshot takes a snapshot and cuts off what it replaces. The order matters: first the snapshot
// becomes durable, then older snapshots are removed, which need more of the log, and only then is
// the log cut.
func (b *Broker) snapshot() error {
	b.snaps.mu.Lock()
	defer b.snaps.mu.Unlock()
	if b.snaps.sending.Load() > 0 || b.snaps.replaced > 0 { // this may have changed since the snapshot was due
		return nil
	}
	source := snapshot.Source{
		FS: b.disk, Format: filepath.Join(b.o.Dir, formatFile), Root: filepath.Join(b.o.Dir, snapshotsDir),
		State: b.state, Segments: b.segs, Point: b.node.Point,
	}
	if b.snaps.newest != nil {
		source.Newest = b.snaps.newest.Applied
	}
	m, err := snapshot.Take(source)
	if err != nil {
		return fmt.Errorf("take a snapshot: %w", err)
	}
	if m != nil {
		b.snaps.newest, b.snaps.wanted = m, false
		b.o.Log.Info().Uint64("entry", m.Applied).Int("files", len(m.Files)).Msg("snapshot taken")
	}
	if b.snaps.newest == nil {
		return nil // the state is empty
	}
	return b.cutLog(b.snaps.newest.Applied)
}

// cutLog removes the older snapshots and the part of the raft log that the snapshot at this index
// replaces.
func (b *Broker) cutLog(index uint64) error {
	if err := snapshot.Keep(b.disk, filepath.Join(b.o.Dir, snapshotsDir), index); err != nil {
		return err
	}
	if err := sayLogIsCut(b.disk, b.o.Dir); err != nil {
		return err
	}
	whole, err := b.node.Truncate(index)
	if err == nil && !whole { // a follower that is behind still reads the rest: try again after a pause
		b.snaps.pause = snapshotPause
	}
	return err
}
