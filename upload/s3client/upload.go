package s3client

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/feature/s3/manager"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"queen/stages"
)

// errUploadAborted ends the input of an upload that must not be completed.
var errUploadAborted = errors.New("upload aborted")

// UploadOptions describes a multipart upload.
type UploadOptions struct {
	Key         string
	ContentType string
	// PartSize is the size in bytes of every part but the last, at least 5 MiB.
	PartSize int64
	// Buffers is how many parts the upload may hold in memory, at least 2. One buffer is being
	// filled while the others are sent. Client.MaxConcurrency may lower the number.
	Buffers int
	// BetweenParts is called when the store has confirmed at least one part and another part is in
	// flight. It is called from several goroutines, and may be nil.
	BetweenParts func()
}

// Upload writes one object of unknown size as a multipart upload. The SDK's upload manager reads
// the written bytes from a pipe, cuts them into parts, and sends the parts in parallel.
//
// The manager completes the object when the pipe ends, and cannot tell whether the writer was done.
// It also allocates its own buffers, which the memory budget does not see. Hence the invariants:
//   - Only CloseWrite and Finish end the pipe with io.EOF. Abort, a failed request and cancellation
//     end the pipe with an error, so a truncated object is never completed.
//   - The upload is not completed before Finish is called. Until then, no reader can see it.
//   - At most Buffers parts are in memory. There is one exception: the manager reads the first part
//     with io.ReadAll, which briefly takes up to 2.5 times the size of a part.
//   - The first failure cancels the other requests, and is the error that Write or Finish returns.
//   - After Finish, Abort or a failed Write, no goroutine runs, and the upload has been completed
//     or its abort has been attempted.
//
// The methods must not be called concurrently.
type Upload struct {
	requests *uploadRequests
	pipe     *io.PipeWriter
	written  int64
	done     chan struct{} // closed when the manager has returned
	err      error         // the result; set before done is closed
}

// StartUpload starts an upload, which the caller must end with Finish or Abort. No request is sent
// before a whole part has been written or the input has ended.
func (c *Client) StartUpload(ctx context.Context, o UploadOptions) *Upload {
	if o.BetweenParts == nil {
		o.BetweenParts = func() {}
	}
	o.Buffers = min(o.Buffers, c.MaxConcurrency()+1)

	ctx, cancel := context.WithCancelCause(ctx)
	body, pipe := io.Pipe()
	u := &Upload{
		requests: &uploadRequests{
			client:        c,
			opts:          o,
			cancel:        cancel,
			firstPartSent: make(chan struct{}),
			mayComplete:   make(chan struct{}),
		},
		pipe: pipe,
		done: make(chan struct{}),
	}

	uploader := manager.NewUploader(u.requests, func(m *manager.Uploader) {
		m.PartSize = o.PartSize
		m.Concurrency = o.Buffers - 1 // the manager's pool holds Concurrency + 1 buffers
		m.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
	})

	// The manager does not watch ctx while it waits for input, so close the pipe when ctx ends. Do
	// not close it with the cause of ctx. If that cause were io.EOF, the manager would take it for
	// the end of the object.
	context.AfterFunc(ctx, func() { pipe.CloseWithError(errUploadAborted) })
	go func() {
		defer close(u.done)
		defer cancel(nil)
		err := u.requests.cancelOnFailure(func() error {
			_, err := uploader.Upload(ctx, &s3.PutObjectInput{Body: body})
			return err
		})
		if err != nil {
			// The cause of ctx is the first failure, whereas err is the last failure.
			u.err = context.Cause(ctx)
		}
	}()
	return u
}

// Write copies data into the upload. It blocks while all buffers are full.
func (u *Upload) Write(data []byte) error {
	for chunk := range slices.Chunk(data, stages.ChunkBytes) {
		if err := u.writeChunk(chunk); err != nil {
			return err
		}
	}
	return nil
}

// writeChunk copies at most one chunk. It may wait for the first part to be sent before it copies
// anything. A larger piece of data could itself contain the end of the first part, and that wait
// would never end.
func (u *Upload) writeChunk(data []byte) error {
	// The manager holds the first part outside of its buffer pool, and allocates the pool's last
	// buffer once it has read Buffers parts. To stay within Buffers parts, wait here until the
	// first part has been sent and can be freed.
	u.written += int64(len(data))
	if u.written >= int64(u.requests.opts.Buffers)*u.requests.opts.PartSize {
		select {
		case <-u.requests.firstPartSent:
		case <-u.done:
		}
	}

	if _, err := u.pipe.Write(data); err != nil {
		<-u.done
		return u.err
	}
	return nil
}

// CloseWrite ends the input, so that the last part is sent too. It does not wait for the store.
func (u *Upload) CloseWrite() { u.pipe.Close() }

// Finish sends the rest and completes the upload. When it returns nil, the object is stored. parts
// is the number of parts that were sent. Finish may be called only once.
func (u *Upload) Finish() (parts int, err error) {
	u.CloseWrite()
	close(u.requests.mayComplete)
	<-u.done
	return u.requests.confirmed, u.err
}

// Abort cancels the requests in flight and aborts the upload, unless it has ended already.
func (u *Upload) Abort() {
	u.requests.cancel(errUploadAborted)
	<-u.done
}

// uploadRequests is the S3 client that the manager calls for one Upload. It forwards every call to
// a method of Client. So these requests get the same permit check (see WithPermit), retries and
// error messages as all others. The manager's request options, which add checksums and a user
// agent, are ignored.
type uploadRequests struct {
	client        *Client
	opts          UploadOptions
	cancel        context.CancelCauseFunc
	firstPartSent chan struct{} // closed when the store has confirmed part 1
	mayComplete   chan struct{} // closed by Finish

	mu        sync.Mutex
	started   int   // parts whose request has begun
	confirmed int   // parts that the store has confirmed
	size      int64 // bytes in the confirmed parts
}

var _ manager.UploadAPIClient = (*uploadRequests)(nil)

// cancelOnFailure calls fn and cancels the upload if fn fails or panics. Without it, the manager
// would let the other parts finish all their retries, and a panic on one of the manager's
// goroutines would end the process.
func (r *uploadRequests) cancelOnFailure(fn func() error) error {
	err := stages.CatchPanic(fn)
	if err != nil {
		r.cancel(err)
	}
	return err
}

// CreateMultipartUpload starts the upload in the store.
func (r *uploadRequests) CreateMultipartUpload(
	ctx context.Context, _ *s3.CreateMultipartUploadInput, _ ...func(*s3.Options),
) (*s3.CreateMultipartUploadOutput, error) {
	id, err := r.client.CreateMultipart(ctx, r.opts.Key, r.opts.ContentType)
	return &s3.CreateMultipartUploadOutput{UploadId: &id}, err
}

// UploadPart sends one part. The manager calls it from several goroutines.
func (r *uploadRequests) UploadPart(
	ctx context.Context, in *s3.UploadPartInput, _ ...func(*s3.Options),
) (*s3.UploadPartOutput, error) {
	var etag string
	err := r.cancelOnFailure(func() error {
		return withBytes(in.Body, func(data []byte) (err error) {
			etag, err = r.sendPart(ctx, *in.UploadId, *in.PartNumber, data)
			return err
		})
	})
	return &s3.UploadPartOutput{ETag: &etag}, err
}

// sendPart sends part n, counted from 1, and returns its ETag.
func (r *uploadRequests) sendPart(ctx context.Context, id string, n int32, data []byte) (string, error) {
	r.recordProgress(func() { r.started++ })
	sha := sha256.Sum256(data)
	etag, err := r.client.UploadPart(ctx, r.opts.Key, id, n, [][]byte{data}, hex.EncodeToString(sha[:]))
	if err != nil {
		return "", err
	}

	r.recordProgress(func() {
		r.confirmed++
		r.size += int64(len(data))
	})
	if n == 1 {
		close(r.firstPartSent)
	}
	return etag, nil
}

// recordProgress changes the counters, and calls BetweenParts if the upload is between two parts.
func (r *uploadRequests) recordProgress(change func()) {
	r.mu.Lock()
	change()
	between := 0 < r.confirmed && r.confirmed < r.started
	r.mu.Unlock()
	if between {
		r.opts.BetweenParts()
	}
}

// CompleteMultipartUpload assembles the parts, which the manager has sorted by number.
func (r *uploadRequests) CompleteMultipartUpload(
	ctx context.Context, in *s3.CompleteMultipartUploadInput, _ ...func(*s3.Options),
) (*s3.CompleteMultipartUploadOutput, error) {
	var etags []string
	for _, part := range in.MultipartUpload.Parts {
		etags = append(etags, aws.ToString(part.ETag))
	}
	return &s3.CompleteMultipartUploadOutput{}, r.complete(ctx, *in.UploadId, etags)
}

// complete waits for the call of Finish, and then makes the object visible.
func (r *uploadRequests) complete(ctx context.Context, id string, etags []string) error {
	select {
	case <-r.mayComplete:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return r.cancelOnFailure(func() error { return r.client.CompleteMultipart(ctx, r.opts.Key, id, etags, r.size) })
}

// AbortMultipartUpload frees the parts of a failed upload, even though ctx is cancelled by then.
func (r *uploadRequests) AbortMultipartUpload(
	ctx context.Context, in *s3.AbortMultipartUploadInput, _ ...func(*s3.Options),
) (*s3.AbortMultipartUploadOutput, error) {
	r.client.AbortMultipart(ctx, r.opts.Key, *in.UploadId)
	return &s3.AbortMultipartUploadOutput{}, nil
}

// PutObject is called for an object that is smaller than a part. The caller of StartUpload has
// decided against a single PUT, so the object is sent as a multipart upload with one part.
func (r *uploadRequests) PutObject(
	ctx context.Context, in *s3.PutObjectInput, _ ...func(*s3.Options),
) (*s3.PutObjectOutput, error) {
	id, err := r.client.CreateMultipart(ctx, r.opts.Key, r.opts.ContentType)
	if err != nil {
		return nil, err
	}
	part, err := r.UploadPart(ctx, &s3.UploadPartInput{UploadId: &id, PartNumber: aws.Int32(1), Body: in.Body})
	if err == nil {
		err = r.complete(ctx, id, []string{*part.ETag})
	}
	if err != nil {
		r.client.AbortMultipart(ctx, r.opts.Key, id)
	}
	return &s3.PutObjectOutput{}, err
}

// withBytes calls fn with the content of a part, without copying it. The manager passes each part
// as a bytes.Reader, whose WriteTo hands over the whole buffer in one call.
func withBytes(body io.Reader, fn func(data []byte) error) error {
	part, ok := body.(*bytes.Reader)
	if !ok {
		return fmt.Errorf("internal error: the upload manager passed a part of type %T", body)
	}
	if part.Len() == 0 {
		return fn(nil)
	}
	_, err := part.WriteTo(writerFunc(fn))
	return err
}

// writerFunc is an io.Writer that passes each write to a function.
type writerFunc func(data []byte) error

func (fn writerFunc) Write(data []byte) (int, error) {
	if err := fn(data); err != nil {
		return 0, err
	}
	return len(data), nil
}
