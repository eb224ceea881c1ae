package broker

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// restrictDataDir closes a data directory to other users. It may have been made by an operator, or
// by an earlier build, whose files have mode 0644.
//
// Changing the directory and its subdirectories is enough to protect all files below them. The
// directory itself stays as it is if it also serves another purpose, as /tmp or /var/lib would.
func restrictDataDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	shared := false
	for _, e := range entries {
		switch e.Name() {
		case raftDir, stateDir, segmentsDir, snapshotsDir, outgoingDir:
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
// owns, unless the sticky bit marks it as one for all users.
//
// With the setgid bit, the group keeps its permissions. Kubernetes sets both for fsGroup, and would
// restore them on every file of the volume at each start.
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
	owned := int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
	if !owned || mode&fs.ModeSticky != 0 || mode&unwanted == 0 {
		return nil
	}
	return os.Chmod(dir, mode&^unwanted)
}
