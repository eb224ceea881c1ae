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
	"time"

	"queen/upload/s3client"
)

// Object is one object of the store.
type Object struct {
	Key      string
	Size     int64 // bytes
	Modified time.Time
}

// Store holds a lake. Keys are as in the bucket, with slashes.
type Store interface {
	// List yields every object whose key starts with prefix. Folder keys, such as "dir/", are not
	// objects. The order affects only GC, which misses the objects of an earlier day after those of a later day.
	List(ctx context.Context, prefix string) iter.Seq2[Object, error]
	// Open reads one object. The caller closes it.
	Open(ctx context.Context, key string) (io.ReadCloser, error)
}

// Deleter is a store that can remove objects. Deleting a missing object is not an error.
type Deleter interface {
	Store
	Delete(ctx context.Context, key string) error
}

var _, _ Deleter = Bucket{}, Dir("")

// Bucket is a lake in an S3 bucket. The client needs permission to list the bucket, although the
// sink itself does not need that permission.
type Bucket struct{ Client *s3client.Client }

// List implements Store.
func (b Bucket) List(ctx context.Context, prefix string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		for o, err := range b.Client.List(ctx, prefix, "") {
			if !yield(Object(o), err) {
				return
			}
		}
	}
}

// Open implements Store.
func (b Bucket) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.Client.Open(ctx, key)
}

// Delete implements Deleter.
func (b Bucket) Delete(ctx context.Context, key string) error { return b.Client.Delete(ctx, key) }

// Dir is a lake in a directory: the root stands for the bucket, keys are paths below it.
type Dir string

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
