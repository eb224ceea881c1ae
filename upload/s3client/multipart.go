package s3client

import (
	"context"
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
)

// MaxAbortTimeout is the time limit for aborting a failed upload. The abort must outlive the
// cancellation that made the upload fail, and end soon.
const MaxAbortTimeout = 10 * time.Second

// errNoETag is an answer without the tag that completing the upload needs.
var errNoETag = errors.New("its answer has no ETag")

// CreateMultipart begins a multipart upload. Encryption is requested here, and not again for its parts.
func (c *Client) CreateMultipart(ctx context.Context, key, contentType string) (id string, err error) {
	err = c.retry(ctx, OpMultipartCreate, key, func(ctx context.Context) error {
		out, err := c.api.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{
			Bucket:               aws.String(c.opts.Bucket),
			Key:                  aws.String(key),
			ContentType:          aws.String(contentType),
			ServerSideEncryption: types.ServerSideEncryption(c.opts.SSE),
			SSEKMSKeyId:          c.kmsKey(),
		})
		if err != nil {
			return err
		}
		if id = aws.ToString(out.UploadId); id == "" {
			return &badResponseError{status: http.StatusOK, err: errors.New("its answer has no upload id")}
		}
		return nil
	})
	return id, err
}

// UploadPart sends part number n (from 1), whose hash is sha256Hex, and returns its tag as the store
// wrote it: an opaque string, never a checksum. After it has returned, nothing reads the chunks.
func (c *Client) UploadPart(
	ctx context.Context, key, id string, n int32, chunks [][]byte, sha256Hex string,
) (etag string, err error) {
	err = c.retry(ctx, OpMultipartPart, key, func(ctx context.Context) error {
		b := newChunkReader(chunks)
		defer b.detach()
		out, err := c.api.UploadPart(ctx, &s3.UploadPartInput{
			Bucket:        aws.String(c.opts.Bucket),
			Key:           aws.String(key),
			UploadId:      aws.String(id),
			PartNumber:    aws.Int32(n),
			ContentLength: aws.Int64(b.size),
			Body:          b,
		}, withPayloadHash(sha256Hex))
		if err != nil {
			return err
		}
		if etag = aws.ToString(out.ETag); etag == "" {
			return &badResponseError{status: http.StatusOK, err: errNoETag}
		}
		return nil
	})
	return etag, err
}

// CompleteMultipart joins the parts. A good status proves nothing, since the answer can be an error
// document. An earlier attempt may also have succeeded with its answer lost, so that the next one
// finds no such upload. Then the object decides: either it is there with all its bytes, or it is
// not.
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
			err = checkCompleted(aws.ToString(out.ETag), len(parts))
		}
		return err
	})
	var e *Error
	if attempts < 2 || !errors.As(err, &e) || e.Code != "NoSuchUpload" {
		return err
	}
	got, found, headErr := c.Head(ctx, key)
	if h, ok := errors.AsType[*Error](headErr); ok && h.Status == http.StatusForbidden {
		headErr = nil // without s3:ListBucket, an object that is not there is refused
	}
	switch {
	case headErr != nil:
		return headErr
	case !found || got != size:
		e.Retryable = true // a new upload of the same bytes settles it
		e.Hint = fmt.Sprintf("the upload is gone and the object is not whole: it has %d of %d bytes; it is begun anew",
			got, size)
		return e
	}
	return nil
}

// checkCompleted checks the ETag of a completed upload. ETags are opaque, but most are a digest and
// the number of parts. If that number is wrong, the store has not completed what was sent.
func checkCompleted(etag string, parts int) error {
	if etag == "" {
		return &badResponseError{status: http.StatusOK, err: errNoETag}
	}
	digest, count, _ := strings.Cut(strings.Trim(etag, `"`), "-")
	_, hexErr := hex.DecodeString(digest)
	if n, err := strconv.Atoi(count); len(digest) == 32 && hexErr == nil && err == nil && n != parts {
		return &badResponseError{
			status: http.StatusOK,
			err:    fmt.Errorf("its answer says that the object has %d parts, %d were sent", n, parts),
		}
	}
	return nil
}

// AbortMultipart aborts an upload that this process began, to free its parts. Its outcome does not
// matter, since the bucket's lifecycle rule for incomplete uploads removes what is left. It works
// although ctx has ended.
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
