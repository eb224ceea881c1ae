package upload

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// probeReach is how long a probe may take to connect and send.
const probeReach = 5 * time.Second

// Probe checks whether the bucket answers, with a HEAD of "<prefix>/"; "not found" is as good as
// "found" (contract B8). The answer to a HEAD cannot say what was not found, or why it was refused.
// So a GET of the same key follows in these cases, and a missing bucket or an unknown access key
// becomes an error with the store's own code. Each request is one attempt; the caller decides when
// to probe again.
//
// If this machine's clock is wrong, the SDK learns the store's time from the answer and signs with
// it from then on. So a HEAD that was refused for that is sent once more.
func (c *Client) Probe(ctx context.Context, prefix string) error {
	key := prefix + "/"
	limit := c.o.AnswerTimeout + probeReach // tells an answer that does not begin from a request that is not accepted
	try, cancel := context.WithTimeoutCause(ctx, limit, errDeadline)
	defer cancel()
	gen := c.keys.generation()
	err := c.probeHead(try, key)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return c.named(OpHead, key, context.Cause(ctx))
	}
	head := c.failure(OpHead, key, err)
	if head.Status < 300 && context.Cause(try) == errDeadline {
		head.Retryable, head.Err = true, fmt.Errorf("none came within %v", limit)
		head.Hint = c.hint(head, nil)
	}
	if head.Status < 300 || head.Retryable {
		return head
	}
	get := c.probeGet(try, key)
	if absent(get) || head.Status == http.StatusNotFound && hidden(get) == nil {
		get = nil
	}
	if get, ok := errors.AsType[*Error](get); ok && refused(get) && c.keys.renew(try, gen) {
		return c.Probe(ctx, prefix)
	}
	e, _ := errors.AsType[*Error](get)
	if e != nil && head.Status == http.StatusForbidden && hidden(get) == nil {
		return c.probeHidden(try, key, e)
	}
	switch {
	case ctx.Err() != nil:
		return c.named(OpGet, key, context.Cause(ctx))
	case e != nil && (head.Status == http.StatusNotFound || e.Code != ""):
		return e
	case head.Status != http.StatusNotFound:
		return head
	}
	return get
}

// probeHidden tells a store that hides absent keys from one that refuses to read. AWS answers 403
// to both when the access key lacks s3:ListBucket, which the sink does not need. So it creates the
// key that it looked for: an empty object, like the folders that S3 consoles create. If it can be
// read, all is well, and the next probe finds it at once.
func (c *Client) probeHidden(ctx context.Context, key string, refused *Error) error {
	if err := c.Put(ctx, key, "application/x-directory", nil); err != nil {
		return err
	}
	if c.probeHead(ctx, key) != nil {
		return refused
	}
	return nil
}

// skewed is how far a clock must be off to count as the reason of a refusal.
const skewed = 4 * time.Minute

func (c *Client) probeHead(ctx context.Context, key string) error {
	in := &s3.HeadObjectInput{Bucket: aws.String(c.o.Bucket), Key: aws.String(key)}
	_, err := c.api.HeadObject(ctx, in)
	var resp *smithyhttp.ResponseError
	if errors.As(err, &resp) && resp.HTTPStatusCode() == http.StatusForbidden && skew(resp.Response).Abs() > skewed {
		_, err = c.api.HeadObject(ctx, in)
	}
	return err
}

// probeGet returns an *Error, or the error of closing the answer.
func (c *Client) probeGet(ctx context.Context, key string) error {
	out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.o.Bucket), Key: aws.String(key)})
	if err != nil {
		return c.failure(OpGet, key, err)
	}
	return out.Body.Close()
}
