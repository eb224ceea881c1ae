package broker

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/durable"
)

// ChownDataDir gives a data directory to a user and a group, and creates the directory if it is missing. The
// caller must be root. If the user already owns the top level, the call changes nothing and is cheap.
//
// A mistyped path must not do harm. So only Queen's own files change their owner, no symbolic link is
// followed, and the call fails if a node is running on the directory.
func ChownDataDir(dir string, uid, gid int) (err error) {
	if err := os.MkdirAll(filepath.Dir(filepath.Clean(dir)), 0o755); err != nil {
		return err
	}
	if err := createDataDir(vfs.Default, dir); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	foreign, err := foreignFiles(root, uid)
	if err != nil || len(foreign) == 0 {
		return err
	}
	lock, err := lockDataDir(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.release()) }()
	for _, name := range append(foreign, lockFile) {
		if name == "." {
			err = root.Lchown(name, uid, gid)
		} else {
			err = chownTree(root, name, uid, gid)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// foreignFiles returns Queen's files at the top of a data directory that uid does not own. That includes the
// directory itself, as ".", unless it has the sticky bit and so is meant for all users.
func foreignFiles(root *os.Root, uid int) (names []string, _ error) {
	own := []string{
		formatFile, lockFile, ballastFile, recoveryFile, receivingFile, damagedFile, restoreFile,
		raftDir, stateDir, segmentsDir, snapshotsDir, outgoingDir,
	}
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return nil, err
	}
	names = []string{"."}
	for _, e := range entries {
		if slices.Contains(own, strings.TrimSuffix(e.Name(), durable.TempExt)) {
			names = append(names, e.Name())
		}
	}
	return slices.DeleteFunc(names, func(name string) bool {
		info, err := root.Lstat(name) // a running node may have removed the file
		return err != nil || ownerOf(info) == uid || info.Mode()&fs.ModeSticky != 0
	}), nil
}

// chownTree changes a directory after its contents, so that the next call resumes an interrupted one.
func chownTree(root *os.Root, name string, uid, gid int) error {
	info, err := root.Lstat(name)
	if err != nil {
		return err
	}
	if info.IsDir() {
		entries, err := fs.ReadDir(root.FS(), name)
		if err != nil {
			return err
		}
		for _, e := range entries {
			if err := chownTree(root, filepath.Join(name, e.Name()), uid, gid); err != nil {
				return err
			}
		}
	}
	return root.Lchown(name, uid, gid)
}

func ownerOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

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
	owned := ownerOf(info) == os.Geteuid()
	if !owned || mode&fs.ModeSticky != 0 || mode&unwanted == 0 {
		return nil
	}
	return os.Chmod(dir, mode&^unwanted)
}
