// Package crashdisk is pebble's in-memory disk that can be copied as a crash would leave it, for
// tests that copy it while it is in use. The disk of the raft log, which is not a vfs, is package
// crashwal.
//
// In pebble's own (v2.1), Link and Lock take the read lock twice, and CrashClone takes the write
// lock. When that comes in between, all of them wait for ever. This package prevents that.
package crashdisk

import (
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS is such a disk.
type FS struct {
	*vfs.MemFS
	mu sync.Mutex // held by Link, Lock and CrashClone
}

// New returns an empty disk.
func New() *FS { return &FS{MemFS: vfs.NewCrashableMem()} }

// Link implements vfs.FS.
func (f *FS) Link(oldname, newname string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.MemFS.Link(oldname, newname)
}

// Lock implements vfs.FS.
func (f *FS) Lock(name string) (io.Closer, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.MemFS.Lock(name)
}

// CrashClone returns the disk that a crash at this moment would leave. No other operation runs
// meanwhile.
func (f *FS) CrashClone(cfg vfs.CrashCloneCfg) *FS {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &FS{MemFS: f.MemFS.CrashClone(cfg)}
}
