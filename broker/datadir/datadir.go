// Package datadir creates, checks and locks the data directory of a node, and names its files. The
// file FORMAT says which builds can read the directory, and which cluster it belongs to.
//
// Below this package, diskspace keeps the disk from filling up, and repair replaces damaged files.
package datadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
)

// Names in the data directory (docs/internals/formats.md section 1).
const (
	FormatFile  = "FORMAT"
	FormatTemp  = FormatFile + durable.TempExt
	LockFile    = "LOCK"
	BallastFile = "BALLAST"
	RaftDir     = "raft"
	StateDir    = "state"
	SegmentsDir = "segments"

	SnapshotsDir  = "snapshots"
	OutgoingDir   = "snapshots-outgoing" // the snapshots that a backup or other nodes are reading
	RecoveryFile  = "RECOVERY"
	ReceivingFile = "RECEIVING" // see broker/suspended.go
	DamagedFile   = "DAMAGED"   // see package repair
	RestoreFile   = "RESTORE"
)

// Create creates the data directory, durably.
func Create(disk vfs.FS, dir string) error {
	if _, err := disk.Stat(dir); err == nil {
		return nil
	}
	if err := disk.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return durable.SyncDir(disk, filepath.Dir(dir))
}

// CreateSubdirs durably creates the subdirectories and their copies of FORMAT. Without the sync of
// the parent, a power loss could remove a new directory along with the raft log in it, even if the
// log's files were synced.
func CreateSubdirs(disk vfs.FS, dir string, clusterID [16]byte) error {
	for _, name := range []string{RaftDir, StateDir, SegmentsDir} {
		if err := disk.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
	}
	if err := durable.SyncDir(disk, dir); err != nil {
		return err
	}

	for _, subdir := range SubdirsWithFormat() {
		if _, err := disk.Stat(filepath.Join(dir, subdir, FormatFile)); err == nil {
			continue
		} else if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("data directory: %w", err)
		}
		if err := WriteFormat(disk, filepath.Join(dir, subdir), clusterID); err != nil {
			return err
		}
	}
	return nil
}

// IsNew reports whether a node would begin a new log in dir, which need not exist. It rejects
// a directory that has data but no FORMAT.
func IsNew(disk vfs.FS, dir string) (bool, error) {
	if _, err := disk.Stat(filepath.Join(dir, FormatFile)); !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	err := checkNoData(disk, dir)
	return err == nil, err
}

// CheckEmpty fails unless dir is empty. It ignores the lock file, the ballast file and lost+found.
func CheckEmpty(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	for _, e := range entries {
		if e.Name() != "lost+found" && e.Name() != LockFile && e.Name() != BallastFile {
			return fmt.Errorf("data directory %s is not empty (it contains %s): move it away or use another directory",
				dir, e.Name())
		}
	}
	return nil
}

// ListDataFiles lists the files of a subdirectory except FORMAT. A missing directory counts as
// empty.
func ListDataFiles(disk vfs.FS, dir string) ([]string, error) {
	names, err := disk.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == FormatFile || name == FormatTemp })
	slices.Sort(names)
	return names, nil
}

// ReadSmallFile returns the first 4 KiB of a file.
func ReadSmallFile(disk vfs.FS, name string) (string, error) {
	f, err := disk.Open(name)
	if err != nil {
		return "", err
	}
	const maxLen = 4096 // FORMAT and RESTORE have at most two lines
	text, err := io.ReadAll(io.LimitReader(f, maxLen))
	return string(text), errors.Join(err, f.Close())
}

// Lock is an flock on the LOCK file, held while the node runs. The kernel releases the lock
// however the process ends.
//
// Do not replace Lock with vfs.FS.Lock, which uses fcntl locks. On Linux, fcntl locks do not
// conflict with flock, so an older and a newer binary could open the same directory at once.
type Lock struct{ file *os.File }

// AcquireLock locks the data directory, and fails at once if another process holds the lock.
func AcquireLock(dir string) (*Lock, error) {
	f, err := os.OpenFile(filepath.Join(dir, LockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	return lockOpenFile(f, dir)
}

// lockOpenFile locks f, which is the LOCK file of dir. It closes f if it fails.
func lockOpenFile(f *os.File, dir string) (*Lock, error) {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		return &Lock{file: f}, nil
	}
	if errors.Is(err, syscall.EWOULDBLOCK) {
		err = fmt.Errorf("data directory %s is in use by another process: stop that process, "+
			"or set QUEEN_RAFT_DIR to another directory", dir)
	} else {
		err = fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	return nil, errors.Join(err, f.Close())
}

// Release releases the lock. l may be nil.
func (l *Lock) Release() error {
	if l == nil {
		return nil
	}
	return l.file.Close()
}
