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

	"queen/internal/durable"
	"queen/internal/record"
)

// pendingName is the folder of a snapshot that is being taken.
const pendingName = "new"

// VerifyDir is a folder beside the snapshots, in which one may be laid out to verify it. Clean
// removes it.
const VerifyDir = "trial"

// Info is a snapshot in a folder.
type Info struct {
	Dir      string
	Name     string    // folder name, made from the index
	Index    uint64    // last index that its state has applied
	Manifest *Manifest // nil if it cannot be read
	Err      error     // why it must not be used; names the file
}

func dirName(index uint64) string { return fmt.Sprintf("%016x", index) }

func parseDirName(name string) (index uint64, ok bool) {
	index, err := strconv.ParseUint(name, 16, 64)
	return index, err == nil && name == dirName(index)
}

// Find returns the snapshots in a folder, newest first, and checks each one (docs/formats.md
// section 6.2). For that it reads only small files, and the lengths of all others. A missing folder
// has no snapshots. A seed of zeros belongs to a node that does not know its seed yet, and matches
// any snapshot.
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

// Describe describes a complete snapshot that was just taken or found.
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

// check sets Manifest and Fault.
func (f *Info) check(disk vfs.FS, clusterID [16]byte) {
	path := disk.PathJoin(f.Dir, manifestName)
	m, err := readManifest(disk, path)
	if err == nil && clusterID != [16]byte{} && m.ClusterID != clusterID {
		err = fmt.Errorf("it is of the cluster with the seed %x, this folder is of %x", m.ClusterID, clusterID)
	}
	if err == nil && m.Applied != f.Index {
		err = fmt.Errorf("it is of entry %d, its folder is named for entry %d", m.Applied, f.Index)
	}
	if err != nil {
		f.Err = fmt.Errorf("%s: %w", path, err)
		return
	}
	f.Manifest = m
	for _, file := range m.Files {
		path := disk.PathJoin(f.Dir, disk.PathJoin(strings.Split(file.Path, "/")...))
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
	return decode(text)
}

func readAll(disk vfs.FS, path string) ([]byte, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(f)
	return text, errors.Join(err, f.Close())
}

// check returns what is wrong with a file, or nil.
func (f File) check(disk vfs.FS, path string) error {
	info, err := disk.Stat(path)
	if err != nil {
		return err
	}
	if n := info.Size(); n < f.Length || n > f.Length && !strings.HasSuffix(f.Path, ".seg") {
		return fmt.Errorf("it has %d bytes, the snapshot was taken with %d", n, f.Length)
	}
	if !f.HasChecksum {
		return nil
	}
	text, err := readAll(disk, path)
	if err == nil && checksum(text) != f.Checksum {
		err = errors.New("its checksum differs, the file is damaged")
	}
	return err
}

// PinnedBytes returns the size of files that only the snapshot keeps: the state has rewritten them
// since, or their records were removed, which gone reports for a segment. It is called every few
// seconds, and there may be ten thousand queues, so it reads only the state's folder.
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
// older or broken.
func Prune(disk vfs.FS, root string, index uint64) error { return Clean(disk, root, dirName(index)) }

// Clean removes unfinished work. If keep names a snapshot, it also removes all others.
func Clean(disk vfs.FS, root, keep string) error {
	names, err := listDir(disk, root)
	if err != nil || len(names) == 0 {
		return err
	}
	removed := false
	for _, name := range names {
		_, isSnapshot := parseDirName(name)
		if name != pendingName && name != VerifyDir && !(isSnapshot && keep != "" && name != keep) {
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
