package s3client

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

// Put writes one object, as PutChunks does. Content-MD5 lets the store reject a body that was corrupted
// in transit. Put is for small objects, such as the metadata of a table. So on a slow link,
// it is sent before the uploads that are waiting.
func (c *Client) Put(ctx context.Context, key, contentType string, data []byte) error {
	sha := sha256.Sum256(data)
	sum := md5.Sum(data)
	clone := *c
	clone.urgent = true
	return clone.PutChunks(ctx, key, contentType, [][]byte{data}, Digests{
		SHA256: hex.EncodeToString(sha[:]),
		MD5:    base64.StdEncoding.EncodeToString(sum[:]),
	})
}

// Digests holds the checksums of a request body.
type Digests struct {
	SHA256 string // hex
	MD5    string // base64
}

// PutChunks writes chunks as one object, in one request. If the link is too slow for that, it uses a
// multipart upload. The chunks are not read after PutChunks returns.
func (c *Client) PutChunks(ctx context.Context, key, contentType string, chunks [][]byte, sums Digests) error {
	err := c.retryWithBody(ctx, OpPut, key, chunks, func(ctx context.Context, b *chunkReader) error {
		out, err := c.api.PutObject(ctx, &s3.PutObjectInput{
			Bucket:               aws.String(c.opts.Bucket),
			Key:                  aws.String(key),
			Body:                 b,
			ContentLength:        aws.Int64(b.size),
			ContentType:          aws.String(contentType),
			ContentMD5:           aws.String(sums.MD5),
			ServerSideEncryption: types.ServerSideEncryption(c.opts.SSE),
			SSEKMSKeyId:          optional(c.opts.KMSKeyID),
			StorageClass:         types.StorageClass(c.opts.StorageClass),
			ACL:                  types.ObjectCannedACL(c.opts.ACL),
		}, withPayloadHash(sums.SHA256))
		if err == nil && aws.ToString(out.ETag) == "" {
			// Stores always return an ETag, so this response came from something else.
			return &badResponseError{status: http.StatusOK, err: errNoETag}
		}
		if err == nil {
			c.observePut(key, out)
		}
		return err
	})

	if errors.Is(err, errNeedsParts) {
		return c.putInParts(ctx, key, contentType, chunks)
	}
	return err
}

// observePut notes what the response to a successful PUT says about the bucket.
func (c *Client) observePut(key string, out *s3.PutObjectOutput) {
	version := aws.ToString(out.VersionId)
	c.probes.keepsVersions.Store(version != "" && version != "null")
	isMarker := strings.HasSuffix(key, "/") // a directory marker has no content to encrypt
	if c.opts.SSE == "" || c.opts.OnEncryption == nil || isMarker {
		return
	}
	var unconfirmed error
	if string(out.ServerSideEncryption) != c.opts.SSE {
		unconfirmed = fmt.Errorf("%s accepts uploads, but does not confirm their encryption with %s",
			c.opts.Endpoint, c.opts.SSE)
	}
	c.opts.OnEncryption(unconfirmed)
}

// optional returns nil for "", so that the SDK leaves the value out.
func optional(value string) *string {
	if value == "" {
		return nil
	}
	return &value
}

// Get reads an object of at most limit bytes into memory. A missing object is not an error.
func (c *Client) Get(ctx context.Context, key string, limit int64) (data []byte, found bool, err error) {
	err = c.retry(ctx, OpGet, key, func(ctx context.Context) error {
		out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
		if err != nil {
			return err
		}
		defer out.Body.Close()

		data, err = io.ReadAll(io.LimitReader(out.Body, limit+1))
		if err != nil {
			return &badResponseError{status: http.StatusOK, err: fmt.Errorf("the body is truncated: %w", err)}
		}
		return nil
	})

	if IsNotFound(err) {
		return nil, false, nil
	}
	if err == nil && int64(len(data)) > limit {
		err = c.WrapError(OpGet, key,
			fmt.Errorf("object exceeds the read limit of %d bytes; it was not written by queen", limit))
	}
	return data, err == nil, c.explainDeniedGet(ctx, err)
}

// Stream passes an object's body to fn. If the body is truncated, the request is retried and fn is
// called again from the start. A missing object is not an error.
func (c *Client) Stream(ctx context.Context, key string, fn func(body io.Reader)) (found bool, err error) {
	err = c.retry(ctx, OpGet, key, func(ctx context.Context) error {
		out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
		if err != nil {
			return err
		}
		defer out.Body.Close()

		body := &errorRecorder{r: out.Body}
		fn(body)
		if body.err != nil {
			return &badResponseError{status: http.StatusOK, err: fmt.Errorf("the body is truncated: %w", body.err)}
		}
		return nil
	})

	if IsNotFound(err) {
		return false, nil
	}
	return err == nil, c.explainDeniedGet(ctx, err)
}

// errorRecorder records the last read error.
type errorRecorder struct {
	r   io.Reader
	err error // never io.EOF
}

func (r *errorRecorder) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return n, err
}

// Head returns the size of an object. A missing object is not an error, and takes a GET to confirm.
func (c *Client) Head(ctx context.Context, key string) (size int64, found bool, err error) {
	err = c.retry(ctx, OpHead, key, func(ctx context.Context) error {
		out, err := c.api.HeadObject(ctx, &s3.HeadObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
		if err == nil {
			size = aws.ToInt64(out.ContentLength)
		}
		return err
	})
	if IsNotFound(err) {
		return c.sizeByGet(ctx, key)
	}
	return size, err == nil, err
}

// Delete removes an object. A missing object is not an error.
func (c *Client) Delete(ctx context.Context, key string) error {
	err := c.retry(ctx, OpDelete, key, func(ctx context.Context) error {
		in := &s3.DeleteObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)}
		_, err := c.api.DeleteObject(ctx, in)
		return err
	})
	if IsNotFound(err) {
		return nil
	}
	return err
}
