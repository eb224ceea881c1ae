package state

import (
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/sstable"

	"queen/stages/record"
)

// Tables returns the paths of the files in which pebble stores the entries.
func (s *State) Tables() (paths []string, err error) {
	err = s.Read(func(*Reader) error {
		levels, err := dbOf(s).SSTables()
		for _, level := range levels {
			for _, t := range level {
				paths = append(paths, s.opts.FS.PathJoin(s.opts.Dir, t.BackingSSTNum.String()+".sst"))
			}
		}
		return err
	})
	return paths, err
}

// VerifyTable reads a whole file of pebble, which may also belong to a checkpoint. The error wraps
// record.ErrCorrupt unless the file cannot be opened.
func (s *State) VerifyTable(ctx context.Context, path string) error {
	f, err := s.opts.FS.Open(path)
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}

	opts := pebbleOptions(s)
	opts.EnsureDefaults()
	r, err := sstable.NewReader(ctx, readable, opts.MakeReaderOptions())
	if err == nil {
		err = errors.Join(r.ValidateBlockChecksums(), r.Close())
	} else {
		_ = readable.Close() // the file was only read
	}
	if err != nil && ctx.Err() == nil {
		//nolint:errorlint // The cause must not match other sentinels, such as fs.ErrNotExist.
		return fmt.Errorf("%s: %w: %v", path, record.ErrCorrupt, err)
	}
	return err
}
