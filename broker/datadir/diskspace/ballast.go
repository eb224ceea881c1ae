package diskspace

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/datadir"
)

// maxBallastBytes is the size of the ballast. It is enough for a new raft log file and for what
// pebble writes during a replay. On a small disk, the ballast takes an eighth of the disk.
const maxBallastBytes = 256 << 20

// ballast is a file whose only purpose is to occupy disk space that can be freed in an emergency,
// as in CockroachDB.
//
// Queen stops storing data while some space (the reserve) is still free, but another program can
// fill the disk anyway. A node cannot start without free space, and then nobody can tell it to
// delete anything. A node on a full disk therefore removes its ballast at startup. A running node
// never removes the ballast, because the program that fills the disk would take that space too.
//
// While the file is missing, its size is added to the reserve, so clients cannot use the space.
type ballast struct {
	missing atomic.Int64 // size of the file that is still to be created; 0 if there is none to create
}

// ReleaseBallastIfNeeded removes the ballast if the free space is less than the ballast's size, or
// if Options.NoBallast is set. It runs at startup, before anything is written.
func (t *Tracker) ReleaseBallastIfNeeded() error {
	path := filepath.Join(t.opts.Dir, datadir.BallastFile)
	if t.opts.NoBallast {
		if err := t.opts.FS.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove the ballast file: %w", err)
		}
		return nil
	}

	usage, err := t.opts.FS.GetDiskUsage(t.opts.Dir)
	if err != nil {
		return nil // a file system that does not report its free space needs no ballast
	}

	size := int64(min(maxBallastBytes, usage.TotalBytes/8))
	info, err := t.opts.FS.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		t.ballast.missing.Store(size)
		return nil
	case err != nil:
		return fmt.Errorf("data directory: %w", err)
	case usage.AvailBytes < uint64(size):
		t.opts.Log.Warn().Str("file", path).Uint64("free", usage.AvailBytes).
			Msg("disk is full, removing the ballast file to start; it is created again when there is room")
	case info.Size() > 0: // an empty file remains if the process stopped while creating it
		return nil
	}

	t.ballast.missing.Store(size)
	if err := t.opts.FS.Remove(path); err != nil {
		return fmt.Errorf("remove the ballast file: %w", err)
	}
	return nil
}

// RestoreBallast creates the ballast if the file is missing and the disk has room.
func (t *Tracker) RestoreBallast() {
	size := t.ballast.missing.Load()
	if size == 0 || t.full.Load() {
		return
	}

	// Hold the lock, or a concurrent check could count the ballast twice: as used space
	// and as missing.
	t.checkMu.Lock()
	defer t.checkMu.Unlock()

	path := filepath.Join(t.opts.Dir, datadir.BallastFile)
	err := allocateFile(t.opts.FS, path, size)
	if errors.Is(err, syscall.ENOSPC) {
		return // the disk has filled up since the last check
	}
	if err != nil {
		t.opts.Log.Warn().Err(err).Str("file", path).
			Msg("cannot create the ballast file; this node will not start if another program fills its disk")
	}
	t.ballast.missing.Store(0)
}

// allocateFile creates a file that takes size bytes of the disk, without writing the bytes. After
// an error, no file is left.
func allocateFile(disk vfs.FS, path string, size int64) error {
	f, err := disk.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if err = f.Preallocate(0, size); err == nil {
		_, err = f.WriteAt([]byte{0}, size-1) // Preallocate does not change the length
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, disk.Remove(path))
	}
	return nil
}
