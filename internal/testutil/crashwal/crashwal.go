// Package crashwal is an in-memory disk for github.com/hashicorp/raft-wal that can crash. It tracks
// for every byte and every directory entry whether it was synced, and CrashClone returns the disk
// that a machine would find after a power cut.
//
// The disk is for tests that run the raft log within one process, such as the broker's simulation.
// There are no files and no fsync, and a crash can come at any moment. The disk gives the same
// durability guarantees as raft-wal's fs package and broker/raftnode/raftlog's meta file. It does not
// simulate read errors or a full disk.
//
// Read FS, then CrashClone.
package crashwal

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// Dir is the disk's only directory. SegmentSize is the segment size used by Open, kept small to
// exercise rotation and save memory.
const (
	Dir         = "raft"
	SegmentSize = 256 << 10
)

// Op is an operation on the disk.
type Op string

// The operations reported to a hook.
const (
	Create      Op = "create"
	Write       Op = "write"
	Sync        Op = "sync"
	Delete      Op = "delete"
	CommitState Op = "commit state" // raft-wal's own state
	SetStable   Op = "set stable"   // raft's term and vote
)

// Event is a possible crash point, just before (Done is false) or just after an operation.
type Event struct {
	Op   Op
	Name string // file, or stable key
	Done bool
}

// FS is a types.VFS with an attached MetaStore. It is safe for concurrent use.
//
// Durability follows raft-wal's fs package on a journaling file system:
//
//   - File data is durable after Sync on any writable handle. Until then each 512-byte sector may
//     or may not survive.
//   - File length is durable with the data: a preallocated file that was never synced may be empty.
//   - A new name is durable after the first Sync on a handle from Create, or after any Delete. Both
//     sync the whole directory; Sync on a handle from OpenWriter does not.
//   - A deletion is durable when Delete returns.
//   - A meta store update is atomic, and durable when the call returns.
type FS struct {
	hook func(Event)

	mu     sync.Mutex
	live   map[string]*file // names that a reader sees
	synced map[string]*file // names that survive a crash
	meta   meta
}

var (
	_ types.VFS          = (*FS)(nil)
	_ types.WritableFile = (*writer)(nil)
	_ types.ReadableFile = (*reader)(nil)
)

// New returns an empty disk. hook, if not nil, is called at every crash point, by the goroutine
// that changes the disk. No lock is held, so hook may call CrashClone.
func New(hook func(Event)) *FS {
	return &FS{hook: hook, live: make(map[string]*file), synced: make(map[string]*file), meta: newMeta()}
}

// Open opens the raft log on the disk, as a process does at its start.
func Open(disk *FS) (*wal.WAL, error) {
	w, err := wal.Open(Dir,
		wal.WithSegmentFiler(segment.NewFiler(Dir, disk)),
		wal.WithMetaStore(disk.Meta()),
		wal.WithSegmentSize(SegmentSize),
		wal.WithLogger(hclog.NewNullLogger()))
	if err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	return w, nil
}

// file is one file's bytes. All fields are guarded by FS.mu.
type file struct {
	data   []byte   // what a reader sees
	synced []byte   // what survives a crash
	dirty  []extent // what was written since the last Sync, in order
}

type extent struct{ off, end int }

func (f *file) sync() {
	for len(f.synced) < len(f.data) {
		f.synced = append(f.synced, make([]byte, len(f.data)-len(f.synced))...)
	}
	for _, e := range f.dirty {
		copy(f.synced[e.off:e.end], f.data[e.off:e.end])
	}
	f.dirty = nil
}

// mutate runs change, and calls the hook before and after it.
func (d *FS) mutate(op Op, name string, change func() error) error {
	d.emit(Event{Op: op, Name: name})
	d.mu.Lock()
	err := change()
	d.mu.Unlock()
	d.emit(Event{Op: op, Name: name, Done: true})
	return err
}

func (d *FS) emit(e Event) {
	if d.hook != nil {
		d.hook(e)
	}
}

// syncDir makes the directory durable. The caller holds mu.
func (d *FS) syncDir() {
	clear(d.synced)
	maps.Copy(d.synced, d.live)
}

func pathError(op, name string, err error) error { return &fs.PathError{Op: op, Path: name, Err: err} }

func checkDir(op, dir string) error {
	if dir != Dir {
		return pathError(op, dir, fs.ErrNotExist)
	}
	return nil
}

// ListDir implements types.VFS.
func (d *FS) ListDir(dir string) ([]string, error) {
	if err := checkDir("open", dir); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.live)), nil
}

// Create implements types.VFS. The file is preallocated to size.
func (d *FS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	if err := checkDir("open", dir); err != nil {
		return nil, err
	}

	var f *file
	err := d.mutate(Create, name, func() error {
		if d.live[name] != nil {
			return pathError("open", name, fs.ErrExist)
		}
		f = &file{data: make([]byte, size)}
		d.live[name] = f
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &writer{reader: reader{d: d, f: f}, name: name, created: true}, nil
}

// Delete implements types.VFS. Like raft-wal's own Delete, it syncs the directory.
func (d *FS) Delete(dir, name string) error {
	if err := checkDir("remove", dir); err != nil {
		return err
	}
	return d.mutate(Delete, name, func() error {
		if d.live[name] == nil {
			return pathError("remove", name, fs.ErrNotExist)
		}
		delete(d.live, name)
		d.syncDir()
		return nil
	})
}

func (d *FS) find(dir, name string) (*file, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := d.live[name]
	if f == nil || dir != Dir {
		return nil, pathError("open", name, fs.ErrNotExist)
	}
	return f, nil
}

// OpenReader implements types.VFS.
func (d *FS) OpenReader(dir, name string) (types.ReadableFile, error) {
	f, err := d.find(dir, name)
	if err != nil {
		return nil, err
	}
	return &reader{d: d, f: f}, nil
}

// OpenWriter implements types.VFS.
func (d *FS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.find(dir, name)
	if err != nil {
		return nil, err
	}
	return &writer{reader: reader{d: d, f: f}, name: name}, nil
}

type reader struct {
	d *FS
	f *file
}

func (r *reader) Close() error { return nil }

func (r *reader) ReadAt(b []byte, off int64) (int, error) {
	if off < 0 {
		return 0, errors.New("negative offset")
	}
	r.d.mu.Lock()
	defer r.d.mu.Unlock()
	if off >= int64(len(r.f.data)) {
		return 0, io.EOF
	}
	n := copy(b, r.f.data[off:])
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

type writer struct {
	reader
	name    string
	created bool // the handle comes from Create, so its first Sync also syncs the directory
}

func (w *writer) WriteAt(b []byte, off int64) (int, error) {
	if off < 0 {
		return 0, errors.New("negative offset")
	}
	return len(b), w.d.mutate(Write, w.name, func() error {
		f := w.f
		end := int(off) + len(b)
		if grow := end - len(f.data); grow > 0 {
			f.data = append(f.data, make([]byte, grow)...)
		}
		copy(f.data[off:], b)
		f.dirty = append(f.dirty, extent{off: int(off), end: end})
		return nil
	})
}

func (w *writer) Sync() error {
	return w.d.mutate(Sync, w.name, func() error {
		w.f.sync()
		if w.created {
			w.created = false
			w.d.syncDir()
		}
		return nil
	})
}

// sectorSize is the number of bytes that a disk writes completely or not at all.
const sectorSize = 512

// CrashClone returns the disk as a crash at this point would leave it. Durable data survives. Each
// unsynced name, sector and pending commit survives with the given probability in percent; rng may
// be nil if percent is 0. The clone sends its events to hook, and d remains usable.
func (d *FS) CrashClone(percent int, rng *rand.Rand, hook func(Event)) *FS {
	keep := func() bool { return percent > 0 && rng.IntN(100) < percent }
	d.mu.Lock()
	defer d.mu.Unlock()
	c := New(hook)
	c.meta = d.meta.clone(keep)

	names := slices.AppendSeq(slices.Collect(maps.Keys(d.live)), maps.Keys(d.synced))
	slices.Sort(names) // a seed gives the same clone each time

	for _, name := range slices.Compact(names) {
		f := d.synced[name]
		if f == nil {
			f = d.live[name]
			if !keep() {
				continue
			}
		}
		c.live[name] = f.clone(keep)
	}

	c.syncDir()
	return c
}

func (f *file) clone(keep func() bool) *file {
	data := slices.Clone(f.synced)
	if len(f.data) > len(data) && keep() { // the length may survive without the data
		data = append(data, make([]byte, len(f.data)-len(data))...)
	}

	for _, e := range f.dirty {
		for off := e.off; off < e.end; off = (off/sectorSize + 1) * sectorSize {
			end := min((off/sectorSize+1)*sectorSize, e.end)
			if !keep() {
				continue
			}
			if grow := end - len(data); grow > 0 {
				data = append(data, make([]byte, grow)...)
			}
			copy(data[off:end], f.data[off:end])
		}
	}
	return &file{data: data, synced: slices.Clone(data)}
}
