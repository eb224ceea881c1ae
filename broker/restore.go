package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/base/durable"
	"queen/stages/record"
)

// fromLeader is the second line of RESTORE if the snapshot came from another node. In that case the
// raft log must be made to continue from the snapshot.
const fromLeader = "from leader"

// findSnapshots returns the newest valid snapshot, if any. It also logs and returns the errors of
// newer snapshots that are corrupt. A corrupt snapshot is not needed while the state and the log
// are intact, and a new snapshot will replace it.
func (b *Broker) findSnapshots(clusterID [16]byte) (snap *snapshot.Info, snapshotErrs error, err error) {
	found, err := snapshot.Find(b.disk, b.path(datadir.SnapshotsDir), clusterID)
	if err != nil {
		return nil, nil, err
	}

	for i := range found {
		f := &found[i]
		if f.Err == nil {
			b.snapshots.newest.Store(f.Manifest)
			b.base = raftlog.Base{Index: f.Index, Term: f.Manifest.Term}
			return f, snapshotErrs, nil
		}

		b.snapshots.forced = true
		b.opts.Log.Error().Err(f.Err).Str("snapshot", f.Dir).
			Msg("ignoring corrupt snapshot; a new one will be taken")
		snapshotErrs = errors.Join(snapshotErrs, f.Err)
	}
	return nil, snapshotErrs, nil
}

// withSnapshotErrors adds the errors of corrupt snapshots to a startup error, because an intact
// snapshot might have allowed recovery. The resulting error has one line.
func withSnapshotErrors(err, snapshotErrs error) error {
	if err == nil || snapshotErrs == nil {
		return err
	}
	return fmt.Errorf("%w; cannot recover from corrupt snapshot: %s",
		err, strings.ReplaceAll(snapshotErrs.Error(), "\n", "; "))
}

// restore replaces the state and the segments with a snapshot and loads them. reason is the error
// from loading the old state and segments; nil means that the state is merely older than the
// snapshot. Before changing anything, restore checks that the snapshot opens and that the raft log
// has every entry between the snapshot and the last entry that the old state had applied.
func (b *Broker) restore(snap *snapshot.Info, reason error, clusterID [16]byte) error {
	if reason == nil {
		reason = fmt.Errorf("state at entry %d is older than the snapshot", b.state.Applied())
	}
	if err := b.unload(); err != nil {
		return err
	}

	cannotRestore := func(err error) error {
		return fmt.Errorf("%w; cannot restore snapshot %s: %w", reason, snap.Dir, err)
	}
	last, err := raftlog.Check(b.path(datadir.RaftDir), b.logStore, snap.Index, b.base)
	if err != nil {
		return cannotRestore(err)
	}

	old, err := state.ReadPosition(b.disk, b.path(datadir.StateDir))
	if err == nil && old.Applied > last {
		return cannotRestore(fmt.Errorf("the raft log ends at entry %d but the state had applied entry %d: "+
			"restore the directory from a backup", last, old.Applied))
	}
	if err := b.verifySnapshot(snap, 0); err != nil {
		return cannotRestore(err)
	}

	b.opts.Log.Warn().AnErr("why", reason).Str("snapshot", snap.Dir).Uint64("last_entry", last).
		Msg("restoring state and segments from snapshot, then replaying the raft log")
	if err := durable.WriteFile(b.disk, b.opts.Dir, datadir.RestoreFile, []byte(snap.Name+"\n")); err != nil {
		return err
	}
	if err := b.installSnapshot(snap); err != nil {
		return err
	}
	return b.load(clusterID)
}

// verifySnapshot opens the snapshot in a temporary directory. This verifies what the snapshot's
// manifest cannot: pebble's data, the segment indexes and the ends of the segments. The snapshot's
// log clock must be at least minTime.
func (b *Broker) verifySnapshot(snap *snapshot.Info, minTime record.Micros) (err error) {
	tempDir := b.path(datadir.SnapshotsDir, snapshot.VerifyDir)
	defer func() { err = errors.Join(err, b.disk.RemoveAll(tempDir)) }()
	statePath := filepath.Join(tempDir, datadir.StateDir)
	segmentsPath := filepath.Join(tempDir, datadir.SegmentsDir)
	if err := b.unpackSnapshot(snap, statePath, segmentsPath); err != nil {
		return err
	}

	segs, err := segment.Open(segment.Options{
		FS:         b.disk,
		Dir:        segmentsPath,
		SealBytes:  b.opts.SealBytes,
		Generation: 1,
	})
	if err != nil {
		return err
	}

	err = guardStateOpen(statePath, func() error {
		s, err := state.Load(state.Options{
			FS:                b.disk,
			Dir:               statePath,
			Segments:          segs,
			Fatal:             func(error) {},
			MaxClusterVersion: b.opts.maxClusterVersion,
		})
		if err != nil {
			return err
		}
		applied, now := s.Applied(), s.Now()
		if err := s.Close(); err != nil {
			return err
		}

		if applied != snap.Index {
			return fmt.Errorf("%s: snapshot state is at unexpected entry %d", snap.Dir, applied)
		}
		if now < minTime {
			return fmt.Errorf("the snapshot has later entries than this node, but an earlier log clock: %w",
				raftlog.ErrDiverged)
		}
		return nil
	})
	return errors.Join(err, segs.Close())
}

// unpackSnapshot replaces the two directories with the contents of the snapshot.
func (b *Broker) unpackSnapshot(snap *snapshot.Info, statePath, segmentsPath string) error {
	for _, dir := range []string{statePath, segmentsPath} {
		if err := b.disk.RemoveAll(dir); err != nil {
			return fmt.Errorf("prepare directory for snapshot: %w", err)
		}
		if err := b.disk.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("prepare directory for snapshot: %w", err)
		}
	}
	return snapshot.Restore(b.disk, *snap, statePath, segmentsPath)
}

// installSnapshot performs the restore recorded in the RESTORE file. It always starts from the
// beginning, regardless of how far an earlier process got. That is safe because the snapshot is
// never modified.
func (b *Broker) installSnapshot(snap *snapshot.Info) error {
	segmentsPath := b.path(datadir.SegmentsDir)
	if err := b.unpackSnapshot(snap, b.path(datadir.StateDir), segmentsPath); err != nil {
		return err
	}

	text, err := datadir.ReadSmallFile(b.disk, b.path(datadir.FormatFile))
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	if err := durable.WriteFile(b.disk, segmentsPath, datadir.FormatFile, []byte(text)); err != nil {
		return err
	}

	if err := b.disk.RemoveAll(b.path(datadir.ReceivingFile)); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	if err := durable.SyncDir(b.disk, b.opts.Dir); err != nil {
		return err
	}
	if err := b.disk.Remove(b.path(datadir.RestoreFile)); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return durable.SyncDir(b.disk, b.opts.Dir)
}

// continueLog prepares the raft log to continue from a snapshot that a leader sent.
func (b *Broker) continueLog(m *snapshot.Manifest) error {
	if err := b.openLog(); err != nil {
		return err
	}
	err := raftnode.ResumeFromSnapshot(b.path(datadir.RaftDir), b.logStore, m.Applied, raftnode.SnapshotMeta{
		Term:         m.Term,
		MembersIndex: m.MembersIndex,
		Members:      m.Members,
	})
	err = errors.Join(err, b.logStore.Close())
	b.logStore = nil
	return err
}

// finishRestore completes a restore that an earlier process began.
func (b *Broker) finishRestore(clusterID [16]byte) error {
	path := b.path(datadir.RestoreFile)
	text, err := datadir.ReadSmallFile(b.disk, path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}

	found, err := snapshot.Find(b.disk, b.path(datadir.SnapshotsDir), clusterID)
	if err != nil {
		return err
	}

	for i := range found {
		local := found[i].Name + "\n"
		received := found[i].Name + "\n" + fromLeader + "\n"
		if text != local && text != received {
			continue
		}
		if err := found[i].Err; err != nil {
			return fmt.Errorf("%s: cannot resume restore because the snapshot is corrupt, "+
				"restore the directory from a backup: %w", path, err)
		}

		b.opts.Log.Warn().Str("snapshot", found[i].Dir).Bool("from_leader", text == received).
			Msg("restoring state and segments from snapshot: resuming a pending restore")
		if text == received {
			if err := b.continueLog(found[i].Manifest); err != nil {
				return err
			}
		}
		return b.installSnapshot(&found[i])
	}

	// RESTORE was written but the received snapshot was never renamed into place, so nothing has
	// changed yet.
	if strings.HasSuffix(text, "\n"+fromLeader+"\n") {
		if err := b.disk.Remove(path); err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
		return durable.SyncDir(b.disk, b.opts.Dir)
	}

	return fmt.Errorf("%s refers to missing snapshot %q: restore the directory from a backup",
		path, strings.TrimSuffix(text, "\n"))
}
