package upload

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

// Open streams an object. When the body breaks off, or no byte of it comes for AnswerTimeout, it
// requests the rest, as long as the last answer brought something: an audit of hours must not end
// with one connection. For an absent object, it returns an error that IsAbsent reports. It is for
// tools: the sink reads nothing large.
func (c *Client) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	first, err := c.open(ctx, key, 0, nil)
	if err != nil {
		return nil, err
	}
	return &opened{c: c, ctx: ctx, key: key, part: first}, nil
}

// opened is the body of an object, of one answer or of several.
type opened struct {
	c    *Client
	ctx  context.Context
	key  string
	part *part // the answer that is being read
	at   int64 // bytes of the object that were read
}

func (o *opened) Read(p []byte) (int, error) {
	n, err := o.part.Read(p)
	o.at += int64(n)
	if err == nil || err == io.EOF {
		return n, err
	}
	if n > 0 {
		return n, nil // a broken body returns its error again
	}
	if o.at == o.part.from || o.ctx.Err() != nil {
		return 0, err
	}
	next, err := o.c.open(o.ctx, o.key, o.at, o.part.etag)
	if err != nil {
		return 0, err
	}
	_ = o.part.Close()
	o.part = next
	return o.Read(p)
}

func (o *opened) Close() error { return o.part.Close() }

// open requests an object from a byte on; if etag is not nil, the object must still have it.
func (c *Client) open(ctx context.Context, key string, from int64, etag *string) (body *part, err error) {
	in := &s3.GetObjectInput{Bucket: aws.String(c.o.Bucket), Key: aws.String(key), IfMatch: etag}
	if from > 0 {
		in.Range = aws.String(fmt.Sprintf("bytes=%d-", from))
	}
	err = c.retry(ctx, OpGet, key, func(attempt context.Context) error {
		ctx, cancel := context.WithCancelCause(ctx) // the body outlives the attempt
		begun := context.AfterFunc(attempt, func() { cancel(context.Cause(attempt)) })
		out, err := c.api.GetObject(ctx, in)
		if begun(); err != nil {
			cancel(nil)
			return err
		}
		if from > 0 && !isRest(aws.ToString(out.ContentRange), from) {
			cancel(nil)
			return errors.Join(&shortAnswer{status: http.StatusOK, err: errNotRest}, out.Body.Close())
		}
		idle := time.AfterFunc(c.o.AnswerTimeout, func() { cancel(errIdle) })
		body = &part{
			ReadCloser: out.Body,
			ctx:        ctx,
			cancel:     cancel,
			idle:       idle,
			limit:      c.o.AnswerTimeout,
			named:      func(err error) error { return c.named(OpGet, key, err) },
			from:       from,
			etag:       out.ETag,
		}
		return nil
	})
	return body, err
}

var (
	errIdle    = errors.New("the object has stopped in the middle") // a body that no longer brings anything
	errNotRest = errors.New("the store was asked for the rest of the object and sent something else")
)

// isRest reports whether an answer holds the object from a byte on, to its end. It may hold another
// part than was requested, and says so.
func isRest(contentRange string, from int64) bool {
	var first, last, size int64
	n, _ := fmt.Sscanf(contentRange, "bytes %d-%d/%d", &first, &last, &size)
	return n == 3 && first == from && last == size-1
}

// part is the body of one answer, given up when no byte of it comes for a while.
type part struct {
	io.ReadCloser
	ctx    context.Context
	cancel context.CancelCauseFunc
	idle   *time.Timer
	limit  time.Duration
	named  func(error) error
	from   int64 // where in the object it begins
	etag   *string
}

func (b *part) Read(p []byte) (int, error) {
	b.idle.Reset(b.limit)
	n, err := b.ReadCloser.Read(p)
	b.idle.Stop()
	if err != nil && context.Cause(b.ctx) == errIdle {
		err = b.named(fmt.Errorf("%w: no byte of it has come for %v", errIdle, b.limit))
	}
	return n, err
}

func (b *part) Close() error {
	b.idle.Stop()
	b.cancel(nil)
	return b.ReadCloser.Close()
}
