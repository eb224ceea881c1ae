package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
)

// Chown gives a data directory to a user and a group, and creates the directory if it is missing. The
// caller must be root.
//
// A mistyped path must not do harm, and neither must a link that the user has planted. So only an empty
// directory or the files of a data directory change their owner, no link can lead out of the directory's
// parent, and the call fails if a running node's files would change.
func Chown(dir string, uid, gid int) (err error) {
	dir = filepath.Clean(dir)
	if err := CheckFormat(vfs.Default, dir); err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	if err := Create(vfs.Default, dir); err != nil {
		return err
	}

	parent, err := os.OpenRoot(filepath.Dir(dir))
	if err != nil {
		return err
	}
	defer parent.Close()
	if target, err := parent.Readlink(filepath.Base(dir)); err == nil {
		return fmt.Errorf("%s is a symbolic link to %s", dir, target)
	}

	root, err := parent.OpenRoot(filepath.Base(dir))
	if err != nil {
		return err
	}
	defer root.Close()

	if info, err := root.Lstat(FormatFile); err != nil || !info.Mode().IsRegular() {
		if err := CheckEmpty(dir); err != nil {
			return err
		}
	}

	foreign, err := foreignFiles(root, uid)
	if err != nil || len(foreign) == 0 {
		return err
	}

	f, err := root.OpenFile(LockFile, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	lock, err := lockOpenFile(f, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Release()) }()

	for _, name := range append(foreign, LockFile) {
		if err := root.Lchown(name, uid, gid); err != nil {
			return err
		}
	}
	return nil
}

// foreignFiles returns Queen's files in a data directory that uid does not own. That includes the directory
// itself, as ".", unless it has the sticky bit and so is meant for all users.
func foreignFiles(root *os.Root, uid int) (names []string, _ error) {
	own := []string{
		".", FormatFile, LockFile, BallastFile, RecoveryFile, ReceivingFile, DamagedFile, RestoreFile,
		RaftDir, StateDir, SegmentsDir, SnapshotsDir, OutgoingDir,
	}

	err := fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err == nil && path.Dir(name) == "." && !slices.Contains(own, strings.TrimSuffix(name, durable.TempExt)) {
			if e.IsDir() {
				return fs.SkipDir
			}
			return nil
		}

		var info fs.FileInfo
		if err == nil {
			info, err = root.Lstat(name)
		}
		if errors.Is(err, fs.ErrNotExist) { // a running node has removed the file
			return nil
		}
		if err == nil && ownerOf(info) != uid && info.Mode()&fs.ModeSticky == 0 {
			names = append(names, name)
		}
		return err
	})
	return names, err
}

func ownerOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

// Restrict closes a data directory to other users. An existing directory may be readable by
// everyone, because an operator created it.
//
// Changing the directory and its subdirectories is enough to protect all files below them. The top
// directory is left unchanged if it also serves another purpose, as /tmp or /var/lib would.
func Restrict(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	shared := false
	for _, e := range entries {
		switch e.Name() {
		case RaftDir, StateDir, SegmentsDir, SnapshotsDir, OutgoingDir:
			err = errors.Join(err, restrictDir(filepath.Join(dir, e.Name())))
		case "lost+found":
		default:
			shared = shared || e.IsDir()
		}
	}

	if shared {
		return err
	}
	return errors.Join(err, restrictDir(dir))
}

// restrictDir removes the permissions of the group and of others from a directory that this process
// owns. A directory with the sticky bit is meant for all users, and is left unchanged.
//
// If the directory has the setgid bit, the group keeps its permissions. Kubernetes sets that bit
// and the group's permissions on a volume with fsGroup. If they were removed, Kubernetes would set
// them again on every file of the volume, at each start.
func restrictDir(dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}

	mode := info.Mode()
	unwanted := fs.FileMode(0o077)
	if mode&fs.ModeSetgid != 0 {
		unwanted = 0o007
	}

	owned := ownerOf(info) == os.Geteuid()
	if !owned || mode&fs.ModeSticky != 0 || mode&unwanted == 0 {
		return nil
	}
	return os.Chmod(dir, mode&^unwanted)
}
