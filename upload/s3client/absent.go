package s3client

import (
	"context"
	"io"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// maxDiscard is how much of an unwanted body is read, so that its connection can be used again.
const maxDiscard = 64 << 10

// IsAbsent reports whether the store itself says that an object does not exist. It sends one GET, so
// it also fails if the object exists but cannot be read.
func (c *Client) IsAbsent(ctx context.Context, key string) (bool, error) {
	_, found, err := c.sizeByGet(ctx, key)
	return !found && err == nil, err
}

// sizeByGet is like Head, but a missing object can be told from a missing bucket, and from a proxy that
// has no route to the store. A HEAD gets the same 404 without an error code in all three cases.
func (c *Client) sizeByGet(ctx context.Context, key string) (size int64, found bool, err error) {
	err = c.retry(ctx, OpGet, key, func(ctx context.Context) error {
		out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
		if err == nil {
			size = aws.ToInt64(out.ContentLength)
			_, _ = io.CopyN(io.Discard, out.Body, maxDiscard)
			_ = out.Body.Close()
		}
		return err
	})
	if IsNotFound(err) {
		return 0, false, nil
	}
	return size, err == nil, err
}
