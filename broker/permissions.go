package broker

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// restrictDataDir closes a data directory to other users. An existing directory may be readable by
// everyone, because an operator created it.
//
// Changing the directory and its subdirectories is enough to protect all files below them. The top
// directory is left unchanged if it also serves another purpose, as /tmp or /var/lib would.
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
	owned := int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
	if !owned || mode&fs.ModeSticky != 0 || mode&unwanted == 0 {
		return nil
	}
	return os.Chmod(dir, mode&^unwanted)
}
