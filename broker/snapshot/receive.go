package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/durable"
)

// incomingName is the directory of a snapshot that is being received.
const incomingName = "incoming"

// Receiver receives the stream of Send and builds a snapshot from it. If anything goes wrong, no
// snapshot is added, and the existing snapshots are unchanged.
//
// The manifest and checksums are collected in buf until they are complete; file content is written
// to disk as it arrives.
type Receiver struct {
	disk vfs.FS
	root string
	want Manifest // the expected ClusterID, Applied and Term; a zero ClusterID or Applied matches any
	// create creates a file, given its path in the manifest.
	create func(path string) (syncWriter, error)

	buf       []byte
	manifest  *Manifest // nil until the manifest has arrived
	next      int       // index of the current file
	file      syncWriter
	remaining int64
	// scratch holds a copy of the caller's bytes, because vfs.File.Write may modify its argument.
	scratch []byte
	sum     hash.Hash32
	err     error // the first error; no more bytes are accepted afterwards
}

// syncWriter is the part of a file that a Receiver needs.
type syncWriter interface {
	io.WriteCloser
	Sync() error
}

// Receive begins to receive the snapshot with the given raft index (applied) and term. It removes
// the remains of an earlier attempt.
func Receive(disk vfs.FS, root string, clusterID [16]byte, applied, term uint64) (*Receiver, error) {
	if err := disk.MkdirAll(root, 0o755); err != nil {
		return nil, fmt.Errorf("receive snapshot: %w", err)
	}
	r := &Receiver{disk: disk, root: root, want: Manifest{ClusterID: clusterID, Applied: applied, Term: term}}
	r.create = func(path string) (syncWriter, error) { return disk.Create(r.path(path), vfs.WriteCategoryUnspecified) }
	if err := CleanIncoming(disk, root); err != nil {
		return nil, err
	}
	for _, part := range []string{stateName, segmentsName} {
		if err := disk.MkdirAll(r.path(part), 0o755); err != nil {
			return nil, fmt.Errorf("receive snapshot: %w", err)
		}
	}
	return r, durable.SyncDir(disk, disk.PathDir(root))
}

// CleanIncoming removes the remains of an interrupted transfer.
func CleanIncoming(disk vfs.FS, root string) error {
	if err := disk.RemoveAll(disk.PathJoin(root, incomingName)); err != nil {
		return fmt.Errorf("remove partly received snapshot: %w", err)
	}
	return nil
}

func (r *Receiver) path(name string) string {
	return r.disk.PathJoin(r.root, incomingName, r.disk.PathJoin(strings.Split(name, "/")...))
}

// Write accepts the next bytes of the stream.
func (r *Receiver) Write(b []byte) (int, error) {
	for n := 0; n < len(b); {
		if r.err != nil {
			return n, r.err
		}
		consumed, err := r.consume(b[n:])
		n += consumed
		if err != nil {
			r.err = fmt.Errorf("receive snapshot: %w", err)
		}
	}
	return len(b), r.err
}

// consume processes the bytes of b that belong to the current part of the stream.
func (r *Receiver) consume(b []byte) (int, error) {
	switch {
	case r.manifest == nil:
		return r.consumeManifest(b)
	case r.next == len(r.manifest.Files):
		return 0, errors.New("unexpected data after the last file")
	case r.file == nil:
		if err := r.openFile(); err != nil {
			return 0, err
		}
	}
	if r.remaining > 0 {
		n := int(min(int64(len(b)), r.remaining))
		r.sum.Write(b[:n])
		r.scratch = append(r.scratch[:0], b[:n]...)
		if _, err := r.file.Write(r.scratch); err != nil {
			return 0, err
		}
		r.remaining -= int64(n)
		return n, nil
	}
	n := r.fill(b, checksumLen)
	if len(r.buf) < checksumLen {
		return n, nil
	}
	return n, r.finishFile()
}

// fill appends bytes of b to buf, until buf has size bytes.
func (r *Receiver) fill(b []byte, size int) int {
	n := min(len(b), size-len(r.buf))
	r.buf = append(r.buf, b[:n]...)
	return n
}

func (r *Receiver) consumeManifest(b []byte) (int, error) {
	const headerLen = len(streamMagic) + 4
	if len(r.buf) < headerLen {
		n := r.fill(b, headerLen)
		if len(r.buf) == headerLen && string(r.buf[:len(streamMagic)]) != streamMagic {
			return n, fmt.Errorf("stream starts with %q, expected %q", r.buf[:len(streamMagic)], streamMagic)
		}
		return n, nil
	}
	size := int(binary.BigEndian.Uint32(r.buf[len(streamMagic):]))
	if size > maxManifestBytes {
		return 0, fmt.Errorf("manifest is too large (%d bytes)", size)
	}
	n := r.fill(b, headerLen+size)
	if len(r.buf) < headerLen+size {
		return n, nil
	}
	m, err := decode(r.buf[headerLen:])
	if err != nil {
		return n, fmt.Errorf("manifest: %w", err)
	}
	switch none := [16]byte{}; {
	case r.want.ClusterID != none && m.ClusterID != r.want.ClusterID:
		return n, fmt.Errorf("snapshot has cluster ID %x, but this node has %x", m.ClusterID, r.want.ClusterID)
	case r.want.Applied != 0 && (m.Applied != r.want.Applied || m.Term != r.want.Term):
		return n, fmt.Errorf("snapshot has index %d and term %d, expected index %d and term %d",
			m.Applied, m.Term, r.want.Applied, r.want.Term)
	}
	if err := r.checkFits(m); err != nil {
		return n, err
	}
	r.manifest = m
	r.buf = nil
	return n, nil
}

// checkFits rejects a snapshot that is larger than the free space. Such a transfer would fail only
// once it had filled the disk. Any other write at that moment would fail too, and stop the node.
func (r *Receiver) checkFits(m *Manifest) error {
	if r.disk == nil { // Verify stores nothing
		return nil
	}
	usage, err := r.disk.GetDiskUsage(r.root)
	if err != nil {
		return nil // the file system does not report its free space
	}
	if size := StreamSize(m); uint64(size) > usage.AvailBytes {
		return fmt.Errorf("%w: the snapshot has %d bytes, but only %d are free", syscall.ENOSPC, size, usage.AvailBytes)
	}
	return nil
}

// openFile creates the next file of the manifest.
func (r *Receiver) openFile() (err error) {
	f := r.manifest.Files[r.next]
	if subdir, name, found := strings.Cut(f.Path, "/"); found && (strings.Contains(name, "/") ||
		(subdir != stateName && subdir != segmentsName)) {
		return fmt.Errorf("unexpected file %s in manifest", f.Path)
	}
	r.file, err = r.create(f.Path)
	r.remaining = f.Length
	r.sum = crc32.New(crc32.MakeTable(crc32.Castagnoli))
	return err
}

// finishFile verifies the checksum in buf and makes the file durable.
func (r *Receiver) finishFile() error {
	f := r.manifest.Files[r.next]
	got := binary.BigEndian.Uint32(r.buf)
	r.buf = r.buf[:0]
	err := r.file.Sync()
	err = errors.Join(err, r.file.Close())
	r.file = nil
	r.next++
	if err == nil && got != r.sum.Sum32() {
		return fmt.Errorf("%s was corrupted in transit or in storage: checksum mismatch", f.Path)
	}
	if err == nil && f.HasChecksum && f.Checksum != r.sum.Sum32() {
		return fmt.Errorf("%s is corrupt on the sender: checksum mismatch", f.Path)
	}
	return err
}

// checkComplete fails unless the whole stream has arrived intact.
func (r *Receiver) checkComplete() error {
	if r.err == nil && (r.manifest == nil || r.next < len(r.manifest.Files)) {
		r.err = errors.New("receive snapshot: stream ended early, it is truncated")
	}
	return r.err
}

// Finish makes the received snapshot complete and durable, and returns it. The snapshot is still in
// its temporary directory.
func (r *Receiver) Finish() (Info, error) {
	if err := r.checkComplete(); err != nil {
		return Info{}, errors.Join(err, r.Abort())
	}
	for _, part := range []string{stateName, segmentsName} {
		if err := durable.SyncDir(r.disk, r.path(part)); err != nil {
			return Info{}, err
		}
	}
	found := Describe(r.disk, r.root, r.manifest)
	found.Dir = r.disk.PathJoin(r.root, incomingName)
	return found, durable.WriteFile(r.disk, found.Dir, manifestName, r.manifest.encode())
}

// Commit durably renames the snapshot to its final name. Call Finish first.
func (r *Receiver) Commit() error {
	to := r.disk.PathJoin(r.root, dirName(r.manifest.Applied))
	if err := r.disk.RemoveAll(to); err != nil {
		return fmt.Errorf("receive snapshot: %w", err)
	}
	if err := r.disk.Rename(r.disk.PathJoin(r.root, incomingName), to); err != nil {
		return fmt.Errorf("receive snapshot: %w", err)
	}
	return durable.SyncDir(r.disk, r.root)
}

// Abort removes everything that was received.
func (r *Receiver) Abort() error {
	if r.file != nil {
		if err := r.file.Close(); err != nil {
			return err
		}
		r.file = nil
	}
	return CleanIncoming(r.disk, r.root)
}
