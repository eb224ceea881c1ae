// Package crashdisk wraps pebble's crashable in-memory file system so that it can be cloned while
// in use. For the raft log, see package crashwal.
//
// In pebble v2.1, Link and Lock take the read lock twice, and deadlock if CrashClone requests the
// write lock in between. The wrapper serializes these calls.
package crashdisk

import (
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS is a crashable in-memory file system.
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
