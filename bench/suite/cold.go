package main

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"queen/bench"
)

// coldTrials returns a backfill that begins with an empty page cache, and a plain read of the same files.
func (b *suite) coldTrials() []bench.Trial {
	evict := func(dir string) error { return forEachFile(dir, "", evictFromPageCache) }
	read := func(ctx context.Context, bin bench.Build) (bench.Sample, error) {
		d, err := b.Dataset(ctx, scattered)
		if err != nil {
			return bench.Sample{}, err
		}
		if err := evict(d.Dirs[bin.Name]); err != nil {
			return bench.Sample{}, err
		}

		begin := time.Now()
		err = forEachFile(filepath.Join(d.Dirs[bin.Name], "segments"), ".seg", func(f *os.File) error {
			_, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{f}, make([]byte, 1<<20))
			return err
		})
		seconds := time.Since(begin).Seconds()
		return bench.Sample{Seconds: seconds, MBPerSecond: d.MB / seconds}, err
	}

	return []bench.Trial{
		{Name: coldReadName, Shape: scattered, Reference: true, Run: read},
		{Name: coldName, Shape: scattered, Settings: jsonlZstd, Before: evict},
	}
}

// forEachFile opens the files below dir whose names have a suffix.
func forEachFile(dir, suffix string, use func(*os.File) error) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.HasSuffix(path, suffix) {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(use(f), f.Close())
	})
}
