package s3client

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// Open streams an object. If the body is truncated or stalls for ResponseTimeout, the reader
// resumes with a range request. So a long read survives dropped connections. A response that fails
// before its first byte counts as a failed attempt. Use IsNotFound to detect a missing object.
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
	body, err := c.OpenAt(ctx, key, offset)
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
	if r.ctx.Err() != nil {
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
// openAt waits for the first byte, so every response that it returns advances the read.
func (c *Client) openAt(ctx context.Context, key string, from int64, etag *string) (body *responseBody, err error) {
	in := &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key), IfMatch: etag}
	if from > 0 {
		in.Range = aws.String(fmt.Sprintf("bytes=%d-", from))
	}

	err = c.retry(ctx, OpGet, key, func(attempt context.Context) error {
		ctx, cancel := context.WithCancelCause(ctx) // the body outlives the attempt
		defer context.AfterFunc(attempt, func() { cancel(context.Cause(attempt)) })()
		out, err := c.api.GetObject(ctx, in)
		if err != nil {
			cancel(nil)
			return err
		}
		if from > 0 && !coversRemainder(aws.ToString(out.ContentRange), from) {
			cancel(nil)
			return errors.Join(&badResponseError{status: http.StatusOK, err: errWrongRange}, out.Body.Close())
		}

		response := &responseBody{
			Closer:  out.Body,
			data:    bufio.NewReader(out.Body),
			ctx:     ctx,
			cancel:  cancel,
			idle:    time.AfterFunc(c.opts.ResponseTimeout, func() { cancel(errIdle) }),
			timeout: c.opts.ResponseTimeout,
			etag:    out.ETag,
		}
		if err := response.awaitFirstByte(); err != nil {
			_ = response.Close()
			return err
		}
		body = response
		return nil
	})
	return body, err
}

var (
	errIdle       = errors.New("the download stalled")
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
	io.Closer
	data    *bufio.Reader
	ctx     context.Context
	cancel  context.CancelCauseFunc
	idle    *time.Timer
	timeout time.Duration
	etag    *string
}

// awaitFirstByte returns the error of an attempt, unless a byte arrives or the object is empty.
func (b *responseBody) awaitFirstByte() error {
	_, err := b.data.Peek(1)
	b.idle.Stop()
	switch {
	case err == nil || err == io.EOF: //nolint:errorlint // only a bare EOF marks the end of the object
		return nil
	case errors.Is(context.Cause(b.ctx), errIdle):
		stalled := &badResponseError{status: http.StatusOK, err: fmt.Errorf("%w: no data for %v", errIdle, b.timeout)}
		return errors.Join(stalled, os.ErrDeadlineExceeded) // the rules for retrying a timeout apply
	}
	return &badResponseError{status: http.StatusOK, err: fmt.Errorf("the body is truncated: %w", err)}
}

func (b *responseBody) Read(p []byte) (int, error) {
	b.idle.Reset(b.timeout)
	defer b.idle.Stop()
	return b.data.Read(p)
}

func (b *responseBody) Close() error {
	b.idle.Stop()
	b.cancel(nil)
	return b.Closer.Close()
}
