package lake

import (
	"context"
	"io"
	"iter"

	"queen/upload/s3client"
)

// Bucket is a lake in an S3 bucket. The client needs permission to list the bucket, although the
// sink itself does not need that permission.
type Bucket struct{ Client *s3client.Client }

var _ Store = Bucket{}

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
