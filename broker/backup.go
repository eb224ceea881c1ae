package broker

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/datadir"
	"queen/broker/datadir/repair"
	"queen/broker/raftnode/snapshot"
	"queen/broker/state"
	"queen/internal/base/durable"
)

// Backup takes a snapshot of everything that this node has applied, and opens the snapshot as a
// stream of size bytes. The caller must close the stream. Until then, another call fails with
// snapshot.ErrBackupRunning.
//
// The snapshot has a directory of its own, so a slow reader delays neither the node's snapshots nor
// the truncation of the raft log. Each file is verified before it is sent, and repaired if necessary.
// The stream fails at a file that stays damaged.
func (b *Broker) Backup() (stream io.ReadCloser, size int64, err error) {
	if !b.backingUp.CompareAndSwap(false, true) {
		return nil, 0, snapshot.ErrBackupRunning
	}

	root := b.path(datadir.OutgoingDir, "backup")
	release := sync.OnceFunc(func() {
		if err := b.disk.RemoveAll(root); err != nil {
			b.opts.Log.Warn().Err(err).Msg("cannot remove the snapshot of a backup; the next backup or start does")
		}
		b.backingUp.Store(false)
	})

	b.snapshots.mu.Lock() // keeps segment files and log entries from being removed
	m, err := b.take(b.snapshotSource(root, b.node.SnapshotMeta))
	b.snapshots.mu.Unlock()
	if err == nil && m == nil {
		err = errors.New("this node has no data yet")
	}
	if err == nil {
		stream, err = b.sendVerified(snapshot.Describe(b.disk, root, m))
	}
	if err != nil {
		release()
		return nil, 0, fmt.Errorf("take a snapshot: %w", err)
	}

	return &backupStream{ReadCloser: stream, release: release}, snapshot.StreamSize(m), nil
}

func (b *Broker) sendVerified(snap snapshot.Info) (io.ReadCloser, error) {
	removed, err := snapshot.ReadRemoved(b.disk, snap.Dir)
	if err != nil {
		return nil, err
	}

	verified := ""
	return snapshot.Send(b.disk, snap, func(f snapshot.File) error {
		// A segment's index comes first in the stream, and is verified with the segment.
		if path, isIndex := strings.CutSuffix(f.Path, ".idx"); isIndex {
			f, _ = snap.Manifest.File(path + ".seg")
		}

		file, isSegment := snap.Manifest.Segment(b.disk, snap.Dir, f)
		if !isSegment {
			return b.repairer.VerifyStateFile(b.running, f.In(b.disk, snap.Dir))
		}
		if file.Path == verified {
			return nil
		}

		verified = file.Path
		return b.repairer.RepairSegment(b.running, file, removed[file.Queue].Keeps).Err
	})
}

// backupStream releases the snapshot of a backup at the end of the stream.
type backupStream struct {
	io.ReadCloser
	release func()
}

// Read reads the stream.
func (s *backupStream) Read(b []byte) (int, error) {
	n, err := s.ReadCloser.Read(b)
	if errors.Is(err, io.EOF) {
		s.release()
	}
	return n, err
}

// Close closes the stream.
func (s *backupStream) Close() error {
	s.release()
	return s.ReadCloser.Close()
}

// Restore makes a data directory from the stream of Backup, verifies every record, and returns the
// manifest of the backup. dir must be empty, or missing from an existing parent. If Restore fails,
// dir is left unchanged.
//
// The directory belongs to no node yet. The first node that opens the directory becomes the only
// member of a new cluster (recover.go).
func Restore(ctx context.Context, dir string, backup io.Reader) (m *snapshot.Manifest, err error) {
	dir = filepath.Clean(dir)
	if err = os.Mkdir(dir, 0o700); err == nil {
		defer func() {
			if err != nil {
				err = errors.Join(err, os.Remove(dir))
			}
		}()
		if err := durable.SyncDir(vfs.Default, filepath.Dir(dir)); err != nil {
			return nil, err
		}
	} else if !errors.Is(err, fs.ErrExist) {
		return nil, fmt.Errorf("data directory: %w", err)
	}

	if err := datadir.CheckEmpty(dir); err != nil {
		return nil, err
	}

	lock, err := datadir.AcquireLock(dir)
	if err != nil {
		return nil, err
	}
	// Check again: another process may have filled dir before this process got the lock.
	if err := datadir.CheckEmpty(dir); err != nil {
		return nil, errors.Join(err, lock.Release())
	}

	if m, err = newUnpacker(vfs.Default, dir).unpackBackup(ctx, backup); err == nil {
		_ = datadir.Restrict(dir) // the node that opens dir tries again, and logs a failure
	} else {
		for _, name := range []string{
			datadir.FormatFile, datadir.FormatTemp, datadir.RecoveryFile, datadir.RecoveryFile + durable.TempExt,
			datadir.RaftDir, datadir.StateDir, datadir.SegmentsDir, datadir.SnapshotsDir, datadir.LockFile,
		} {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
		}
	}
	return m, errors.Join(err, lock.Release())
}

// unpackBackup fills an empty data directory. A killed process may leave the directory half filled.
// The FORMAT file is therefore written last: no node starts on data without that file.
func (b *Broker) unpackBackup(ctx context.Context, backup io.Reader) (*snapshot.Manifest, error) {
	dir := b.opts.Dir
	snap, err := snapshot.Import(b.disk, b.path(datadir.SnapshotsDir), backup)
	if err != nil {
		return nil, err
	}
	if err := b.unpackSnapshot(&snap, b.path(datadir.StateDir), b.path(datadir.SegmentsDir)); err != nil {
		return nil, err
	}

	m := snap.Manifest
	if err := b.verifyData(ctx, m); err != nil {
		return nil, fmt.Errorf("verify the data in the backup: %w", err)
	}

	if err := datadir.CreateSubdirs(b.disk, dir, m.ClusterID); err != nil {
		return nil, err
	}
	if err := durable.WriteFile(b.disk, dir, datadir.RecoveryFile, []byte(recoveryFromBackup)); err != nil {
		return nil, err
	}
	return m, datadir.WriteFormat(b.disk, dir, m.ClusterID)
}

// verifyData reads the whole state and all records. The stream's checksums are not enough: they
// miss corruption that happened earlier, on the sender's disk.
func (b *Broker) verifyData(ctx context.Context, m *snapshot.Manifest) (err error) {
	defer func() { err = errors.Join(err, b.unload()) }()
	if err := b.load(m.ClusterID); err != nil {
		return err
	}
	if applied := b.state.Applied(); applied != m.Applied {
		return fmt.Errorf("the state is at entry %d, expected %d", applied, m.Applied)
	}

	if err := guardStateOpen(b.path(datadir.StateDir), b.state.Recover); err != nil {
		return err
	}
	if _, err := b.state.ScanReplicated(func(_, _ []byte) {}); err != nil {
		return err
	}

	return b.state.Read(func(r *state.Reader) error {
		for _, id := range r.QueueIDs() {
			if err := b.segments.Verify(ctx, id, r.Removed(id)); err != nil {
				return err
			}
		}
		return nil
	})
}

// newUnpacker returns a broker that is only good for unpackBackup. Its Fatal can do nothing, because every
// error that Fatal would get is also returned by a call that reads or closes the state.
func newUnpacker(disk vfs.FS, dir string) *Broker {
	opts := Options{Dir: dir, Rand: rand.Reader, Fatal: func(error) {}}
	return &Broker{disk: disk, opts: opts, damage: repair.NewDamageList(disk, dir, opts.Log)}
}
