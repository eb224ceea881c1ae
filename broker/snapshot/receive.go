package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/durable"
)

// incomingName is the folder of a snapshot that is being received.
const incomingName = "incoming"

// Incoming receives the stream of Send and builds a snapshot from it. If anything goes wrong, no
// snapshot was added, and the existing ones are unchanged.
//
// Lists and checksums are collected in head until they are complete; file content is written to
// disk as it arrives.
type Incoming struct {
	disk vfs.FS
	root string
	want Manifest // the expected Seed (zeros: any), Applied and Term

	head     []byte
	manifest *Manifest // nil until the list of files has arrived
	next     int       // index of the current file
	file     vfs.File
	rest     int64
	piece    []byte // a copy: a vfs.File may change the bytes that it is given, but those belong to the caller of Write
	sum      hash.Hash32
	err      error // the first error: nothing is accepted after it
}

// Receive begins to receive the snapshot of an entry. It removes the remains of an earlier attempt.
func Receive(disk vfs.FS, root string, seed [16]byte, applied, term uint64) (*Incoming, error) {
	if err := disk.MkdirAll(root, 0o755); err != nil {
		return nil, fmt.Errorf("receive a snapshot: %w", err)
	}
	in := &Incoming{disk: disk, root: root, want: Manifest{Seed: seed, Applied: applied, Term: term}}
	if err := CleanIncoming(disk, root); err != nil {
		return nil, err
	}
	for _, part := range []string{stateName, segmentsName} {
		if err := disk.MkdirAll(in.path(part), 0o755); err != nil {
			return nil, fmt.Errorf("receive a snapshot: %w", err)
		}
	}
	return in, durable.SyncDir(disk, disk.PathDir(root))
}

// CleanIncoming removes the remains of an interrupted transfer.
func CleanIncoming(disk vfs.FS, root string) error {
	if err := disk.RemoveAll(disk.PathJoin(root, incomingName)); err != nil {
		return fmt.Errorf("remove a snapshot that did not come in whole: %w", err)
	}
	return nil
}

func (in *Incoming) path(name string) string {
	return in.disk.PathJoin(in.root, incomingName, in.disk.PathJoin(strings.Split(name, "/")...))
}

// Write accepts the next bytes of the stream.
func (in *Incoming) Write(b []byte) (int, error) {
	for n := 0; n < len(b); {
		if in.err != nil {
			return n, in.err
		}
		took, err := in.take(b[n:])
		n += took
		if err != nil {
			in.err = fmt.Errorf("receive a snapshot: %w", err)
		}
	}
	return len(b), in.err
}

// take consumes the bytes of b that belong to the current part of the stream.
func (in *Incoming) take(b []byte) (int, error) {
	switch {
	case in.manifest == nil:
		return in.takeList(b)
	case in.next == len(in.manifest.Files):
		return 0, errors.New("bytes behind its end")
	case in.file == nil:
		if err := in.open(); err != nil {
			return 0, err
		}
	}
	if in.rest > 0 {
		n := int(min(int64(len(b)), in.rest))
		in.sum.Write(b[:n])
		in.piece = append(in.piece[:0], b[:n]...)
		if _, err := in.file.Write(in.piece); err != nil {
			return 0, err
		}
		in.rest -= int64(n)
		return n, nil
	}
	n := in.fill(b, sumBytes)
	if len(in.head) < sumBytes {
		return n, nil
	}
	return n, in.end()
}

// fill appends bytes of b to head, until head has size bytes.
func (in *Incoming) fill(b []byte, size int) int {
	n := min(len(b), size-len(in.head))
	in.head = append(in.head, b[:n]...)
	return n
}

func (in *Incoming) takeList(b []byte) (int, error) {
	const before = len(streamHead) + 4
	if len(in.head) < before {
		n := in.fill(b, before)
		if len(in.head) == before && string(in.head[:len(streamHead)]) != streamHead {
			return n, fmt.Errorf("it begins with %q, this binary reads %q", in.head[:len(streamHead)], streamHead)
		}
		return n, nil
	}
	size := int(binary.BigEndian.Uint32(in.head[len(streamHead):]))
	if size > maxText {
		return 0, fmt.Errorf("a list of files of %d bytes", size)
	}
	n := in.fill(b, before+size)
	if len(in.head) < before+size {
		return n, nil
	}
	m, err := decode(in.head[before:])
	if err != nil {
		return n, fmt.Errorf("the list of its files: %w", err)
	}
	switch none := [16]byte{}; {
	case in.want.Seed != none && m.Seed != in.want.Seed:
		return n, fmt.Errorf("it is of the cluster with the seed %x, this node is of %x", m.Seed, in.want.Seed)
	case m.Applied != in.want.Applied || m.Term != in.want.Term:
		return n, fmt.Errorf("it stands at entry %d of term %d, entry %d of term %d was announced",
			m.Applied, m.Term, in.want.Applied, in.want.Term)
	}
	in.manifest = m
	in.head = nil
	return n, nil
}

// open begins the next file. An empty file only lacks its checksum.
func (in *Incoming) open() (err error) {
	f := in.manifest.Files[in.next]
	if folder, name, found := strings.Cut(f.Path, "/"); found && (strings.Contains(name, "/") ||
		folder != stateName && folder != segmentsName) {
		return fmt.Errorf("a file %s, which is no part of a snapshot", f.Path)
	}
	in.file, err = in.disk.Create(in.path(f.Path), vfs.WriteCategoryUnspecified)
	in.rest, in.sum = f.Length, crc32.New(crc32.MakeTable(crc32.Castagnoli))
	return err
}

// end verifies the checksum in head and makes the file durable.
func (in *Incoming) end() error {
	f := in.manifest.Files[in.next]
	got := binary.BigEndian.Uint32(in.head)
	in.head = in.head[:0]
	err := in.file.Sync()
	err = errors.Join(err, in.file.Close())
	in.file = nil
	in.next++
	if err == nil && got != in.sum.Sum32() {
		return fmt.Errorf("%s was damaged on its way: its checksum differs", f.Path)
	}
	if err == nil && f.Summed && f.Sum != in.sum.Sum32() {
		return fmt.Errorf("%s is damaged where it comes from: its checksum differs", f.Path)
	}
	return err
}

// Whole makes the received snapshot complete and durable, and returns it. It is still in its
// temporary folder.
func (in *Incoming) Whole() (Found, error) {
	if in.err == nil && (in.manifest == nil || in.next < len(in.manifest.Files)) {
		in.err = errors.New("receive a snapshot: it broke off")
	}
	if in.err != nil {
		return Found{}, errors.Join(in.err, in.Drop())
	}
	for _, part := range []string{stateName, segmentsName} {
		if err := durable.SyncDir(in.disk, in.path(part)); err != nil {
			return Found{}, err
		}
	}
	found := At(in.disk, in.root, in.manifest)
	found.Dir = in.disk.PathJoin(in.root, incomingName)
	return found, durable.WriteFile(in.disk, found.Dir, manifestName, in.manifest.encode())
}

// Keep makes it one of the folder's snapshots, durably. Call Whole first.
func (in *Incoming) Keep() error {
	to := in.disk.PathJoin(in.root, folderName(in.manifest.Applied))
	if err := in.disk.RemoveAll(to); err != nil {
		return fmt.Errorf("receive a snapshot: %w", err)
	}
	if err := in.disk.Rename(in.disk.PathJoin(in.root, incomingName), to); err != nil {
		return fmt.Errorf("receive a snapshot: %w", err)
	}
	return durable.SyncDir(in.disk, in.root)
}

// Drop removes everything that was received.
func (in *Incoming) Drop() error {
	if in.file != nil {
		if err := in.file.Close(); err != nil {
			return err
		}
		in.file = nil
	}
	return CleanIncoming(in.disk, in.root)
}
