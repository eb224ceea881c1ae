package erase

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"queen/internal/iceberg"
	"queen/internal/lake/parquetfile"
	"queen/stages"
	"queen/upload"
	"queen/upload/s3client"
)

// file is the content of an object or of a compacted file, on this node's disk.
type file struct {
	key string
	upload.Content
	format, compression, contentType string

	spool  *parquetfile.SpoolFile
	offset int64 // where the content begins in spool
}

func (f *file) reader() *io.SectionReader { return io.NewSectionReader(f.spool, f.offset, f.Bytes) }

// close frees the disk space of a download.
func (f *file) close() { _ = f.spool.Close() }

// blame converts the error of a request for a key to a fileError, if a retry is unlikely to help.
func blame(key string, err error) error {
	rejection, _ := errors.AsType[*s3client.Error](err)
	switch {
	case s3client.IsArchived(err):
		return fileErrorf(key, "it is in an archive storage class: restore it first")
	case s3client.IsRejected(err):
		return fileErrorf(key, "the store refuses: %w", rejection)
	case errors.Is(err, upload.ErrInvalidManifest):
		return fileErrorf(key, "it is damaged, or a newer version of Queen has written it")
	}
	return err
}

// awaitWrites fails while an earlier write of a key may still reach the bucket.
func (e *Eraser) awaitWrites(key string) error {
	if delay := e.env.Unanswered.Remaining(key); delay > 0 {
		return &waitError{delay: delay, what: lateWrites}
	}
	return nil
}

const lateWrites = "after a restart, a takeover or an unanswered request, an earlier write may still reach the " +
	"bucket, which takes up to 120 s"

// downloadObject returns an object of a window, or nil if the bucket lacks it.
func (e *Eraser) downloadObject(ctx context.Context, m *upload.Manifest, o *upload.Object) (*file, error) {
	switch {
	case m.Format != "jsonl" && m.Format != "parquet":
		return nil, fileErrorf(o.Key, "this version of Queen cannot rewrite its format, %.40q", m.Format)
	case !e.env.Windows.OwnsObject(o.Key):
		return nil, fileErrorf(o.Key, "it belongs to another queue than its manifest")
	}

	f, err := e.download(ctx, o.Key, o.Contents())
	if f != nil {
		f.format = m.Format
		f.compression = m.Compression
	}
	return f, err
}

// downloadCompacted returns a compacted file, or nil if the bucket lacks it.
func (e *Eraser) downloadCompacted(ctx context.Context, s iceberg.Source) (*file, error) {
	if s.Problem != nil {
		if _, found, err := e.env.Windows.Client.Head(ctx, s.Key); !found {
			return nil, blame(s.Key, err)
		}
		return nil, fileErrorf(s.Key, "%w: see `queen docs lake repair-a-table`", s.Problem)
	}

	f, err := e.download(ctx, s.Key, []upload.Content{{Bytes: s.Bytes, Records: s.Records, SHA256: s.SHA256}})
	if f != nil {
		f.format = "parquet"
		f.compression = s.Compression
	}
	return f, err
}

// download copies a key to the disk, and fails unless it has one of the contents. It returns nil if the key is missing.
func (e *Eraser) download(ctx context.Context, key string, contents []upload.Content) (*file, error) {
	var largest int64
	for _, c := range contents {
		largest = max(largest, c.Bytes)
	}
	if e.env.Room != nil && e.env.Room() < 2*largest { // the copy needs as much again
		return nil, fmt.Errorf("the disk of the queue's owner lacks room for two copies of a file of %d bytes", largest)
	}

	body, err := e.env.Windows.Client.Open(ctx, key)
	if s3client.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, blame(key, err)
	}
	defer body.Close()

	sum := sha256.New()
	limited := io.LimitReader(body, largest+1) // one more byte changes the hash
	spool, err := parquetfile.SpoolIn(e.env.Dir, io.TeeReader(limited, io.MultiWriter(sum, progress{e.permit})))
	if err != nil {
		return nil, fmt.Errorf("download %s: %w", key, err)
	}

	f := &file{key: key, spool: spool}
	hash := hex.EncodeToString(sum.Sum(nil))
	i := slices.IndexFunc(contents, func(c upload.Content) bool { return c.SHA256 == hash })
	if i < 0 {
		f.close()
		return nil, fileErrorf(key, "it is damaged: its SHA-256 differs from the one in its manifest; "+
			"restore it, or delete it with all its records, and then repair a table that lists it")
	}
	f.Content = contents[i]
	return f, nil
}

// progress reports each write to a permit.
type progress struct{ permit Permit }

func (p progress) Write(data []byte) (int, error) {
	p.permit.Progress()
	return len(data), nil
}

// output is a file on the disk to which copies are appended. A window may have 100,000 objects, and all their copies
// must exist before the first is uploaded. Only the holder of Eraser.codec writes to it.
type output struct{ spool *parquetfile.SpoolFile }

func (e *Eraser) newOutput() (*output, error) {
	spool, err := parquetfile.SpoolIn(e.env.Dir, strings.NewReader(""))
	return &output{spool: spool}, err
}

func (o *output) close() { _ = o.spool.Close() }

// add appends what write writes, and returns it as a file without its key, format and records.
func (o *output) add(write func(io.Writer) error) (*file, error) {
	w := io.NewOffsetWriter(o.spool, o.spool.Size)
	sum := sha256.New()
	if err := write(io.MultiWriter(w, sum)); err != nil {
		return nil, err
	}

	f := &file{spool: o.spool, offset: o.spool.Size}
	f.Bytes, _ = w.Seek(0, io.SeekCurrent) // the offset is valid
	f.SHA256 = hex.EncodeToString(sum.Sum(nil))
	o.spool.Size += f.Bytes
	return f, nil
}

// upload writes a file to its key.
func (e *Eraser) upload(ctx context.Context, f *file) error {
	if f.Bytes > stages.ChunkBytes {
		if err := e.codec.Acquire(ctx, 1); err != nil {
			return context.Cause(ctx)
		}
		defer e.codec.Release(1)
	}

	w := upload.NewSidecar(e.env.Upload, f.key, f.contentType)
	defer w.Abort()
	sum := sha256.New()
	if _, err := io.Copy(io.MultiWriter(sum, sidecarWriter{ctx: ctx, sidecar: w}), f.reader()); err != nil {
		return blame(f.key, err)
	}
	if hex.EncodeToString(sum.Sum(nil)) != f.SHA256 {
		return fmt.Errorf("the copy of %s has changed on the disk of the queue's owner", f.key)
	}
	return blame(f.key, w.Finish(ctx))
}

type sidecarWriter struct {
	ctx     context.Context
	sidecar *upload.Sidecar
}

func (w sidecarWriter) Write(data []byte) (int, error) {
	return len(data), w.sidecar.Write(w.ctx, data)
}
