package s3client

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"queen/internal/base/retry"
)

const (
	// probeSendTimeout is how long a probe may take to connect and send.
	probeSendTimeout = 5 * time.Second

	// probeKey is the key, below the prefix, of the object that ProbeWrite writes.
	probeKey = "/_queen/probe"
	// dryRunKey is the key of a PUT that the store rejects on purpose, so no object uses this key.
	dryRunKey = probeKey + "-dry-run"
	// missingKey is never written, not even by a store that ignores the digest of a dry run.
	missingKey = probeKey + "-missing"
	probeBody  = `{"note":"Queen writes this object to check its access. It can be deleted."}` + "\n"

	// markerInterval is how often a marker that cannot be read is written again, if the bucket keeps versions.
	markerInterval = 24 * time.Hour
)

// probeState keeps probes from piling up versions in a bucket with versioning or object lock.
type probeState struct {
	keepsVersions atomic.Bool               // the response to the last PUT had a version ID
	wroteProbe    atomic.Bool               // the object of ProbeWrite was stored
	storesDryRuns atomic.Bool               // the store ignores Content-MD5
	unreadMarker  atomic.Pointer[time.Time] // when probeWithMarker wrote its object; nil once that was read
}

// Probe checks that the bucket is accessible, so that a wrong setting is reported before the first
// upload. It sends a HEAD of "<prefix>/", which need not exist. A HEAD response carries no error
// code. So after a 404 or a rejection, Probe sends a GET of the same key, whose error code reveals
// a missing bucket or an unknown access key. These requests are not retried; the caller decides
// when to probe again.
//
// If this machine's clock is wrong, the SDK learns the store's time from the response and signs
// later requests with the store's time. A HEAD that was rejected for clock skew is therefore sent
// once more.
func (c *Client) Probe(ctx context.Context, prefix string) error {
	ctx, discardConn := c.conns.track(ctx, false)
	gen := c.creds.generation()
	err := c.probeRead(ctx, prefix)
	if e, ok := errors.AsType[*Error](err); ok && c.renewAfter(ctx, e, gen) {
		err = c.probeRead(ctx, prefix)
	}

	if errors.As(err, new(*Error)) {
		discardConn()
		pauseAfter429(ctx, err)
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

	err := c.probeHead(attemptCtx, key)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return c.WrapError(OpHead, key, context.Cause(ctx))
	}

	head := c.newError(OpHead, key, err)
	if errors.Is(context.Cause(attemptCtx), errAttemptTimeout) && head.awaitedStore() {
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
	e, _ := errors.AsType[*Error](get)
	if e != nil && head.Status == http.StatusForbidden && IsAccessDenied(get) {
		return c.probeWithMarker(attemptCtx, key, e)
	}

	switch {
	case ctx.Err() != nil:
		return c.WrapError(OpGet, key, context.Cause(ctx))
	case e != nil && (head.Status == http.StatusNotFound || e.Code != "" || e.Status == head.Status):
		return e
	case head.Status == http.StatusForbidden && get == nil:
		head.Hint = headOnlyHint
		return head
	case head.Status != http.StatusNotFound:
		return head
	}
	return get
}

// headOnlyHint explains a 403 for HEAD that GET does not get. Both need the same permission, but the
// signature covers the method.
const headOnlyHint = "only HEAD is rejected, so a proxy's cache probably turns HEAD into GET, which breaks the " +
	"signature: turn off the cache, or set `proxy_cache_convert_head off` in nginx"

// ProbeWrite calls Probe, and also checks that objects may be written under the prefix. It puts a small
// object at "<prefix>/_queen/probe", with the same headers as any other object. If the bucket is known
// to keep versions, that would add a version each time, so later calls make a dry run first.
//
// A bucket with a retention policy may refuse to overwrite the object, often with the same error as for
// a missing permission. The sink can work with such a bucket, so ProbeWrite succeeds if the object
// exists and a dry run for a new key passes. The same goes for a 429, because all nodes write this
// one key.
func (c *Client) ProbeWrite(ctx context.Context, prefix string) error {
	if err := c.Probe(ctx, prefix); err != nil {
		return err
	}
	if c.probes.keepsVersions.Load() && c.probes.wroteProbe.Load() {
		return c.checkPut(ctx, prefix)
	}

	err := c.putProbe(ctx, prefix)
	if err == nil {
		c.probes.wroteProbe.Store(true)
	}
	if !IsRejected(err) && !is429(err) {
		return err
	}

	if _, exists, _ := c.Head(ctx, prefix+probeKey); exists && c.dryRunPut(ctx, prefix+dryRunKey) == nil {
		return nil
	}
	return err
}

func (c *Client) putProbe(ctx context.Context, prefix string) error {
	return c.Put(ctx, prefix+probeKey, "application/json", []byte(probeBody))
}

// checkPut checks that a PUT is permitted, if possible without storing anything. A dry run that fails proves
// nothing, because some stores answer a wrong digest with 500. A real PUT then decides. That PUT must not
// use dryRunKey, or a store that refuses overwrites would refuse all later dry runs.
func (c *Client) checkPut(ctx context.Context, prefix string) error {
	if c.dryRunPut(ctx, prefix+dryRunKey) == nil {
		return nil
	}
	return c.putProbe(ctx, prefix)
}

// Check calls ProbeWrite, and reads the object back. With a KMS key, that needs kms:Decrypt. Check also
// tries the headers of a manifest, if they differ (see ForMetadata).
func (c *Client) Check(ctx context.Context, prefix string) error {
	if err := c.ProbeWrite(ctx, prefix); err != nil {
		return err
	}
	if c.opts.StorageClass != "" {
		switch err := c.ForMetadata().checkPut(ctx, prefix); {
		case IsRejected(err):
			return fmt.Errorf("manifests are written without QUEEN_S3_STORAGE_CLASS, so a policy must not require "+
				"a storage class under %s/_queen/: %w", prefix, err)
		case err != nil:
			return err
		}
	}
	_, _, err := c.Get(ctx, prefix+probeKey, maxDocument)
	return err
}

// CheckOverwrite replaces the object that Check has written. It waits a second first, because Google allows
// one write per second and key. If the store answers 429 nevertheless, another node is probably writing
// the same key. That is no failure, but confirmed is false.
func (c *Client) CheckOverwrite(ctx context.Context, prefix string) (confirmed bool, err error) {
	if err := retry.Sleep(ctx, time.Second); err != nil {
		return false, err
	}

	err = c.ForMetadata().putProbe(ctx, prefix)
	if is429(err) {
		return false, nil
	}
	return err == nil, err
}

// CheckListing fails unless the prefix can be listed, and the store admits that an object is missing.
// Both need s3:ListBucket, but a condition on that permission may allow only the first.
func (c *Client) CheckListing(ctx context.Context, prefix string) error {
	if _, err := c.listPage(ctx, prefix+"/_queen/", &listCursor{pageSize: 1}); err != nil {
		return err
	}

	_, _, err := c.Get(ctx, prefix+missingKey, maxDocument)
	if e, ok := errors.AsType[*Error](err); ok && IsAccessDenied(err) {
		e.Hint = "the store denies access instead of answering that this object is missing: " +
			"grant s3:ListBucket on the bucket, without a condition on the prefix"
	}
	return err
}

// CheckEndpoint fails if the endpoint already selects a bucket. Objects can then be written and read, but
// under other keys than intended, and only a listing reveals that (see listedAsKeyHint). Any other failure
// of the listing is ignored, because the sink needs no permission to list the bucket.
func (c *Client) CheckEndpoint(ctx context.Context) error {
	_, err := c.listPage(ctx, "", &listCursor{pageSize: 1})
	if e, ok := errors.AsType[*Error](err); ok && e.Code == "NoSuchKey" {
		return err
	}
	return nil
}

// dryRunPut checks that a PUT is permitted, and stores nothing. It sends a wrong Content-MD5. A store
// authorizes a request before it reads the body, so an error about the digest means that the rest is fine.
// If the store ignores the digest and keeps versions, only the first dry run is sent.
func (c *Client) dryRunPut(ctx context.Context, key string) error {
	if c.probes.storesDryRuns.Load() && c.probes.keepsVersions.Load() {
		return nil
	}

	once := *c
	once.opts.Attempts = 1
	once.opts.OnAttempt = nil
	err := once.PutChunks(ctx, key, "application/json", [][]byte{[]byte(probeBody)}, Digests{
		SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(probeBody))),
		MD5:    base64.StdEncoding.EncodeToString(make([]byte, md5.Size)),
	})
	if e, ok := errors.AsType[*Error](err); ok && (e.Code == "BadDigest" || e.Code == "InvalidDigest") {
		return nil
	}
	c.probes.storesDryRuns.Store(err == nil)
	return err
}

// probeWithMarker distinguishes a missing key from missing read permission. AWS returns 403 for
// both if the access key lacks s3:ListBucket, a permission that the sink does not need. So
// probeWithMarker writes an empty object (a directory marker) under the key, and reads it back.
// Later probes find that object with their first request.
func (c *Client) probeWithMarker(ctx context.Context, key string, denied *Error) error {
	written := c.probes.unreadMarker.Load()
	if written != nil && c.probes.keepsVersions.Load() && time.Since(*written) < markerInterval {
		return denied
	}

	err := c.Put(ctx, key, "application/x-directory", nil)
	if IsRejected(err) && c.dryRunPut(ctx, strings.TrimSuffix(key, "/")+dryRunKey) == nil {
		return denied // the marker exists, and the bucket refuses to overwrite it
	}
	if err != nil {
		return err
	}

	c.probes.unreadMarker.Store(new(time.Now()))
	err = c.probeHead(ctx, key)
	if err == nil {
		return nil
	}

	head := c.newError(OpHead, key, err)
	if head.Status != http.StatusForbidden {
		c.probes.unreadMarker.Store(nil) // the store has not refused the read
		return head
	}
	if err := c.probeGet(ctx, key); err != nil {
		return err
	}
	head.Hint = headOnlyHint
	return head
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
	if err == nil {
		c.probes.unreadMarker.Store(nil)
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
