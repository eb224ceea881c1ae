package raftlog

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft-wal/types"
)

// dirSyncFS is a file system for raft-wal that makes file names durable. raft-wal v0.4.2 syncs the
// folder at the first Sync of a file that it created. If the process stops before that, the next
// process opens the file instead of creating it, and never syncs its name: a power loss may then
// remove the file with everything that was acknowledged in it. So named syncs the folder before the
// first write to an opened file.
//
// It also separates two cases of a full disk. If it shows up before or during a write, nothing was
// stored, and the caller may try again (logs.go). If it shows up in the sync after a write, the
// next process may find those bytes, so the error must not count as a full disk, whatever the
// system calls it.
type dirSyncFS struct {
	types.VFS
	mu sync.Mutex // one folder sync at a time: all use the same temporary name
}

var _ types.VFS = (*dirSyncFS)(nil)

// Create makes a file.
func (d *dirSyncFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := d.VFS.Create(dir, name, size)
	if err != nil {
		return nil, err
	}
	file := &dirSyncFile{WritableFile: f, files: d, dir: dir}
	file.dirSynced.Store(true) // raft-wal syncs the folder at the first Sync of a file that it created
	return file, nil
}

// OpenWriter opens a file whose first WriteAt makes its name durable.
func (d *dirSyncFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.VFS.OpenWriter(dir, name)
	if err != nil {
		return nil, err
	}
	return &dirSyncFile{WritableFile: f, files: d, dir: dir}, nil
}

// syncTempFile is created and removed to sync a folder: Delete is the only operation of types.VFS
// that always syncs it.
const syncTempFile = "sync.tmp"

func (d *dirSyncFS) syncDir(dir string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	f, err := d.VFS.Create(dir, syncTempFile, 0)
	if err == nil {
		err = f.Close()
	} else if errors.Is(err, fs.ErrExist) { // left by a process that stopped between the two steps
		err = nil
	}
	if err != nil {
		return err
	}
	return d.Delete(dir, syncTempFile)
}

type dirSyncFile struct {
	types.WritableFile
	files     *dirSyncFS
	dir       string
	dirSynced atomic.Bool
}

// WriteAt makes the name durable first, then writes.
func (f *dirSyncFile) WriteAt(p []byte, off int64) (int, error) {
	if !f.dirSynced.Load() {
		if err := f.files.syncDir(f.dir); err != nil {
			return 0, err
		}
		f.dirSynced.Store(true)
	}
	return f.WritableFile.WriteAt(p, off)
}

// Sync makes the bytes durable.
func (f *dirSyncFile) Sync() error {
	if err := f.WritableFile.Sync(); err != nil {
		// %v: hides ENOSPC, because this must not be retried even if the disk is full
		return fmt.Errorf("after the bytes were written: %v", err)
	}
	return nil
}
