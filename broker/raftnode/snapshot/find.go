package snapshot

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
	"queen/stages/record"
)

// pendingName is the directory of a snapshot that is being taken.
const pendingName = "new"

// VerifyDir is a scratch directory in the snapshot root, where a snapshot can be restored as a
// test. Clean removes the directory.
const VerifyDir = "trial"

// Info describes a snapshot on disk.
type Info struct {
	Dir      string
	Name     string    // directory name, made from the index
	Index    uint64    // last raft index that the snapshot's state has applied
	Manifest *Manifest // nil if the manifest cannot be read
	Err      error     // why the snapshot must not be used; names the file
}

func dirName(index uint64) string { return fmt.Sprintf("%016x", index) }

func parseDirName(name string) (index uint64, ok bool) {
	index, err := strconv.ParseUint(name, 16, 64)
	return index, err == nil && name == dirName(index)
}

// Find returns the snapshots in a directory, newest first, and checks each one
// (docs/internals/formats.md section 6.2). The check reads only the small files, and compares the
// lengths of all other files. A missing directory has no snapshots. A node that does not know its
// cluster ID yet passes zeros, which match any snapshot.
func Find(disk vfs.FS, root string, clusterID [16]byte) ([]Info, error) {
	names, err := listDir(disk, root)
	if err != nil {
		return nil, err
	}

	var found []Info
	for _, name := range names {
		index, ok := parseDirName(name)
		if !ok {
			continue
		}
		f := Info{Dir: disk.PathJoin(root, name), Name: name, Index: index}
		f.check(disk, clusterID)
		found = append(found, f)
	}

	slices.SortFunc(found, func(a, b Info) int { return strings.Compare(b.Name, a.Name) })
	return found, nil
}

// Describe returns the Info of a snapshot that is known to be valid.
func Describe(disk vfs.FS, root string, m *Manifest) Info {
	name := dirName(m.Applied)
	return Info{Dir: disk.PathJoin(root, name), Name: name, Index: m.Applied, Manifest: m}
}

func listDir(disk vfs.FS, dir string) ([]string, error) {
	names, err := disk.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("snapshots: %w", err)
	}
	return names, nil
}

// check validates the snapshot and sets Manifest and Err.
func (f *Info) check(disk vfs.FS, clusterID [16]byte) {
	path := disk.PathJoin(f.Dir, manifestName)
	m, err := readManifest(disk, path)
	if err == nil && clusterID != [16]byte{} && m.ClusterID != clusterID {
		err = fmt.Errorf("snapshot has cluster ID %x, but the data directory has %x", m.ClusterID, clusterID)
	}
	if err == nil && m.Applied != f.Index {
		err = fmt.Errorf("snapshot has index %d, but its directory is named for index %d", m.Applied, f.Index)
	}
	if err != nil {
		f.Err = fmt.Errorf("%s: %w", path, err)
		return
	}

	f.Manifest = m
	for _, file := range m.Files {
		path := file.In(disk, f.Dir)
		if err := file.check(disk, path); err != nil {
			f.Err = fmt.Errorf("%s: %w", path, err)
			return
		}
	}
}

func readManifest(disk vfs.FS, path string) (*Manifest, error) {
	text, err := readAll(disk, path)
	if err != nil {
		return nil, err
	}
	return Decode(text)
}

func readAll(disk vfs.FS, path string) ([]byte, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(f)
	return text, errors.Join(err, f.Close())
}

// check verifies the file's length and, if the manifest has a checksum for the file, that checksum.
func (f File) check(disk vfs.FS, path string) error {
	info, err := disk.Stat(path)
	if err != nil {
		return err
	}
	if n := info.Size(); n < f.Length || (n > f.Length && !strings.HasSuffix(f.Path, ".seg")) {
		return fmt.Errorf("file has %d bytes, the manifest lists %d", n, f.Length)
	}

	if !f.HasChecksum {
		return nil
	}
	text, err := readAll(disk, path)
	if err == nil && checksum(text) != f.Checksum {
		err = errors.New("checksum mismatch, file is corrupt")
	}
	return err
}

// PinnedBytes returns the size of the files that only the snapshot keeps on disk. These are the
// files that pebble has since rewritten, and the segments that the callback gone reports as
// removed. PinnedBytes does not list the segment directories, because it is called every few
// seconds and there may be ten thousand queues.
func (m *Manifest) PinnedBytes(
	disk vfs.FS, stateDir string, gone func(queue record.QueueID, seg uint32) bool,
) (n int64, err error) {
	names, err := listDir(disk, stateDir)
	if err != nil {
		return 0, err
	}
	live := make(map[string]bool, len(names))
	for _, name := range names {
		live[name] = true
	}

	for _, f := range m.Files {
		if name, ok := strings.CutPrefix(f.Path, stateName+"/"); ok {
			if !f.HasChecksum && !live[name] {
				n += f.Length
			}
		} else if queue, seg, ok := parseSegment(f.Path); ok && gone(queue, seg) {
			n += f.Length
		}
	}
	return n, nil
}

// parseSegment parses the path of a segment or index file in a manifest.
func parseSegment(path string) (queue record.QueueID, seg uint32, ok bool) {
	name, ok := strings.CutPrefix(path, segmentsName+"/")
	q, rest, dash := strings.Cut(name, "-")
	number, _, dot := strings.Cut(rest, ".")
	if !ok || !dash || !dot {
		return 0, 0, false
	}
	id, err := strconv.ParseUint(q, 16, 64)
	n, err2 := strconv.ParseUint(number, 16, 32)
	return record.QueueID(id), uint32(n), err == nil && err2 == nil
}

// Prune removes unfinished work and all snapshots except the one at this index: the others are
// older or corrupt.
func Prune(disk vfs.FS, root string, index uint64) error { return Clean(disk, root, dirName(index)) }

// Clean removes unfinished work. If keep names a snapshot, it also removes all other snapshots.
func Clean(disk vfs.FS, root, keep string) error {
	names, err := listDir(disk, root)
	if err != nil || len(names) == 0 {
		return err
	}

	removed := false
	for _, name := range names {
		_, isSnapshot := parseDirName(name)
		obsolete := isSnapshot && keep != "" && name != keep
		if name != pendingName && name != VerifyDir && !obsolete {
			continue
		}
		if err := disk.RemoveAll(disk.PathJoin(root, name)); err != nil {
			return fmt.Errorf("remove an old snapshot: %w", err)
		}
		removed = true
	}

	if !removed {
		return nil
	}
	return durable.SyncDir(disk, root)
}
