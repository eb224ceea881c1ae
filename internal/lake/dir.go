package lake

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"strings"

	"queen/upload/s3client"
)

// Dir is a lake in a directory: the root stands for the bucket, keys are paths below it.
type Dir string

var _ Store = Dir("")

// List implements Store. Symbolic links are not followed.
func (f Dir) List(ctx context.Context, prefix string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		if _, err := os.Stat(string(f)); err != nil {
			yield(Object{}, err)
			return
		}

		base := filepath.Join(string(f), filepath.FromSlash(prefix[:strings.LastIndexByte(prefix, '/')+1]))
		if _, err := os.Stat(base); errors.Is(err, fs.ErrNotExist) {
			return // as in a bucket, a prefix without keys is no error
		}

		err := filepath.WalkDir(base, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			if err := ctx.Err(); err != nil {
				return err
			}

			object, err := f.object(path, entry)
			if err != nil || !strings.HasPrefix(object.Key, prefix) || s3client.IsFolderKey(object.Key) {
				return err
			}
			if !yield(object, nil) {
				return fs.SkipAll
			}
			return nil
		})
		if err != nil {
			yield(Object{}, fmt.Errorf("list %s: %w", base, err))
		}
	}
}

func (f Dir) object(path string, entry fs.DirEntry) (Object, error) {
	key, err := filepath.Rel(string(f), path)
	if err != nil {
		return Object{}, err
	}
	info, err := entry.Info()
	if err != nil {
		return Object{}, err
	}
	return Object{Key: filepath.ToSlash(key), Size: info.Size(), Modified: info.ModTime()}, nil
}

// Open implements Store.
func (f Dir) Open(_ context.Context, key string) (io.ReadCloser, error) {
	return os.Open(filepath.Join(string(f), filepath.FromSlash(key)))
}

// Delete implements Deleter.
func (f Dir) Delete(_ context.Context, key string) error {
	if err := os.Remove(filepath.Join(string(f), filepath.FromSlash(key))); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
