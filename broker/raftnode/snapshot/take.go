package snapshot

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/base/durable"
)

// Source is the running node of which a snapshot is taken.
type Source struct {
	FS       vfs.FS
	Format   string // path of the data directory's FORMAT file
	Root     string // directory of the snapshots; created if missing
	Latest   uint64 // raft index of the newest complete snapshot, or 0; Take does not repeat it
	State    *state.State
	Segments *segment.Store
	Meta     func(index uint64) (raftnode.SnapshotMeta, error) // describes an entry of the raft log
}

// ErrNoLinks means that the file system has no hard links: a snapshot would have to copy
// everything.
var ErrNoLinks = errors.New("snapshots and raft log truncation are disabled because the file system does not " +
	"support hard links: move the data directory to one that does")

// ErrState means that the files of the state could not be copied or read.
var ErrState = errors.New("cannot copy the state")

// Take takes a snapshot of everything that is applied at the time of the call, or a little later.
// It returns the manifest once the snapshot is durable, or nil if nothing was applied since
// Source.Latest. Take copies no records, and may run concurrently with everything else. After an
// error, no snapshot was added.
func Take(s Source) (*Manifest, error) {
	m, err := s.take()
	if m == nil || err != nil {
		return nil, errors.Join(err, Clean(s.FS, s.Root, ""))
	}
	return m, nil
}

func (s Source) take() (*Manifest, error) {
	if err := s.prepareDir(); err != nil {
		return nil, err
	}

	dir := s.FS.PathJoin(s.Root, pendingName)
	if err := s.State.Checkpoint(s.FS.PathJoin(dir, stateName)); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	}
	pos, err := state.ReadPosition(s.FS, s.FS.PathJoin(dir, stateName))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	}
	if pos.Applied == s.Latest {
		return nil, nil
	}

	meta, err := s.Meta(pos.Applied)
	if err != nil {
		return nil, err
	}
	m := &Manifest{
		ClusterID:    pos.ClusterID,
		Applied:      pos.Applied,
		Term:         meta.Term,
		MembersIndex: meta.MembersIndex,
		Members:      meta.Members,
	}

	if err := s.linkSegments(dir, pos.Tails, m); err != nil {
		return nil, err
	}
	if err := s.listState(dir, m); err != nil {
		return nil, err
	}
	slices.SortFunc(m.Files, func(a, b File) int { return cmp.Compare(a.Path, b.Path) })
	return m, s.finish(dir, m)
}

// prepareDir creates an empty directory for the new snapshot. It removes the remains of earlier
// attempts.
func (s Source) prepareDir() error {
	if _, err := s.FS.Stat(s.Root); errors.Is(err, fs.ErrNotExist) {
		if err := s.FS.MkdirAll(s.Root, 0o755); err != nil {
			return fmt.Errorf("create %s: %w", s.Root, err)
		}
		if err := durable.SyncDir(s.FS, s.FS.PathDir(s.Root)); err != nil {
			return err
		}
	} else if err != nil {
		return fmt.Errorf("snapshots: %w", err)
	}
	if err := Clean(s.FS, s.Root, ""); err != nil {
		return err
	}

	dir := s.FS.PathJoin(s.Root, pendingName)
	if err := s.FS.MkdirAll(s.FS.PathJoin(dir, segmentsName), 0o755); err != nil {
		return fmt.Errorf("create %s: %w", dir, err)
	}
	// Check for hard links first, because pebble would silently copy what it cannot link.
	if err := s.FS.Link(s.Format, s.FS.PathJoin(dir, formatName)); err != nil {
		return fmt.Errorf("%w (%w)", ErrNoLinks, err)
	}
	return nil
}

func (s Source) linkSegments(dir string, tails []state.QueueTail, m *Manifest) error {
	subdir := s.FS.PathJoin(dir, segmentsName)
	for _, t := range tails {
		links, err := s.Segments.Link(t.Queue, t.Tail, t.Dropped, subdir)
		if err != nil {
			return err
		}
		for _, l := range links {
			m.Files = append(m.Files, File{Path: segmentsName + "/" + l.Name, Length: l.Length})
		}
	}
	return durable.SyncDir(s.FS, subdir)
}

// listState adds pebble's files and FORMAT to the manifest. It also syncs the files that are not
// hard links, rather than rely on pebble for that.
func (s Source) listState(dir string, m *Manifest) error {
	names, err := s.FS.List(s.FS.PathJoin(dir, stateName))
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}

	for _, name := range names {
		if name == "LOCK" { // pebble created this file when ReadPosition opened the checkpoint
			continue
		}
		f, err := s.describe(s.FS.PathJoin(dir, stateName, name))
		if err != nil {
			return err
		}
		f.Path = stateName + "/" + name
		m.Files = append(m.Files, f)
	}

	f, err := s.describe(s.FS.PathJoin(dir, formatName))
	if err != nil {
		return err
	}
	f.Path = formatName
	m.Files = append(m.Files, f)
	return durable.SyncDir(s.FS, s.FS.PathJoin(dir, stateName))
}

// isImmutable reports whether pebble never changes this file of the state. The snapshot shares such
// files through hard links.
func isImmutable(name string) bool {
	return strings.HasSuffix(name, ".sst") || strings.HasSuffix(name, ".blob")
}

func (s Source) describe(path string) (File, error) {
	if isImmutable(path) {
		info, err := s.FS.Stat(path)
		if err != nil {
			return File{}, fmt.Errorf("snapshot: %w", err)
		}
		return File{Length: info.Size()}, nil
	}

	f, err := s.FS.Open(path)
	if err != nil {
		return File{}, fmt.Errorf("snapshot: %w", err)
	}
	text, err := io.ReadAll(f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return File{}, fmt.Errorf("snapshot: read %s: %w", path, err)
	}
	return File{Length: int64(len(text)), HasChecksum: true, Checksum: checksum(text)}, nil
}

// finish writes the manifest and gives the snapshot its final name.
func (s Source) finish(dir string, m *Manifest) error {
	if err := durable.WriteFile(s.FS, dir, manifestName, m.Encode()); err != nil {
		return err
	}
	to := s.FS.PathJoin(s.Root, dirName(m.Applied))
	// Any existing snapshot at this index is corrupt. Otherwise it would be Source.Latest, and Take
	// would have stopped earlier.
	if err := s.FS.RemoveAll(to); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	if err := s.FS.Rename(dir, to); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	return durable.SyncDir(s.FS, s.Root)
}
