package broker

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"

	"queen/broker/datadir"
	"queen/broker/datadir/diskspace"
	"queen/broker/raftnode"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
)

const (
	// defaultSnapshotBytes is the default of Options.SnapshotBytes.
	defaultSnapshotBytes = 512 << 20
	// maxPinnedBytes limits pinned files, which are obsolete files that stay on disk only because
	// the current snapshot links to them. When their total size reaches this limit, a new snapshot
	// is taken to release them.
	maxPinnedBytes = 1 << 30
	// lowSpaceSnapshotBytes replaces both Options.SnapshotBytes and maxPinnedBytes while disk space
	// is low. On a full disk the log does not grow, so the normal thresholds would never be
	// reached.
	lowSpaceSnapshotBytes = 4 << 20
	// maxPinnedTicks limits how long pinned files stay on a disk with enough room. If they have
	// taken at least lowSpaceSnapshotBytes for this many flush ticks (5 minutes), a new snapshot is
	// taken.
	maxPinnedTicks = 60
	// snapshotRetryTicks is the number of flush ticks between a failed snapshot and the next
	// attempt.
	snapshotRetryTicks = 12
)

// snapshotState tracks the newest snapshot and when the next one is due.
type snapshotState struct {
	mu         sync.Mutex // one snapshot at a time
	forced     bool       // the current snapshot is corrupt or missing
	delayTicks int        // ticks until the next attempt
	logHeld    bool       // the delay is due to a lagging follower, not to a failure

	pinnedTicks int // ticks for which at least lowSpaceSnapshotBytes have been pinned

	// newest is complete and durable, or nil. Reading it does not require mu.
	newest atomic.Pointer[snapshot.Manifest]
}

// index returns the last entry of the newest snapshot, or 0.
func (s *snapshotState) index() uint64 {
	if m := s.newest.Load(); m != nil {
		return m.Applied
	}
	return 0
}

// snapshotDue reports whether to take a snapshot now. The log since the last snapshot is measured
// by the size of its files, so the decision survives a restart.
func (b *Broker) snapshotDue(tick bool) (bool, error) {
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()

	// While space is low, retry at once: fast pushes can fill the rest of the disk before the next tick.
	if b.snapshots.logHeld && b.space.Low() {
		b.snapshots.delayTicks = 0
		return true, nil
	}
	if b.snapshots.delayTicks > 0 {
		if tick {
			b.snapshots.delayTicks--
		}
		return false, nil
	}

	maxLog := b.opts.SnapshotBytes
	logBytes := b.node.LogBytes(b.snapshots.index())
	maxPinned := int64(maxPinnedBytes)
	if b.space.Low() {
		maxLog = min(maxLog, lowSpaceSnapshotBytes)
		maxPinned = lowSpaceSnapshotBytes
		logBytes = b.node.LogBytes(0) // the trailing log gives way
	}
	if b.snapshots.forced || b.snapshots.logHeld || logBytes >= maxLog || b.node.UnreadableEntry() > 0 {
		return true, nil
	}

	newest := b.snapshots.newest.Load()
	if newest == nil || !tick {
		return false, nil
	}
	pinned, err := newest.PinnedBytes(b.disk, b.path(datadir.StateDir), b.segments.IsDropped)
	if pinned >= lowSpaceSnapshotBytes {
		b.snapshots.pinnedTicks++
	}
	return pinned >= maxPinned || b.snapshots.pinnedTicks >= maxPinnedTicks, err
}

// trySnapshot takes a snapshot if one is due. The node can go on if the snapshot fails: the log
// keeps growing, and trySnapshot tries again after a pause.
func (b *Broker) trySnapshot(tick bool) {
	due, err := b.snapshotDue(tick)
	if err == nil && due && b.failure.Load() == nil {
		err = b.takeSnapshot()
	}
	if err != nil && b.failure.Load() == nil {
		b.snapshots.mu.Lock()
		b.snapshots.delayTicks = snapshotRetryTicks
		b.snapshots.logHeld = false
		b.snapshots.mu.Unlock()
		b.opts.Log.Error().Err(err).Dur("again_in", snapshotRetryTicks*flushInterval).Str("dir", b.opts.Dir).
			Msg("snapshot failed, retrying; no data lost, but the raft log grows until a snapshot succeeds")
	}
}

// takeSnapshot takes a snapshot and compacts the log. The order matters, because an older snapshot
// needs more of the log. First the new snapshot becomes durable, then the older snapshots are
// removed, and only then is the log truncated.
func (b *Broker) takeSnapshot() error {
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	if err := b.replaceSnapshot(); err != nil || b.snapshots.index() == 0 {
		return err
	}

	if index := b.node.UnreadableEntry(); index > 0 {
		b.opts.Log.Error().Uint64("entry", index).Msg("damaged entry found in the raft log, truncating the log past it")
	}
	complete, err := b.node.Truncate(b.snapshots.index(), b.logToKeep())
	b.snapshots.logHeld = err == nil && !complete
	if b.snapshots.logHeld { // a lagging follower still needs the rest: retry later
		b.snapshots.delayTicks = snapshotRetryTicks
	}
	return err
}

// logToKeep says how much of the raft log a snapshot leaves for other nodes. As the disk fills, the
// trailing log gives way first, and then the entries for a follower that is catching up.
func (b *Broker) logToKeep() (keep raftnode.Keep) {
	if b.opts.Cluster != nil && !b.space.Low() {
		keep.Trail = cmp.Or(b.opts.TrailingLogBytes, b.opts.SnapshotBytes)
	}
	if b.space.Short() {
		keep.MaxHeld = diskspace.LowMargin / 2
	}
	return keep
}

// replaceSnapshot takes a snapshot and removes the older ones. An empty state gets no snapshot. The
// caller holds snapshots.mu.
func (b *Broker) replaceSnapshot() error {
	source := b.snapshotSource(b.path(datadir.SnapshotsDir), b.node.SnapshotMeta)
	source.Latest = b.snapshots.index()
	m, err := b.take(source)
	if err != nil {
		return fmt.Errorf("take a snapshot: %w", err)
	}

	if m != nil {
		b.snapshots.newest.Store(m)
		b.snapshots.forced = false
		b.snapshots.pinnedTicks = 0
		b.opts.Log.Info().Uint64("entry", m.Applied).Int("files", len(m.Files)).Msg("snapshot taken")
	}

	if b.snapshots.index() == 0 {
		return nil
	}
	return snapshot.Prune(b.disk, b.path(datadir.SnapshotsDir), b.snapshots.index())
}

// snapshotSource describes this node for a snapshot in the directory root.
func (b *Broker) snapshotSource(root string, meta func(uint64) (raftnode.SnapshotMeta, error)) snapshot.Source {
	return snapshot.Source{
		FS:       b.disk,
		Format:   b.path(datadir.FormatFile),
		Root:     root,
		State:    b.state,
		Segments: b.segments,
		Meta:     meta,
	}
}

// take calls snapshot.Take, and records whether the state could be copied. The caller holds snapshots.mu.
func (b *Broker) take(source snapshot.Source) (*snapshot.Manifest, error) {
	m, err := snapshot.Take(source)
	switch {
	case err == nil:
		b.damage.Set(datadir.StateDir, nil)
	case errors.Is(err, snapshot.ErrState) && !errors.Is(err, syscall.ENOSPC) && b.running.Err() == nil:
		b.damage.Set(datadir.StateDir, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
	}
	return m, err
}

// trialSnapshot takes a snapshot and deletes it again. That reads pebble's list of files, and links every
// file, so it finds damage of the state's directory.
func (b *Broker) trialSnapshot() {
	root := b.path(datadir.OutgoingDir, "scrub")
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()
	_, _ = b.take(b.snapshotSource(root, b.node.SnapshotMeta)) // take records any damage
	_ = b.disk.RemoveAll(root)                                 // if this fails, the next start does it
}

// logHas reports whether a segment's bytes from off on are newer than this node's snapshot. A node that
// starts without its state writes them again, from its raft log.
func (b *Broker) logHas(id segment.ID, off int64) bool {
	m := b.snapshots.newest.Load()
	switch {
	case m == nil && b.node == nil:
		return !b.snapshots.forced // startup sets it if there is a snapshot that cannot be used
	case m == nil:
		return b.node.Status().FirstLog <= 1
	}
	link, _ := m.File(snapshot.SegmentPath(id))
	return off >= link.Length
}
