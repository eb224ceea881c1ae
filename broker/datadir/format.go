package datadir

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
)

// Lines of FORMAT. On disk, the cluster ID is called "seed".
const (
	formatLine  = "queen data 14" // raise the version of a snapshot with it, which is all that a restore checks
	noClusterID = "seed -"        // the node does not know its cluster ID yet
)

const formatRemedy = "restore the file from one of its copies: the data directory, raft and segments each have one"

// CheckFormat rejects a data directory that this build cannot read. A node calls it before changing
// anything, so that the build that wrote the directory can still open it.
func CheckFormat(disk vfs.FS, dir string) error {
	if err := checkLevel(disk, dir); err != nil {
		return err
	}
	text, err := ReadSmallFile(disk, filepath.Join(dir, FormatFile))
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
		_, formatErr := disk.Stat(filepath.Join(path, FormatFile))
		_, segmentsErr := disk.Stat(filepath.Join(path, SegmentsDir))
		return formatErr == nil && segmentsErr == nil
	}

	actual := filepath.Join(dir, RaftDir)
	if filepath.Base(dir) == RaftDir && !isDataDir(actual) {
		actual = filepath.Dir(filepath.Clean(dir))
	}
	if isDataDir(dir) || !isDataDir(actual) {
		return nil
	}
	return fmt.Errorf("the data directory is set to %s, but the data is in %s; nothing was changed: "+
		"set QUEEN_RAFT_DIR=%[2]s, or mount the volume where it was mounted before", dir, actual)
}

// LoadOrCreateClusterID reads the cluster ID from FORMAT, and creates that file if the directory is
// new. A single node then generates a random ID. A cluster member learns the ID from the log, and
// has the zero ID until then.
func LoadOrCreateClusterID(disk vfs.FS, dir string, random io.Reader, clustered bool) (clusterID [16]byte, err error) {
	text, err := ReadSmallFile(disk, filepath.Join(dir, FormatFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := checkNoData(disk, dir); err != nil {
			return clusterID, err
		}
		if clustered {
			return clusterID, WriteFormat(disk, dir, clusterID)
		}

		if _, err := io.ReadFull(random, clusterID[:]); err != nil {
			return clusterID, fmt.Errorf("generate cluster ID: %w", err)
		}
		return clusterID, WriteFormat(disk, dir, clusterID)
	case err != nil:
		return clusterID, fmt.Errorf("data directory: %w", err)
	}

	if clusterID, err = parseFormat(dir, text); err == nil && clusterID == [16]byte{} && !clustered {
		err = fmt.Errorf("data directory %s belongs to a node that has not joined its cluster yet: "+
			"set QUEEN_RAFT_PEERS or QUEEN_RAFT_JOIN, or use another directory", dir)
	}
	return clusterID, err
}

// SubdirsWithFormat returns the subdirectories that hold a copy of FORMAT. Only that copy says
// which cluster their files belong to. The state directory needs no copy, because the state
// contains the cluster ID.
func SubdirsWithFormat() []string { return []string{RaftDir, SegmentsDir} }

// CheckSubdirClusterIDs fails if a subdirectory belongs to another cluster, or has data but no
// FORMAT. It does not modify the disk.
func CheckSubdirClusterIDs(disk vfs.FS, dir string, clusterID [16]byte) error {
	for _, subdir := range SubdirsWithFormat() {
		text, err := ReadSmallFile(disk, filepath.Join(dir, subdir, FormatFile))
		if errors.Is(err, fs.ErrNotExist) {
			names, err := ListDataFiles(disk, filepath.Join(dir, subdir))
			if err != nil {
				return err
			}
			if len(names) > 0 {
				return fmt.Errorf("data directory %s: %s contains %s but no %s, so its cluster is unknown: "+
					"restore the whole directory from one backup", dir, subdir, names[0], FormatFile)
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
			return ClusterMismatchError(dir, subdir, foundID, clusterID)
		}
	}
	return nil
}

// ClusterMismatchError says that source has foundID, although FORMAT has clusterID.
func ClusterMismatchError(dir, source string, foundID, clusterID [16]byte) error {
	return fmt.Errorf("data directory %s: cluster ID mismatch: %s has %x but %s has %x: "+
		"restore the whole directory from one backup",
		dir, FormatFile, clusterID, source, foundID)
}

// checkNoData rejects a directory that has data but has lost its FORMAT: a new cluster ID would
// change every UUID derived from the old ID.
func checkNoData(disk vfs.FS, dir string) error {
	for _, name := range []string{RaftDir, StateDir, SegmentsDir, SnapshotsDir} {
		names, err := disk.List(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrPermission) {
			return fmt.Errorf("data directory: %w", err)
		}
		if len(names) > 0 {
			return fmt.Errorf("data directory %s contains %s but no %s: "+
				`if "queen restore" was interrupted, repeat it with an empty directory. `+
				"Otherwise use an empty directory, or %s", dir, name, FormatFile, formatRemedy)
		}
	}
	return nil
}

func parseFormat(dir, text string) (clusterID [16]byte, err error) {
	first, rest, _ := strings.Cut(text, "\n")
	switch first {
	case formatLine:
	case "queen data 8", "queen data 9", "queen data 10", "queen data 11", "queen data 12", "queen data 13":
		// These have the same files; see UpgradeFormat.
	case "queen data 1", "queen data 2", "queen data 3", "queen data 4", "queen data 5", "queen data 6",
		"queen data 7":
		return clusterID, fmt.Errorf("data directory %s was written by a development build (its %s says %q), "+
			"which this build cannot read; nothing was changed: set QUEEN_RAFT_DIR to an empty directory, "+
			"after the build that wrote this one has mirrored the records that you need", dir, FormatFile, first)
	default:
		return clusterID, fmt.Errorf("data directory %s has unsupported format %q (supported: %q): "+
			"use the binary that wrote it or a newer one; if %s is corrupt, %s",
			dir, first, formatLine, FormatFile, formatRemedy)
	}

	if rest == noClusterID+"\n" {
		return clusterID, nil
	}

	hexID, found := strings.CutPrefix(strings.TrimSuffix(rest, "\n"), "seed ")
	id, err := hex.DecodeString(hexID)
	if !found || err != nil || len(id) != len(clusterID) {
		return clusterID, fmt.Errorf("data directory %s: %s is corrupt (%q): %s", dir, FormatFile, text, formatRemedy)
	}
	return [16]byte(id), nil
}

// WriteFormat replaces FORMAT atomically.
func WriteFormat(disk vfs.FS, dir string, clusterID [16]byte) error {
	return durable.WriteFile(disk, dir, FormatFile, []byte(FormatText(clusterID)))
}

// FormatText returns the contents of FORMAT.
func FormatText(clusterID [16]byte) string {
	if clusterID == [16]byte{} {
		return formatLine + "\n" + noClusterID + "\n"
	}
	return fmt.Sprintf("%s\nseed %x\n", formatLine, clusterID)
}

// UpgradeFormat raises the format in FORMAT and its copies, so that an older build refuses the
// directory at once. Otherwise that build would start, and ignore the fields that it does not know.
// The call must follow parseFormat of these files, and precede any write to the raft log.
func UpgradeFormat(disk vfs.FS, dir string) error {
	for _, subdir := range append([]string{""}, SubdirsWithFormat()...) {
		subdir = filepath.Join(dir, subdir)
		text, err := ReadSmallFile(disk, filepath.Join(subdir, FormatFile))
		first, rest, _ := strings.Cut(text, "\n")
		if err == nil && first != formatLine {
			err = durable.WriteFile(disk, subdir, FormatFile, []byte(formatLine+"\n"+rest))
		}
		if err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
	}
	return nil
}

// StoreClusterID records in FORMAT the cluster ID that a member has learned. The copies in
// the subdirectories are updated first.
func StoreClusterID(disk vfs.FS, dir string, clusterID [16]byte) error {
	for _, subdir := range append(SubdirsWithFormat(), "") {
		subdir = filepath.Join(dir, subdir)
		text, err := ReadSmallFile(disk, filepath.Join(subdir, FormatFile))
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
		if err := WriteFormat(disk, subdir, clusterID); err != nil {
			return err
		}
	}
	return nil
}
