// Package durable replaces small files atomically: a crash leaves either the old content or the
// new.
//
// It writes and syncs a temporary file, renames it, then syncs the directory. The broker's
// power-loss tests cover this sequence.
package durable

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TempExt is the suffix of incomplete files. They are safe to remove after a crash.
const TempExt = ".tmp"

// WriteFile replaces a file atomically and durably.
func WriteFile(disk vfs.FS, dir, name string, data []byte) error {
	if err := Replace(disk, dir, name, data, vfs.WriteCategoryUnspecified); err != nil {
		return err
	}
	return SyncDir(disk, dir)
}

// Replace replaces a file atomically. A crash may restore the old content until the directory is
// synced.
func Replace(disk vfs.FS, dir, name string, data []byte, category vfs.DiskWriteCategory) error {
	path := disk.PathJoin(dir, name)
	temp := path + TempExt
	f, err := disk.Create(temp, category)
	if err != nil {
		return fmt.Errorf("create %s: %w", temp, err)
	}

	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write %s: %w", temp, err)
	}

	if err := disk.Rename(temp, path); err != nil {
		return fmt.Errorf("rename %s: %w", temp, err)
	}
	return nil
}

// SyncDir makes the names in a directory durable: everything created, renamed and removed there
// before the call.
func SyncDir(disk vfs.FS, dir string) error {
	d, err := disk.OpenDir(dir)
	if dir == "." && errors.Is(err, fs.ErrNotExist) {
		d, err = disk.OpenDir("/") // an in-memory vfs has no working directory
	}
	if err != nil {
		return fmt.Errorf("sync directory %s: %w", dir, err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync directory %s: %w", dir, err)
	}
	return nil
}
