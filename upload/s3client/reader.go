package s3client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// Open streams an object. If the body is truncated or stalls for ResponseTimeout, the reader
// resumes with a range request, provided that the last response delivered at least one byte. So a
// long read survives dropped connections. Use IsNotFound to detect a missing object.
func (c *Client) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	return c.OpenAt(ctx, key, 0)
}

// OpenAt is like Open, but starts at an offset, which must be less than the object's size.
func (c *Client) OpenAt(ctx context.Context, key string, offset int64) (io.ReadCloser, error) {
	first, err := c.openAt(ctx, key, offset, nil)
	if err != nil {
		return nil, err
	}
	return &objectReader{client: c, ctx: ctx, key: key, body: first, offset: offset}, nil
}

// ReadAt fills p with the bytes of an object, starting at offset.
func (c *Client) ReadAt(ctx context.Context, key string, p []byte, offset int64) (int, error) {
	body, err := c.openAt(ctx, key, offset, nil)
	if err != nil {
		return 0, err
	}
	defer body.Close()
	return io.ReadFull(body, p)
}

// objectReader reads an object across one or more responses.
type objectReader struct {
	client *Client
	ctx    context.Context
	key    string
	body   *responseBody // the response that is being read
	offset int64         // in the object
}

func (r *objectReader) Read(p []byte) (int, error) {
	n, err := r.body.Read(p)
	r.offset += int64(n)
	if err == nil || err == io.EOF { //nolint:errorlint // only a bare EOF marks the end of the object
		return n, err
	}
	if n > 0 {
		return n, nil // the next Read gets the same error, and handles it
	}
	if r.offset == r.body.from || r.ctx.Err() != nil {
		return 0, err
	}

	next, err := r.client.openAt(r.ctx, r.key, r.offset, r.body.etag)
	if err != nil {
		return 0, err
	}
	_ = r.body.Close()
	r.body = next
	return r.Read(p)
}

func (r *objectReader) Close() error { return r.body.Close() }

// openAt requests an object from an offset. If etag is not nil, the object must still match it.
func (c *Client) openAt(ctx context.Context, key string, from int64, etag *string) (body *responseBody, err error) {
	in := &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key), IfMatch: etag}
	if from > 0 {
		in.Range = aws.String(fmt.Sprintf("bytes=%d-", from))
	}

	err = c.retry(ctx, OpGet, key, func(attempt context.Context) error {
		ctx, cancel := context.WithCancelCause(ctx) // the body outlives the attempt
		stop := context.AfterFunc(attempt, func() { cancel(context.Cause(attempt)) })
		out, err := c.api.GetObject(ctx, in)
		stop()
		if err != nil {
			cancel(nil)
			return err
		}
		if from > 0 && !coversRemainder(aws.ToString(out.ContentRange), from) {
			cancel(nil)
			return errors.Join(&badResponseError{status: http.StatusOK, err: errWrongRange}, out.Body.Close())
		}

		idle := time.AfterFunc(c.opts.ResponseTimeout, func() { cancel(errIdle) })
		body = &responseBody{
			ReadCloser: out.Body,
			ctx:        ctx,
			cancel:     cancel,
			idle:       idle,
			timeout:    c.opts.ResponseTimeout,
			wrapError:  func(err error) error { return c.WrapError(OpGet, key, err) },
			from:       from,
			etag:       out.ETag,
		}
		return nil
	})
	return body, err
}

var (
	errIdle       = errors.New("download stalled")
	errWrongRange = errors.New("the response does not match the requested range")
)

// coversRemainder reports whether a Content-Range runs from the given offset to the end of the
// object. A server may return a different range than was requested.
func coversRemainder(contentRange string, from int64) bool {
	var first, last, size int64
	n, _ := fmt.Sscanf(contentRange, "bytes %d-%d/%d", &first, &last, &size)
	return n == 3 && first == from && last == size-1
}

// responseBody is the body of one response, with an idle timeout.
type responseBody struct {
	io.ReadCloser
	ctx       context.Context
	cancel    context.CancelCauseFunc
	idle      *time.Timer
	timeout   time.Duration
	wrapError func(error) error
	from      int64 // offset of the body in the object
	etag      *string
}

func (b *responseBody) Read(p []byte) (int, error) {
	b.idle.Reset(b.timeout)
	n, err := b.ReadCloser.Read(p)
	b.idle.Stop()
	if err != nil && errors.Is(context.Cause(b.ctx), errIdle) {
		err = b.wrapError(fmt.Errorf("%w: no data for %v", errIdle, b.timeout))
	}
	return n, err
}

func (b *responseBody) Close() error {
	b.idle.Stop()
	b.cancel(nil)
	return b.ReadCloser.Close()
}
