package broker

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
)

// Names in the data directory (docs/internals/formats.md section 1).
const (
	formatFile  = "FORMAT"
	formatTemp  = formatFile + durable.TempExt
	lockFile    = "LOCK"
	ballastFile = "BALLAST"
	raftDir     = "raft"
	stateDir    = "state"
	segmentsDir = "segments"

	snapshotsDir  = "snapshots"
	outgoingDir   = "snapshots-outgoing" // the snapshots that a backup or other nodes are reading
	recoveryFile  = "RECOVERY"
	receivingFile = "RECEIVING" // see suspended.go
	damagedFile   = "DAMAGED"   // see damage.go
	restoreFile   = "RESTORE"
	// fromLeader is the second line of RESTORE if the snapshot came from another node. In that case
	// the raft log must be made to continue from the snapshot.
	fromLeader = "from leader"
)

// Lines of FORMAT. On disk, the cluster ID is called "seed".
const (
	formatLine  = "queen data 10" // raise the version of a snapshot with it, which is all that a restore checks
	noClusterID = "seed -"        // the node does not know its cluster ID yet
)

const formatRemedy = "restore the file from one of its copies: the data directory, raft and segments each have one"

// CheckFormat rejects a data directory that this build cannot read. Open calls it before changing
// anything, so that the build that wrote the directory can still open it.
func CheckFormat(disk vfs.FS, dir string) error {
	if err := checkLevel(disk, dir); err != nil {
		return err
	}
	text, err := readSmallFile(disk, filepath.Join(dir, formatFile))
	if err != nil {
		return nil //nolint:nilerr // The directory is new, or the steps that follow report the error.
	}
	_, err = parseFormat(dir, text)
	return err
}

// checkLevel rejects a directory that is one level above or below a data directory. The container image keeps
// its data in /var/lib/queen/raft, and a data directory has a subdirectory "raft" too. So a volume that moves
// between the image's two mount points would otherwise look like an empty log, or like a damaged one.
func checkLevel(disk vfs.FS, dir string) error {
	// Only the top level is looked at, because the subdirectories may belong to another user.
	isDataDir := func(path string) bool {
		_, formatErr := disk.Stat(filepath.Join(path, formatFile))
		_, segmentsErr := disk.Stat(filepath.Join(path, segmentsDir))
		return formatErr == nil && segmentsErr == nil
	}
	actual := filepath.Join(dir, raftDir)
	if filepath.Base(dir) == raftDir && !isDataDir(actual) {
		actual = filepath.Dir(filepath.Clean(dir))
	}
	if isDataDir(dir) || !isDataDir(actual) {
		return nil
	}
	return fmt.Errorf("the data directory is set to %s, but the data is in %s; nothing was changed: "+
		"set QUEEN_RAFT_DIR=%[2]s, or mount the volume where it was mounted before", dir, actual)
}

// IsNewDir reports whether Open would begin a new log in dir, which need not exist. Like Open, it
// rejects a directory that has data but no FORMAT.
func IsNewDir(disk vfs.FS, dir string) (bool, error) {
	if _, err := disk.Stat(filepath.Join(dir, formatFile)); !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	err := checkNoData(disk, dir)
	return err == nil, err
}

// loadOrCreateClusterID reads the cluster ID from FORMAT, and creates that file if the directory is
// new. A single node then generates a random ID. A cluster member learns the ID from the log, and
// has the zero ID until then.
func loadOrCreateClusterID(disk vfs.FS, dir string, random io.Reader, clustered bool) (clusterID [16]byte, err error) {
	text, err := readSmallFile(disk, filepath.Join(dir, formatFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := checkNoData(disk, dir); err != nil {
			return clusterID, err
		}
		if clustered {
			return clusterID, writeFormat(disk, dir, clusterID)
		}
		if _, err := io.ReadFull(random, clusterID[:]); err != nil {
			return clusterID, fmt.Errorf("generate cluster ID: %w", err)
		}
		return clusterID, writeFormat(disk, dir, clusterID)
	case err != nil:
		return clusterID, fmt.Errorf("data directory: %w", err)
	}
	if clusterID, err = parseFormat(dir, text); err == nil && clusterID == [16]byte{} && !clustered {
		err = fmt.Errorf("data directory %s belongs to a node that has not joined its cluster yet: "+
			"set QUEEN_RAFT_PEERS or QUEEN_RAFT_JOIN, or use another directory", dir)
	}
	return clusterID, err
}

// subdirsWithFormat returns the subdirectories that hold a copy of FORMAT. Only that copy says
// which cluster their files belong to. The state directory needs no copy, because the state
// contains the cluster ID.
func subdirsWithFormat() []string { return []string{raftDir, segmentsDir} }

// checkSubdirClusterIDs fails if a subdirectory belongs to another cluster, or has data but no
// FORMAT. It does not modify the disk.
func checkSubdirClusterIDs(disk vfs.FS, dir string, clusterID [16]byte) error {
	for _, subdir := range subdirsWithFormat() {
		text, err := readSmallFile(disk, filepath.Join(dir, subdir, formatFile))
		if errors.Is(err, fs.ErrNotExist) {
			names, err := listDataFiles(disk, filepath.Join(dir, subdir))
			if err != nil {
				return err
			}
			if len(names) > 0 {
				return fmt.Errorf("data directory %s: %s contains %s but no %s, so its cluster is unknown: "+
					"restore the whole directory from one backup", dir, subdir, names[0], formatFile)
			}
			continue
		}
		if err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
		foundID, err := parseFormat(filepath.Join(dir, subdir), text)
		if err != nil {
			return err
		}
		// foundID is zero if the process learned the cluster ID, and stopped before it had written
		// the ID to this copy of FORMAT.
		if foundID != clusterID && clusterID != [16]byte{} && foundID != [16]byte{} {
			return clusterMismatchError(dir, subdir, foundID, clusterID)
		}
	}
	return nil
}

func clusterMismatchError(dir, source string, foundID, clusterID [16]byte) error {
	return fmt.Errorf("data directory %s: cluster ID mismatch: %s has %x but %s has %x: "+
		"restore the whole directory from one backup",
		dir, formatFile, clusterID, source, foundID)
}

// listDataFiles lists the files of a subdirectory except FORMAT. A missing directory counts as
// empty.
func listDataFiles(disk vfs.FS, dir string) ([]string, error) {
	names, err := disk.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == formatFile || name == formatTemp })
	slices.Sort(names)
	return names, nil
}

// checkNoData rejects a directory that has data but has lost its FORMAT: a new cluster ID would
// change every UUID derived from the old ID.
func checkNoData(disk vfs.FS, dir string) error {
	for _, name := range []string{raftDir, stateDir, segmentsDir, snapshotsDir} {
		names, err := disk.List(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrPermission) {
			return fmt.Errorf("data directory: %w", err)
		}
		if len(names) > 0 {
			return fmt.Errorf("data directory %s contains %s but no %s: "+
				`if "queen restore" was interrupted, repeat it with an empty directory. `+
				"Otherwise use an empty directory, or %s", dir, name, formatFile, formatRemedy)
		}
	}
	return nil
}

func parseFormat(dir, text string) (clusterID [16]byte, err error) {
	first, rest, _ := strings.Cut(text, "\n")
	switch first {
	case formatLine, "queen data 9", "queen data 8": // the same files; see upgradeFormat
	case "queen data 1", "queen data 2", "queen data 3", "queen data 4", "queen data 5", "queen data 6",
		"queen data 7":
		return clusterID, fmt.Errorf("data directory %s was written by a development build (its %s says %q), "+
			"which this build cannot read; nothing was changed: set QUEEN_RAFT_DIR to an empty directory, "+
			"after the build that wrote this one has mirrored the records that you need", dir, formatFile, first)
	default:
		return clusterID, fmt.Errorf("data directory %s has unsupported format %q (supported: %q): "+
			"use the binary that wrote it or a newer one; if %s is corrupt, %s",
			dir, first, formatLine, formatFile, formatRemedy)
	}
	if rest == noClusterID+"\n" {
		return clusterID, nil
	}
	hexID, found := strings.CutPrefix(strings.TrimSuffix(rest, "\n"), "seed ")
	id, err := hex.DecodeString(hexID)
	if !found || err != nil || len(id) != len(clusterID) {
		return clusterID, fmt.Errorf("data directory %s: %s is corrupt (%q): %s", dir, formatFile, text, formatRemedy)
	}
	return [16]byte(id), nil
}

// writeFormat replaces FORMAT atomically.
func writeFormat(disk vfs.FS, dir string, clusterID [16]byte) error {
	return durable.WriteFile(disk, dir, formatFile, []byte(formatText(clusterID)))
}

func formatText(clusterID [16]byte) string {
	if clusterID == [16]byte{} {
		return formatLine + "\n" + noClusterID + "\n"
	}
	return fmt.Sprintf("%s\nseed %x\n", formatLine, clusterID)
}

// upgradeFormat raises the format in FORMAT and its copies, so that an older build refuses the
// directory at once. Otherwise that build would start, and ignore the fields that it does not know.
// The call must follow parseFormat of these files, and precede any write to the raft log.
func upgradeFormat(disk vfs.FS, dir string) error {
	for _, subdir := range append([]string{""}, subdirsWithFormat()...) {
		subdir = filepath.Join(dir, subdir)
		text, err := readSmallFile(disk, filepath.Join(subdir, formatFile))
		first, rest, _ := strings.Cut(text, "\n")
		if err == nil && first != formatLine {
			err = durable.WriteFile(disk, subdir, formatFile, []byte(formatLine+"\n"+rest))
		}
		if err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
	}
	return nil
}

// storeClusterID records in FORMAT the cluster ID that a member has learned. The copies in
// the subdirectories are updated first.
func storeClusterID(disk vfs.FS, dir string, clusterID [16]byte) error {
	for _, subdir := range append(subdirsWithFormat(), "") {
		subdir = filepath.Join(dir, subdir)
		text, err := readSmallFile(disk, filepath.Join(subdir, formatFile))
		if err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
		foundID, err := parseFormat(subdir, text)
		if err != nil {
			return err
		}
		if foundID == clusterID {
			continue
		}
		if err := writeFormat(disk, subdir, clusterID); err != nil {
			return err
		}
	}
	return nil
}

func readSmallFile(disk vfs.FS, name string) (string, error) {
	f, err := disk.Open(name)
	if err != nil {
		return "", err
	}
	const maxLen = 4096 // FORMAT and RESTORE have at most two lines
	text, err := io.ReadAll(io.LimitReader(f, maxLen))
	return string(text), errors.Join(err, f.Close())
}

// createDataDir creates the data directory, durably.
func createDataDir(disk vfs.FS, dir string) error {
	if _, err := disk.Stat(dir); err == nil {
		return nil
	}
	if err := disk.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return durable.SyncDir(disk, filepath.Dir(dir))
}

// createSubdirs durably creates the subdirectories and their copies of FORMAT. Without the sync of
// the parent, a power loss could remove a new directory along with the raft log in it, even if the
// log's files were synced.
func createSubdirs(disk vfs.FS, dir string, clusterID [16]byte) error {
	for _, name := range []string{raftDir, stateDir, segmentsDir} {
		if err := disk.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
	}
	if err := durable.SyncDir(disk, dir); err != nil {
		return err
	}
	for _, subdir := range subdirsWithFormat() {
		if _, err := disk.Stat(filepath.Join(dir, subdir, formatFile)); err == nil {
			continue
		} else if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("data directory: %w", err)
		}
		if err := writeFormat(disk, filepath.Join(dir, subdir), clusterID); err != nil {
			return err
		}
	}
	return nil
}

// dirLock is an flock on the LOCK file, held while the node runs. The kernel releases the lock
// however the process ends.
//
// Do not replace dirLock with vfs.FS.Lock, which uses fcntl locks. On Linux, fcntl locks do not
// conflict with flock, so an older and a newer binary could open the same directory at once.
type dirLock struct{ file *os.File }

// lockDataDir locks the data directory, and fails at once if another process holds the lock.
func lockDataDir(dir string) (*dirLock, error) {
	f, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	return lockOpenFile(f, dir)
}

// lockOpenFile locks f, which is the LOCK file of dir. It closes f if it fails.
func lockOpenFile(f *os.File, dir string) (*dirLock, error) {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		return &dirLock{file: f}, nil
	}
	if errors.Is(err, syscall.EWOULDBLOCK) {
		err = fmt.Errorf("data directory %s is in use by another process: stop that process, "+
			"or set QUEEN_RAFT_DIR to another directory", dir)
	} else {
		err = fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	return nil, errors.Join(err, f.Close())
}

func (l *dirLock) release() error {
	if l == nil {
		return nil
	}
	return l.file.Close()
}
