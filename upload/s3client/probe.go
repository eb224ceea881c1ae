package s3client

import (
	"context"
	"crypto/sha256"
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

// Probe checks that the bucket is accessible, so that a wrong setting is reported before the first
// upload. It sends a HEAD of "<prefix>/", which need not exist. A HEAD response has no error code.
// So after a 404 or a rejection, Probe sends a GET of the same key, whose error code reveals a
// missing bucket or an unknown access key. These requests are not retried; the caller decides when
// to probe again.
//
// If this machine's clock is wrong, the SDK learns the store's time from the response and signs
// later requests with the store's time. A HEAD that was rejected for clock skew is therefore sent
// once more.
func (c *Client) Probe(ctx context.Context, prefix string) error {
	ctx, discardConn := c.conns.track(ctx, false)
	err := c.probeRead(ctx, prefix)
	if errors.As(err, new(*Error)) {
		discardConn()
	}
	return err
}

func (c *Client) probeRead(ctx context.Context, prefix string) error {
	key := prefix + "/"
	// The limit is longer than ResponseTimeout, so that a missing response is reported as a
	// response timeout.
	limit := c.opts.ResponseTimeout + probeSendTimeout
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
		head.Err = fmt.Errorf("timed out after %v", limit)
		head.Hint = c.hint(head, nil)
	}
	if head.Status < 300 || head.Retryable {
		return head
	}
	get := c.probeGet(attemptCtx, key)
	if IsNotFound(get) || (head.Status == http.StatusNotFound && IsAccessDenied(get)) {
		get = nil
	}
	if get, ok := errors.AsType[*Error](get); ok && isCredentialsRejected(get) && c.creds.renew(attemptCtx, gen) {
		return c.probeRead(ctx, prefix)
	}
	e, _ := errors.AsType[*Error](get)
	if e != nil && head.Status == http.StatusForbidden && IsAccessDenied(get) {
		return c.probeWithMarker(attemptCtx, key, e)
	}
	switch {
	case ctx.Err() != nil:
		return c.WrapError(OpGet, key, context.Cause(ctx))
	case e != nil && (head.Status == http.StatusNotFound || e.Code != "" || e.Status == head.Status):
		return e
	case head.Status != http.StatusNotFound:
		return head
	}
	return get
}

// ProbeWrite calls Probe, and also checks that objects may be written under the prefix. It starts a
// multipart upload, sends one byte and aborts the upload, which leaves no object.
func (c *Client) ProbeWrite(ctx context.Context, prefix string) error {
	if err := c.Probe(ctx, prefix); err != nil {
		return err
	}
	key := prefix + "/_queen/probe"
	id, err := c.CreateMultipart(ctx, key, "application/octet-stream")
	if err != nil {
		return err
	}
	defer c.AbortMultipart(ctx, key, id)
	part := []byte{0}
	_, err = c.UploadPart(ctx, key, id, 1, [][]byte{part}, fmt.Sprintf("%x", sha256.Sum256(part)))
	return err
}

// probeWithMarker distinguishes a missing key from missing read permission. AWS returns 403 for
// both if the access key lacks s3:ListBucket, a permission that the sink does not need. So
// probeWithMarker writes an empty object (a directory marker) under the key, and reads it back.
// Later probes find that object with their first request.
func (c *Client) probeWithMarker(ctx context.Context, key string, denied *Error) error {
	if err := c.Put(ctx, key, "application/x-directory", nil); err != nil {
		return err
	}
	if c.probeHead(ctx, key) != nil {
		return denied
	}
	return nil
}

// skewThreshold is the clock skew above which a rejection is attributed to the clock.
const skewThreshold = 4 * time.Minute

func (c *Client) probeHead(ctx context.Context, key string) error {
	in := &s3.HeadObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)}
	_, err := c.api.HeadObject(ctx, in)
	var resp *smithyhttp.ResponseError
	if errors.As(err, &resp) && resp.HTTPStatusCode() == http.StatusForbidden && clockSkew(resp.Response).
		Abs() > skewThreshold {
		_, err = c.api.HeadObject(ctx, in)
	}
	return err
}

// probeGet returns an *Error, or the error of closing the response.
func (c *Client) probeGet(ctx context.Context, key string) error {
	out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
	if err != nil {
		return c.newError(OpGet, key, err)
	}
	return out.Body.Close()
}
