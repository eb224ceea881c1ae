package table

import (
	"context"
	"fmt"
	"io"
	"iter"
	"time"

	"queen/internal/iceberg"
	"queen/internal/sink/reread"
	"queen/upload"
	"queen/upload/s3client"
)

// tableLake implements iceberg.Lake.
type tableLake struct{ windows upload.Lake }

func (l tableLake) Get(ctx context.Context, key string, limit int64) ([]byte, bool, error) {
	data, found, err := l.windows.Client.Get(ctx, key, limit)
	if s3client.IsAccessDenied(err) {
		err = fmt.Errorf("%w; Iceberg tables need s3:GetObject, and s3:ListBucket to tell what is missing", err)
	}
	if s3client.MayConcernOneObject(err) {
		err = refusedError{err}
	}
	return data, found, err
}

// refusedError marks an error as iceberg.ErrRefused, and keeps its text.
type refusedError struct{ error }

func (e refusedError) Unwrap() []error { return []error{e.error, iceberg.ErrRefused} }

// Exists sends a GET, because the response to a HEAD does not tell a missing key from a missing bucket.
func (l tableLake) Exists(ctx context.Context, key string) (bool, error) {
	return l.windows.Client.Stream(ctx, key, func(io.Reader) {})
}

func (l tableLake) Put(ctx context.Context, key, contentType string, data []byte) error {
	return l.windows.Client.ForMetadata().Put(ctx, key, contentType, data)
}

func (l tableLake) ListKeys(ctx context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for object, err := range l.windows.Client.ListPaged(ctx, prefix, "", tablePageSize) {
			if !yield(object.Key, err) {
				return
			}
		}
	}
}

func (l tableLake) NextWindow(ctx context.Context, k uint64) (uint64, error) {
	return l.windows.NextAfter(ctx, k)
}

func (l tableLake) Window(ctx context.Context, k uint64) (*iceberg.Window, error) {
	m, err := l.windows.OpenManifest(ctx, k)
	if m == nil {
		return nil, err
	}

	w := &iceberg.Window{
		Start:     m.Start,
		End:       m.End,
		Format:    m.Format,
		Records:   m.Records,
		Columns:   m.LakeColumns(),
		LastID:    m.LastID,
		Stats:     m.ColumnStats(),
		Replacing: m.Replacing,
		Memory:    2*m.PageBytes + int64(len(m.Columns))<<10, // the strings, and the structs that hold them
	}
	if m.MinTS != nil {
		w.MinTS = *m.MinTS
		w.MaxTS = *m.MaxTS
	}

	w.Objects = func(yield func(iceberg.Object, error) bool) {
		for o, err := range m.All(ctx) {
			object := iceberg.Object{Key: o.Key, Bytes: o.Bytes, Records: o.Records}
			if r := o.Range; r != nil {
				object.PerPartition = true
				object.Partition = r.Partition
				object.FirstOffset = r.First
				object.LastOffset = r.Last
			}
			if !yield(object, err) {
				return
			}
		}
	}
	return w, nil
}

// rereadingLake reports a window as missing only after a second read, because a table leaves such a
// window out for good. Until then, Window returns reread.ErrPending.
type rereadingLake struct {
	iceberg.Lake
	misses *reread.Tracker
	now    func() time.Time
}

func (l rereadingLake) Window(ctx context.Context, k uint64) (*iceberg.Window, error) {
	begun := l.now()
	w, err := l.Lake.Window(ctx, k)
	if w == nil && err == nil {
		err = l.misses.Confirm(k, begun, l.now())
	}
	return w, err
}
