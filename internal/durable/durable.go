// Package durable writes small files and names to a disk so that a crash leaves either the old
// content or the new one, and nothing in between.
//
// Only this package has the order that this takes: write the data under a temporary name and sync
// it, rename it, then sync the folder. It knows no formats; what a file means is up to package
// broker and its parts, whose crash tests also test this package.
package durable

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TempExt ends the name of a file that is not complete yet. Such a file belongs to nobody: whoever
// finds one after a crash may remove it.
const TempExt = ".tmp"

// WriteFile writes a file durably: when it returns nil, no crash brings back what was there before.
func WriteFile(disk vfs.FS, dir, name string, data []byte) error {
	if err := Replace(disk, dir, name, data, vfs.WriteCategoryUnspecified); err != nil {
		return err
	}
	return SyncDir(disk, dir)
}

// Replace writes a file, completely or not at all. Until its folder is synced, a crash may bring
// back what was there before.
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

// SyncDir makes the names in a folder durable: everything created, renamed and removed there before
// the call.
func SyncDir(disk vfs.FS, dir string) error {
	d, err := disk.OpenDir(dir)
	if dir == "." && errors.Is(err, fs.ErrNotExist) {
		d, err = disk.OpenDir("/") // a vfs in memory has no working folder but its root
	}
	if err != nil {
		return fmt.Errorf("sync folder %s: %w", dir, err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync folder %s: %w", dir, err)
	}
	return nil
}
