package broker

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strconv"
	"strings"
	"syscall"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/datadir/diskspace"
	"queen/broker/datadir/repair"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
	"queen/broker/state"
)

// loadAndValidate loads the state, the segments and the raft log, and fails if they are
// inconsistent. The check matters because startup then permanently cuts the segments back to what
// the state refers to. That is safe only if the raft log can replay the removed data.
//
// loadAndValidate modifies the disk in only two cases: it repairs a raft log torn by a power loss,
// and it restores missing or outdated state and segments from a snapshot.
func (b *Broker) loadAndValidate(clusterID [16]byte) error {
	if err := b.rejectIfDiverged(); err != nil {
		return err
	}
	if err := b.finishRestore(clusterID); err != nil {
		return err
	}
	if err := datadir.CheckSubdirClusterIDs(b.disk, b.opts.Dir, clusterID); err != nil {
		return err
	}

	snap, snapshotErrs, err := b.findSnapshots(clusterID)
	if err != nil {
		return err
	}
	if receiving, err := b.loadReceivingMark(); err != nil {
		return err
	} else if receiving {
		return b.loadSuspended(clusterID, repair.ErrReceiving)
	}

	loadErr := b.load(clusterID)
	if loadErr != nil && (snap == nil || !errors.Is(loadErr, segment.ErrShort)) {
		return withSnapshotErrors(b.loadSuspended(clusterID, loadErr), snapshotErrs)
	}
	if err := b.openLogIfExists(); err != nil {
		return err
	}

	if snap != nil && (loadErr != nil || b.state.Applied() < snap.Index) {
		if err := b.restore(snap, loadErr, clusterID); err != nil {
			return withSnapshotErrors(err, snapshotErrs)
		}
	}
	return withSnapshotErrors(b.validateLog(), snapshotErrs)
}

// withRemedy adds advice to an error of startup.
func (b *Broker) withRemedy(err error) error {
	file, off, isDamage := repair.DamagedPosition(err)
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, fs.ErrPermission), errors.Is(err, command.ErrVersion):
		return err
	case b.maySuspend():
		return fmt.Errorf("%w; if the other nodes are healthy, no backup is needed: replace this node's disk "+
			"(see `queen docs operate replace-a-lost-disk`)", err)
	case isDamage && b.segments != nil:
		if id, ok := b.segments.IDOf(file); ok && b.logHas(id, off) {
			return fmt.Errorf("%w; node %d %w", err, b.opts.NodeID, repair.ErrRebuild)
		}
		return fmt.Errorf("%w; restore a backup (see `queen docs recovery restore-a-backup`)", err)
	}
	return err
}

// load opens the segments and reads the state, without modifying either.
func (b *Broker) load(clusterID [16]byte) error {
	var generation [4]byte // invalidates segment references from before this startup
	_, err := io.ReadFull(b.opts.Rand, generation[:])
	if err != nil {
		return fmt.Errorf("choose segment generation: %w", err)
	}

	b.segments, err = segment.Open(segment.Options{
		FS:         watchedFS{FS: b.disk, broker: b},
		Dir:        b.path(datadir.SegmentsDir),
		SealBytes:  b.opts.SealBytes,
		Generation: binary.BigEndian.Uint32(generation[:]),
		Damaged:    b.damage.SuspectSegment,
		Repair:     b.repairForReader,
		IndexRebuilt: func(why error) {
			b.opts.Log.Warn().AnErr("why", why).Msg("damaged file repaired: rebuilt the index of a segment")
		},
	})
	if err != nil {
		return fmt.Errorf("open segments: %w", err)
	}

	dir := b.path(datadir.StateDir)
	err = guardStateOpen(dir, func() error {
		b.state, err = state.Load(state.Options{
			FS:          b.disk,
			Dir:         dir,
			Segments:    b.segments,
			FilterBytes: b.opts.FilterBytes,
			Fatal:       b.fatal,
			Repair:      b.repairForApply,

			SmallReserve:      diskspace.HasSmallReserve(b.disk, b.opts.Dir, b.opts.DiskReserve),
			WithoutSegments:   b.suspension != nil,
			MaxClusterVersion: b.opts.maxClusterVersion,
		})
		return err
	})
	if err != nil {
		return err
	}

	// Check now, before raft could apply the log of another cluster.
	return b.checkStateClusterID(clusterID)
}

// unload closes what load opened.
func (b *Broker) unload() error {
	var errs []error
	if b.state != nil {
		errs = append(errs, b.state.Close())
	}
	if b.segments != nil {
		errs = append(errs, b.segments.Close())
	}
	b.state = nil
	b.segments = nil
	return errors.Join(errs...)
}

// openLogIfExists opens the raft log if there is one, and fails if there should be one.
func (b *Broker) openLogIfExists() error {
	names, err := datadir.ListDataFiles(b.disk, b.path(datadir.RaftDir))
	if err != nil {
		return err
	}
	// Opening would create a log, so check first. Tests use an in-memory log, which has no files in
	// this directory and is always opened.
	if b.logStore == nil && (len(names) > 0 || b.opts.FS != nil) {
		if err := b.openLog(); err != nil {
			return err
		}
	}
	return b.rejectIfLogWasDeleted()
}

// rejectIfLogWasDeleted fails if the node has a snapshot but no raft term. The node would return to its snapshot,
// and would serve and vote without the later entries. The log alone cannot tell, because it is also empty after
// a snapshot from the leader. A backup has no log, and its first start begins a new one.
func (b *Broker) rejectIfLogWasDeleted() error {
	if b.base.Index == 0 || IsRestoredDir(b.disk, b.opts.Dir) {
		return nil
	}
	if b.logStore != nil {
		if term, err := raftnode.StoredTerm(b.logStore); err != nil || term > 0 {
			return err
		}
	}
	return fmt.Errorf("the raft log in %s is missing, with all entries after the snapshot at entry %d: "+
		"put it back, or restore the directory from a backup", b.path(datadir.RaftDir), b.base.Index)
}

// validateLog rejects a log that does not match the state and the segments.
func (b *Broker) validateLog() error {
	last, err := raftlog.Check(b.path(datadir.RaftDir), b.logStore, b.state.Applied(), b.base)
	if err != nil || last > 0 {
		return err
	}

	queues, err := b.segments.Queues()
	// A state without log entries comes from a snapshot that a leader sent.
	if err != nil || b.state.Applied() > 0 {
		return err
	}
	if len(queues) > 0 {
		return fmt.Errorf("data directory %s: %s contains records of %d queues but %s and %s are empty: "+
			"restore the directory from a backup",
			b.opts.Dir, datadir.SegmentsDir, len(queues), datadir.RaftDir, datadir.StateDir)
	}

	b.opts.Log.Info().Str("dir", b.opts.Dir).Msg("data directory is empty, starting a new log")
	return nil
}

func (b *Broker) openLog() (err error) {
	open := b.opts.OpenStore
	if open == nil {
		open = func(dir string) (raftlog.Store, error) { return raftlog.OpenDisk(dir, 0, b.opts.Log) }
	}
	b.logStore, err = open(b.path(datadir.RaftDir))
	return err
}

// startRaft creates missing subdirectories, truncates the segments to match the state, and starts
// raft, which replays the entries that the state lacks.
func (b *Broker) startRaft(ctx context.Context, clusterID [16]byte) error {
	if err := datadir.CreateSubdirs(b.disk, b.opts.Dir, clusterID); err != nil {
		return err
	}
	if err := datadir.UpgradeFormat(b.disk, b.opts.Dir); err != nil {
		return err
	}

	if b.logStore == nil {
		if err := b.openLog(); err != nil {
			return err
		}
	}
	if err := b.recoverState(ctx, clusterID); err != nil {
		return err
	}
	if err := b.disk.RemoveAll(b.path(datadir.OutgoingDir)); err != nil {
		return fmt.Errorf("remove the snapshots of interrupted transfers: %w", err)
	}

	cluster, err := b.openPeerPort(clusterID)
	if err != nil {
		return err
	}

	cache := int64(-1) // a single node has no followers that read the log back
	if cluster != nil {
		cache = 0
	}
	b.node, err = raftnode.Open(ctx, raftnode.Options{
		Cluster:   cluster,
		Admit:     b.admit,
		Space:     b.reportSpace,
		Check:     b.state.Check,
		Suspended: b.suspension != nil,
		Base:      b.base,
		Dir:       b.path(datadir.RaftDir),
		NodeID:    strconv.Itoa(b.opts.NodeID),
		Now:       b.opts.Now,
		Elapsed:   b.opts.Elapsed,
		Key:       b.opts.Key.String(),
		Retention: raftnode.Retention(b.opts.DefaultRetention),
		SinkWait:  b.opts.SinkWait,
		Pinned:    b.opts.UpgradeInterval == 0,
		JumpLimit: b.opts.JumpLimit,
		Log:       b.opts.Log,
		OpenStore: func(string) (raftlog.Store, error) {
			store := b.logStore
			b.logStore = nil // the node closes the store, even if it does not start
			return store, nil
		},
		NeedSnapshot: b.needSnapshot,
		Rand:         b.opts.Rand,
		Fatal:        b.fatal,
		CacheBytes:   cache,
		WriteTimeout: b.opts.WriteTimeout,
	}, stateMachine{State: b.state, broker: b})

	if err == nil {
		b.repairer = b.newRepairer()
		close(b.started)
		b.node.HandleFiles(b.serveFile)
	}
	return err
}

// recoverState makes the state ready for the next entry. If that needs a damaged record, it suspends
// the node instead.
func (b *Broker) recoverState(ctx context.Context, clusterID [16]byte) error {
	if b.suspension != nil {
		return nil
	}
	if err := guardStateOpen(b.path(datadir.StateDir), b.state.Recover); err != nil {
		if err := b.loadSuspended(clusterID, err); err != nil {
			return b.withRemedy(err)
		}
		return nil
	}

	if err := snapshot.Clean(b.disk, b.path(datadir.SnapshotsDir), ""); err != nil {
		return err
	}
	if err := snapshot.CleanIncoming(b.disk, b.path(datadir.SnapshotsDir)); err != nil {
		return err
	}
	if err := b.clearReceivingMark(); err != nil {
		return err
	}
	return b.recoverIfRequested(ctx, clusterID)
}

// guardStateOpen runs one step of opening the state. On corrupt files pebble may panic or return a
// multi-line error; both become a single-line error.
func guardStateOpen(dir string, open func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("open state %s: directory is corrupt, restore it from a backup: %v", dir, p)
		}
	}()
	if err = open(); err != nil && strings.Contains(err.Error(), "\n") {
		err = errors.New(strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return err
}
