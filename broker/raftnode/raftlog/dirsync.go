package raftlog

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft-wal/types"
)

// dirSyncFS is a file system for raft-wal that makes directory entries durable. raft-wal v0.4.2
// syncs the directory at the first Sync of a file that it created. If the process stops before
// that, the next process opens the existing file and never syncs the directory, so a power loss
// could remove the file with its acknowledged entries. dirSyncFS therefore syncs the directory
// before the first write to a reopened file.
//
// dirSyncFS also distinguishes two kinds of ENOSPC. If ENOSPC occurs before or during a write,
// nothing was stored and the caller may retry. If it occurs during the following sync, the data may
// still reach the disk. That error is therefore not reported as ENOSPC.
type dirSyncFS struct {
	types.VFS
	mu sync.Mutex // one directory sync at a time: all use the same temporary name
}

var _ types.VFS = (*dirSyncFS)(nil)

// Create implements types.VFS.
func (d *dirSyncFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := d.VFS.Create(dir, name, size)
	if err != nil {
		return nil, err
	}
	file := &dirSyncFile{WritableFile: f, files: d, dir: dir}
	file.dirSynced.Store(true) // raft-wal syncs the directory at the first Sync of a file that it created
	return file, nil
}

// OpenWriter opens an existing file. The first WriteAt on the file syncs its directory.
func (d *dirSyncFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.VFS.OpenWriter(dir, name)
	if err != nil {
		return nil, err
	}
	return &dirSyncFile{WritableFile: f, files: d, dir: dir}, nil
}

// syncTempFile is created and removed to sync a directory: Delete is the only operation of
// types.VFS that always syncs the directory.
const syncTempFile = "sync.tmp"

func (d *dirSyncFS) syncDir(dir string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	f, err := d.VFS.Create(dir, syncTempFile, 0)
	if err == nil {
		err = f.Close()
	} else if errors.Is(err, fs.ErrExist) { // an earlier process stopped before it removed the file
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

// WriteAt syncs the file's directory, if that is still necessary, and then writes.
func (f *dirSyncFile) WriteAt(p []byte, off int64) (int, error) {
	if !f.dirSynced.Load() {
		if err := f.files.syncDir(f.dir); err != nil {
			return 0, err
		}
		f.dirSynced.Store(true)
	}
	return f.WritableFile.WriteAt(p, off)
}

// Sync flushes the file. Its error never matches ENOSPC.
func (f *dirSyncFile) Sync() error {
	if err := f.WritableFile.Sync(); err != nil {
		//nolint:errorlint // hides ENOSPC: the data was written, so the caller must not retry
		return fmt.Errorf("sync after write: %v", err)
	}
	return nil
}
