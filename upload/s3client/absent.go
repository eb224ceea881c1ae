package s3client

import (
	"context"
	"io"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// maxDiscard is how much of an unwanted body is read, so that its connection can be used again.
const maxDiscard = 64 << 10

// IsAbsent reports whether the store itself says that an object does not exist. Head cannot tell,
// because its response has no error code: a missing bucket gets the same 404, and so does any
// request to a proxy that has no route to the store. Those cases are errors here.
func (c *Client) IsAbsent(ctx context.Context, key string) (bool, error) {
	err := c.retry(ctx, OpGet, key, func(ctx context.Context) error {
		out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
		if err == nil {
			_, _ = io.CopyN(io.Discard, out.Body, maxDiscard)
			_ = out.Body.Close()
		}
		return err
	})
	if IsNotFound(err) {
		return true, nil
	}
	return false, err
}
