package s3client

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

// probeSendTimeout is how long a probe may take to connect and send.
const probeSendTimeout = 5 * time.Second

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
	limit := c.opts.ResponseTimeout + probeSendTimeout // tells an answer that does not begin from a request that is not accepted
	attemptCtx, cancel := context.WithTimeoutCause(ctx, limit, errAttemptTimeout)
	defer cancel()
	gen := c.creds.generation()
	err := c.probeHead(attemptCtx, key)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return c.WrapError(OpHead, key, context.Cause(ctx))
	}
	head := c.newError(OpHead, key, err)
	if head.Status < 300 && errors.Is(context.Cause(attemptCtx), errAttemptTimeout) {
		head.Retryable = true
		head.Err = fmt.Errorf("none came within %v", limit)
		head.Hint = c.hint(head, nil)
	}
	if head.Status < 300 || head.Retryable {
		return head
	}
	get := c.probeGet(attemptCtx, key)
	if IsNotFound(get) || head.Status == http.StatusNotFound && IsAccessDenied(get) {
		get = nil
	}
	if get, ok := errors.AsType[*Error](get); ok && isCredentialsRejected(get) && c.creds.renew(attemptCtx, gen) {
		return c.Probe(ctx, prefix)
	}
	e, _ := errors.AsType[*Error](get)
	if e != nil && head.Status == http.StatusForbidden && IsAccessDenied(get) {
		return c.probeWithMarker(attemptCtx, key, e)
	}
	switch {
	case ctx.Err() != nil:
		return c.WrapError(OpGet, key, context.Cause(ctx))
	case e != nil && (head.Status == http.StatusNotFound || e.Code != ""):
		return e
	case head.Status != http.StatusNotFound:
		return head
	}
	return get
}

// probeWithMarker tells a store that hides absent keys from one that refuses to read. AWS answers 403
// to both when the access key lacks s3:ListBucket, which the sink does not need. So it creates the
// key that it looked for: an empty object, like the folders that S3 consoles create. If it can be
// read, all is well, and the next probe finds it at once.
func (c *Client) probeWithMarker(ctx context.Context, key string, denied *Error) error {
	if err := c.Put(ctx, key, "application/x-directory", nil); err != nil {
		return err
	}
	if c.probeHead(ctx, key) != nil {
		return denied
	}
	return nil
}

// skewThreshold is how far a clock must be off to count as the reason of a refusal.
const skewThreshold = 4 * time.Minute

func (c *Client) probeHead(ctx context.Context, key string) error {
	in := &s3.HeadObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)}
	_, err := c.api.HeadObject(ctx, in)
	var resp *smithyhttp.ResponseError
	if errors.As(err, &resp) && resp.HTTPStatusCode() == http.StatusForbidden && clockSkew(resp.Response).Abs() > skewThreshold {
		_, err = c.api.HeadObject(ctx, in)
	}
	return err
}

// probeGet returns an *Error, or the error of closing the answer.
func (c *Client) probeGet(ctx context.Context, key string) error {
	out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
	if err != nil {
		return c.newError(OpGet, key, err)
	}
	return out.Body.Close()
}
