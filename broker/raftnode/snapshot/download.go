package snapshot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/raftnode/raftlog"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/durable"
	"queen/stages/record"
)

// Sender is the node from which a snapshot is downloaded. Paths are those of the manifest.
type Sender interface {
	// Digest calls the function Digest on the sender.
	Digest(ctx context.Context, path string, length int64) (end int64, digest []byte, err error)
	// Read returns some bytes of a file of the state, from off on.
	Read(ctx context.Context, path string, off int64) ([]byte, error)
	// Repair makes a segment complete, as segment.File.Repair does. It fails unless the sender was
	// available throughout.
	Repair(ctx context.Context, f segment.File, keeps func(record.Header) bool) (segment.RepairResult, error)
}

// Download builds another node's snapshot from the files that this node has, and fetches only the rest.
// What an attempt has fetched stays on disk. The next attempt continues from there, even if it is for a
// later snapshot, from another node, or after a restart.
//
// Download deletes the segments that the snapshot does not have, so the node must not use its own
// state afterwards.
type Download struct {
	FS       vfs.FS
	Root     string         // directory of the snapshots
	Segments *segment.Store // the node's own segments; only their paths are used

	Fetched int64        // bytes, of all attempts
	Damaged []segment.ID // segments of the last attempt for which no good copy was available

	intact map[File]bool // segments that an earlier attempt has completed
}

// Compare fails with raftlog.ErrDiverged if a segment of this node has other appends than the same
// segment of the snapshot. It changes nothing.
func (d *Download) Compare(ctx context.Context, m *Manifest, from Sender) error {
	for _, f := range m.Files {
		own, ok := segmentFile(d.FS, "", f)
		if !ok || d.intact[f] {
			continue
		}
		if own.Path = d.path(f.Path); !d.exists(own.Path) {
			own.Path, _ = d.Segments.Paths(segment.ID{Queue: own.Queue, Seg: own.Seg})
		}
		if err := compareSegment(ctx, own, f.Path, from); err != nil {
			return err
		}
	}
	return nil
}

func compareSegment(ctx context.Context, own segment.File, path string, from Sender) error {
	end, digest, err := own.Digest(ctx)
	if err != nil || end == 0 {
		return err
	}
	theirEnd, theirs, err := from.Digest(ctx, path, end)
	if err == nil && theirEnd < end { // the sender's copy is damaged there
		own.Length = theirEnd
		_, digest, err = own.Digest(ctx)
	}
	if err == nil && !bytes.Equal(digest, theirs) {
		return fmt.Errorf("%s has other appends than the leader's copy: %w", own.Path, raftlog.ErrDiverged)
	}
	return err
}

// Fetch makes the snapshot complete and durable, and returns it. The snapshot is still in its temporary
// directory: see Commit. Call Compare first.
func (d *Download) Fetch(ctx context.Context, m *Manifest, from Sender) (Info, error) {
	d.Damaged = nil
	if err := d.prepare(m); err != nil {
		return Info{}, err
	}

	for _, f := range m.Files {
		if !strings.HasPrefix(f.Path, segmentsName+"/") {
			if err := d.fetchFile(ctx, f, from); err != nil {
				return Info{}, fmt.Errorf("%s: %w", f.Path, err)
			}
		}
	}
	if err := d.fetchSegments(ctx, m, from); err != nil {
		return Info{}, err
	}

	for i, f := range m.Files {
		// The indexes were built here, and the sender's may have a wrong length.
		if info, err := d.FS.Stat(d.path(f.Path)); err == nil && strings.HasSuffix(f.Path, ".idx") {
			m.Files[i].Length = info.Size()
		}
	}
	return finishIncoming(d.FS, d.Root, m)
}

func (d *Download) path(name string) string { return incomingPath(d.FS, d.Root, name) }

func (d *Download) exists(path string) bool {
	_, err := d.FS.Stat(path)
	return err == nil
}

// prepare links the files that the snapshot shares with this node, and deletes all other segments and
// snapshots. It fails if the rest of the snapshot does not fit on the disk.
func (d *Download) prepare(m *Manifest) error {
	if err := createIncoming(d.FS, d.Root); err != nil {
		return err
	}
	if err := Clean(d.FS, d.Root, incomingName); err != nil {
		return err
	}

	wanted := make(map[string]bool, len(m.Files))
	for _, f := range m.Files {
		wanted[f.Path] = true
	}
	for _, part := range []string{stateName, segmentsName} {
		names, err := d.FS.List(d.path(part))
		for _, name := range names {
			if err == nil && !wanted[part+"/"+name] {
				err = d.FS.Remove(d.path(part + "/" + name))
			}
		}
		if err != nil {
			return err
		}
	}

	isWanted := func(name string) bool { return wanted[segmentsName+"/"+name] }
	if err := d.Segments.LinkOrRemove(d.path(segmentsName), isWanted); err != nil {
		return err
	}

	missing := int64(0)
	for _, f := range m.Files {
		missing += f.Length
		if info, err := d.FS.Stat(d.path(f.Path)); err == nil {
			missing -= min(info.Size(), f.Length)
		}
	}
	return checkFits(d.FS, d.Root, missing)
}

// fetchFile fetches a file of the state, unless an earlier attempt has done so.
func (d *Download) fetchFile(ctx context.Context, f File, from Sender) error {
	_, want, err := from.Digest(ctx, f.Path, f.Length)
	if err != nil {
		return err
	}

	path := d.path(f.Path)
	isComplete := func() bool {
		_, got, err := Digest(ctx, d.FS, d.path(""), f)
		return err == nil && bytes.Equal(got, want) && f.check(d.FS, path) == nil
	}
	if isComplete() {
		return syncFile(d.FS, path)
	}

	w, err := d.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	for off := int64(0); off < f.Length && err == nil; {
		var b []byte
		if b, err = from.Read(ctx, f.Path, off); err == nil && len(b) == 0 {
			err = io.ErrUnexpectedEOF
		}
		off += int64(len(b))
		d.Fetched += int64(len(b))
		if err == nil {
			_, err = w.Write(b)
		}
	}

	if err := errors.Join(err, w.Sync(), w.Close()); err != nil {
		return err
	}
	if !isComplete() {
		return errors.New("corrupt on the sender or in transit: checksum mismatch")
	}
	return nil
}

// fetchSegments verifies and completes all segments, and builds their indexes. The state is there already.
func (d *Download) fetchSegments(ctx context.Context, m *Manifest, from Sender) error {
	removed, err := ReadRemoved(d.FS, d.path(""))
	if err != nil {
		return err
	}
	if d.intact == nil {
		d.intact = map[File]bool{}
	}

	for _, f := range m.Files {
		file, ok := m.Segment(d.FS, d.path(""), f)
		if !ok || (d.intact[f] && (file.Index == "" || d.exists(file.Index)) && d.exists(file.Path)) {
			continue
		}

		result, err := from.Repair(ctx, file, removed[file.Queue].Keeps)
		d.Fetched += result.Written
		if err != nil {
			return err
		}
		if len(result.Damaged) > 0 {
			d.Damaged = append(d.Damaged, segment.ID{Queue: file.Queue, Seg: file.Seg})
		}

		// An interrupted attempt may have written the files without syncing them.
		if err := errors.Join(syncFile(d.FS, file.Path), syncFile(d.FS, file.Index)); err != nil {
			return err
		}
		d.intact[f] = len(result.Damaged) == 0
	}
	return nil
}

// syncFile syncs a file. An empty path is ignored.
func syncFile(disk vfs.FS, path string) error {
	if path == "" {
		return nil
	}
	f, err := disk.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// ReadRemoved returns which records the state of the snapshot in dir has removed.
func ReadRemoved(disk vfs.FS, dir string) (map[record.QueueID]retention.Removed, error) {
	pos, err := state.ReadPosition(disk, disk.PathJoin(dir, stateName))
	removed := make(map[record.QueueID]retention.Removed, len(pos.Tails))
	for _, t := range pos.Tails {
		removed[t.Queue] = t.Removed
	}
	return removed, err
}

// Digest returns the SHA-256 of the first f.Length bytes of a file of the snapshot in dir. For a segment,
// it returns the results of segment.File.Digest.
func Digest(ctx context.Context, disk vfs.FS, dir string, f File) (end int64, digest []byte, _ error) {
	if file, ok := segmentFile(disk, dir, f); ok {
		return file.Digest(ctx)
	}
	r, err := disk.Open(f.In(disk, dir))
	if err != nil {
		return 0, nil, err
	}
	sum := sha256.New()
	_, err = io.CopyN(sum, r, f.Length)
	return f.Length, sum.Sum(nil), errors.Join(err, r.Close())
}

// In returns the path of the file, for a snapshot in dir.
func (f File) In(disk vfs.FS, dir string) string {
	return disk.PathJoin(append([]string{dir}, strings.Split(f.Path, "/")...)...)
}

// SegmentPath returns the path that a manifest has for a segment.
func SegmentPath(id segment.ID) string { return segmentsName + "/" + id.LinkName() }

// File returns the file with this path.
func (m *Manifest) File(path string) (File, bool) {
	i, found := slices.BinarySearchFunc(m.Files, path, func(f File, path string) int {
		return strings.Compare(f.Path, path)
	})
	if !found {
		return File{}, false
	}
	return m.Files[i], true
}

// Segment describes a file of the snapshot in dir, with its index. ok is false if f is not a segment.
func (m *Manifest) Segment(disk vfs.FS, dir string, f File) (file segment.File, ok bool) {
	file, ok = segmentFile(disk, dir, f)
	if index, sealed := m.File(strings.TrimSuffix(f.Path, ".seg") + ".idx"); ok && sealed {
		file.Index = index.In(disk, dir)
	}
	return file, ok
}

func segmentFile(disk vfs.FS, dir string, f File) (_ segment.File, ok bool) {
	queue, seg, ok := parseSegment(f.Path)
	file := segment.File{FS: disk, Path: f.In(disk, dir), Queue: queue, Seg: seg, Length: f.Length}
	return file, ok && strings.HasSuffix(f.Path, ".seg")
}

// incomingName is the directory of a snapshot that is being received.
const incomingName = "incoming"

func incomingPath(disk vfs.FS, root, name string) string {
	return File{Path: name}.In(disk, disk.PathJoin(root, incomingName))
}

func createIncoming(disk vfs.FS, root string) error {
	for _, part := range []string{stateName, segmentsName} {
		if err := disk.MkdirAll(incomingPath(disk, root, part), 0o755); err != nil {
			return fmt.Errorf("receive snapshot: %w", err)
		}
	}
	return durable.SyncDir(disk, disk.PathDir(root))
}

// CleanIncoming removes the remains of an interrupted transfer.
func CleanIncoming(disk vfs.FS, root string) error {
	if err := disk.RemoveAll(disk.PathJoin(root, incomingName)); err != nil {
		return fmt.Errorf("remove partly received snapshot: %w", err)
	}
	return nil
}

// checkFits fails if fewer than size bytes are free. Without the check, a transfer would fail only once
// it had filled the disk. Any other write at that moment would fail too, and stop the node.
func checkFits(disk vfs.FS, root string, size int64) error {
	usage, err := disk.GetDiskUsage(root)
	if err == nil && uint64(size) > usage.AvailBytes { // not every file system reports its free space
		return fmt.Errorf("%w: the snapshot needs %d more bytes, but only %d are free",
			syscall.ENOSPC, size, usage.AvailBytes)
	}
	return nil
}

// finishIncoming adds the manifest to the files of a received snapshot, durably.
func finishIncoming(disk vfs.FS, root string, m *Manifest) (Info, error) {
	for _, part := range []string{stateName, segmentsName} {
		if err := durable.SyncDir(disk, incomingPath(disk, root, part)); err != nil {
			return Info{}, err
		}
	}
	found := Describe(disk, root, m)
	found.Dir = disk.PathJoin(root, incomingName)
	return found, durable.WriteFile(disk, found.Dir, manifestName, m.Encode())
}

// Commit durably gives a received snapshot its final name.
func Commit(disk vfs.FS, received Info) error {
	root := disk.PathDir(received.Dir)
	to := disk.PathJoin(root, received.Name)
	if err := disk.RemoveAll(to); err != nil {
		return fmt.Errorf("receive snapshot: %w", err)
	}
	if err := disk.Rename(received.Dir, to); err != nil {
		return fmt.Errorf("receive snapshot: %w", err)
	}
	return durable.SyncDir(disk, root)
}
