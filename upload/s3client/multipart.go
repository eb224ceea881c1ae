package s3client

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"queen/internal/base/retry"
)

// MaxAbortTimeout is the default timeout for aborting a failed upload. The abort must outlive the
// cancellation that made the upload fail, but must not delay a shutdown for long.
const MaxAbortTimeout = 10 * time.Second

// errNoETag is returned for a successful write whose response lacks an ETag.
var errNoETag = errors.New("the response has no ETag")

// CreateMultipart starts a multipart upload. Encryption, storage class and ACL are set here, not on the parts.
//
// An upload can be aborted only by its id. So a request that is in flight when ctx ends gets a
// quarter of the abort timeout, and at most a second, to return that id.
func (c *Client) CreateMultipart(ctx context.Context, key, contentType string) (id string, err error) {
	err = c.retry(ctx, OpMultipartCreate, key, func(ctx context.Context) error {
		ctx, cancel := delayCancel(ctx, func() time.Duration { return min(c.opts.AbortTimeout()/4, time.Second) })
		defer cancel()
		out, err := c.api.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{
			Bucket:               aws.String(c.opts.Bucket),
			Key:                  aws.String(key),
			ContentType:          aws.String(contentType),
			ServerSideEncryption: types.ServerSideEncryption(c.opts.SSE),
			SSEKMSKeyId:          optional(c.opts.KMSKeyID),
			StorageClass:         types.StorageClass(c.opts.StorageClass),
			ACL:                  types.ObjectCannedACL(c.opts.ACL),
		})
		if err != nil {
			return err
		}

		id = aws.ToString(out.UploadId)
		if id == "" {
			return &badResponseError{status: http.StatusOK, err: errors.New("the response has no upload ID")}
		}
		return nil
	})
	return id, err
}

// MinPart is the protocol's lower limit on the size of every part but the last, in bytes.
const MinPart = 5 << 20

// putInParts writes chunks as a multipart upload, one part at a time and without copying them.
func (c *Client) putInParts(ctx context.Context, key, contentType string, chunks [][]byte) (err error) {
	id, err := c.CreateMultipart(ctx, key, contentType)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			c.AbortMultipart(ctx, key, id)
		}
	}()

	var etags []string
	var size int64
	for _, part := range splitChunks(chunks, MinPart) {
		sha := sha256.New()
		for _, chunk := range part {
			sha.Write(chunk)
			size += int64(len(chunk))
		}

		etag, err := c.UploadPart(ctx, key, id, int32(len(etags)+1), part, hex.EncodeToString(sha.Sum(nil)))
		if err != nil {
			return err
		}
		etags = append(etags, etag)
	}
	return c.CompleteMultipart(ctx, key, id, etags, size)
}

// splitChunks divides the bytes of chunks into parts of exactly size bytes. The last part may be shorter.
func splitChunks(chunks [][]byte, size int) (parts [][][]byte) {
	room := 0
	for _, chunk := range chunks {
		for len(chunk) > 0 {
			if room == 0 {
				parts = append(parts, nil)
				room = size
			}

			n := min(room, len(chunk))
			parts[len(parts)-1] = append(parts[len(parts)-1], chunk[:n])
			chunk = chunk[n:]
			room -= n
		}
	}
	return parts
}

// delayCancel returns a context that ends delay() after parent ends. If parent has already ended,
// there is no delay.
func delayCancel(parent context.Context, delay func() time.Duration) (context.Context, context.CancelFunc) {
	if parent.Err() != nil {
		return parent, func() {}
	}
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(parent))
	stop := context.AfterFunc(parent, func() {
		_ = retry.Sleep(ctx, delay())
		cancel(context.Cause(parent))
	})
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// UploadPart sends part n, counted from 1, and returns its opaque ETag. The chunks are not read
// after UploadPart returns.
//
// The signature already covers the SHA-256, so Content-MD5 is normally left out. Some stores
// require it, as AWS does in a bucket with object lock. After the first such rejection, the client
// sends Content-MD5 with every part.
func (c *Client) UploadPart(
	ctx context.Context, key, id string, n int32, chunks [][]byte, sha256Hex string,
) (etag string, err error) {
	if !c.partsNeedMD5.Load() {
		etag, err = c.uploadPart(ctx, key, id, n, chunks, sha256Hex, nil)
		if e, ok := errors.AsType[*Error](err); !ok || !strings.Contains(strings.ToLower(e.Message), "content-md5") {
			return etag, err
		}
		c.partsNeedMD5.Store(true)
	}
	sum := md5.New()
	for _, chunk := range chunks {
		sum.Write(chunk)
	}
	return c.uploadPart(ctx, key, id, n, chunks, sha256Hex, new(base64.StdEncoding.EncodeToString(sum.Sum(nil))))
}

func (c *Client) uploadPart(
	ctx context.Context, key, id string, n int32, chunks [][]byte, sha256Hex string, md5Base64 *string,
) (etag string, err error) {
	err = c.retryWithBody(ctx, OpMultipartPart, key, chunks, func(ctx context.Context, b *chunkReader) error {
		out, err := c.api.UploadPart(ctx, &s3.UploadPartInput{
			Bucket:        aws.String(c.opts.Bucket),
			Key:           aws.String(key),
			UploadId:      aws.String(id),
			PartNumber:    aws.Int32(n),
			ContentLength: aws.Int64(b.size),
			ContentMD5:    md5Base64,
			Body:          b,
		}, withPayloadHash(sha256Hex))
		if err != nil {
			return err
		}

		etag = aws.ToString(out.ETag)
		if etag == "" {
			return &badResponseError{status: http.StatusOK, err: errNoETag}
		}
		return checkIdentifier("an ETag", etag)
	})
	return etag, err
}

// CompleteMultipart assembles the parts. A 200 response may still contain an error document. If a
// retry gets NoSuchUpload, an earlier attempt may have succeeded and lost its response, so the
// upload counts as complete if the object exists with the expected size.
func (c *Client) CompleteMultipart(ctx context.Context, key, id string, etags []string, size int64) error {
	parts := make([]types.CompletedPart, len(etags))
	for i, tag := range etags {
		parts[i] = types.CompletedPart{ETag: aws.String(tag), PartNumber: aws.Int32(int32(i + 1))}
	}

	attempts := 0
	err := c.retry(ctx, OpMultipartComplete, key, func(ctx context.Context) error {
		attempts++
		out, err := c.api.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
			Bucket:          aws.String(c.opts.Bucket),
			Key:             aws.String(key),
			UploadId:        aws.String(id),
			MultipartUpload: &types.CompletedMultipartUpload{Parts: parts},
		})
		if err == nil {
			err = checkCompleted(out, key, len(parts))
		}
		return err
	})

	var e *Error
	if attempts < 2 || !errors.As(err, &e) || e.Code != "NoSuchUpload" {
		return err
	}

	got, found, headErr := c.Head(ctx, key)
	if h, ok := errors.AsType[*Error](headErr); ok && h.Status == http.StatusForbidden {
		headErr = nil // without s3:ListBucket, a missing object returns 403
	}
	switch {
	case headErr != nil:
		return headErr
	case !found || got != size:
		e.Hint = fmt.Sprintf("the upload no longer exists and the object is incomplete (%d of %d bytes); restarting it",
			got, size)
		return e
	}
	return nil
}

// checkCompleted checks the ETag of a completed upload. ETags are opaque, but most have the form
// "<digest>-<number of parts>". If that number is wrong, the store has not completed what was sent.
// Ceph 16 leaves the ETag empty, so the key is accepted instead as proof that the store has responded.
func checkCompleted(out *s3.CompleteMultipartUploadOutput, key string, parts int) error {
	etag := aws.ToString(out.ETag)
	if etag == "" && aws.ToString(out.Key) != key {
		return &badResponseError{status: http.StatusOK, err: errNoETag}
	}
	digest, count, _ := strings.Cut(strings.Trim(etag, `"`), "-")
	_, hexErr := hex.DecodeString(digest)
	if n, err := strconv.Atoi(count); len(digest) == 32 && hexErr == nil && err == nil && n != parts {
		return &badResponseError{
			status: http.StatusOK,
			err:    fmt.Errorf("the response reports %d parts and %d were sent", n, parts),
		}
	}
	return nil
}

// AbortMultipart aborts an upload to free its parts, even if ctx is cancelled. It is best effort:
// the bucket's lifecycle rule for incomplete uploads removes any remaining parts.
func (c *Client) AbortMultipart(ctx context.Context, key, id string) {
	abortTimeout := c.opts.AbortTimeout()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	_ = c.retry(ctx, OpMultipartAbort, key, func(ctx context.Context) error {
		_, err := c.api.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{
			Bucket:   aws.String(c.opts.Bucket),
			Key:      aws.String(key),
			UploadId: aws.String(id),
		})
		return err
	})
}
