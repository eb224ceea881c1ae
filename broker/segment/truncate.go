package segment

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// truncate durably shortens a file to size bytes, which vfs does not support. An OS file is
// truncated directly; after a crash it has either the old or the new length. On other file systems
// the prefix is copied to a new file that atomically replaces the old one.
func (s *Store) truncate(dir, path string, size int64) error {
	f, err := s.opts.FS.OpenReadWrite(path, writeCategory)
	if err != nil {
		return fmt.Errorf("truncate %s: %w", path, err)
	}
	if t, ok := f.(interface{ Truncate(size int64) error }); ok {
		err = t.Truncate(size)
		if err == nil {
			err = f.Sync()
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("truncate %s: %w", path, err)
		}
		return nil
	}
	if err := errors.Join(s.copyPrefix(path+tempExt, f, size), f.Close()); err != nil {
		return fmt.Errorf("truncate %s: %w", path, err)
	}
	if err := s.opts.FS.Rename(path+tempExt, path); err != nil {
		return fmt.Errorf("truncate %s: %w", path, err)
	}
	return s.syncDir(dir)
}

func (s *Store) copyPrefix(temp string, from vfs.File, size int64) error {
	to, err := s.opts.FS.Create(temp, writeCategory)
	if err != nil {
		return err
	}
	n, err := io.Copy(to, io.NewSectionReader(from, 0, size))
	if err == nil && n < size {
		err = io.ErrUnexpectedEOF
	}
	if err == nil {
		err = to.Sync()
	}
	return errors.Join(err, to.Close())
}
