package upload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"

	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// Op names a request as the metric queen_s3_s3_requests_total does.
type Op string

// All operations.
const (
	OpPut               Op = "put"
	OpGet               Op = "get"
	OpHead              Op = "head"
	OpList              Op = "list"
	OpDelete            Op = "delete" // never sent: the sink deletes nothing
	OpMultipartCreate   Op = "multipart_create"
	OpMultipartPart     Op = "multipart_part"
	OpMultipartComplete Op = "multipart_complete"
	OpMultipartAbort    Op = "multipart_abort"
)

// opOf reads the operation off a request, so that what is counted is what went over the wire.
func opOf(r *http.Request) Op {
	q := r.URL.Query()
	switch r.Method {
	case http.MethodHead:
		return OpHead
	case http.MethodGet:
		if q.Has("list-type") {
			return OpList
		}
		return OpGet
	case http.MethodPost:
		if q.Has("uploads") {
			return OpMultipartCreate
		}
		return OpMultipartComplete
	case http.MethodDelete:
		if q.Has("uploadId") {
			return OpMultipartAbort
		}
		return OpDelete
	default:
		if q.Has("partNumber") {
			return OpMultipartPart
		}
		return OpPut
	}
}

// observingTransport counts requests by operation and status.
type observingTransport struct {
	next    http.RoundTripper
	observe func(op Op, code int)
}

var _ http.RoundTripper = (*observingTransport)(nil)

func (o *observingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := o.next.RoundTrip(r)
	if err != nil {
		o.observe(opOf(r), 0)
		return nil, err
	}
	op := opOf(r)
	o.observe(op, resp.StatusCode)
	if op != OpGet || resp.StatusCode >= 300 {
		resp.Body = &limitedBody{ReadCloser: resp.Body, remaining: maxDocument}
	}
	return resp, nil
}

// maxDocument is the limit for an answer that is not an object, in bytes: such an answer is read
// into memory as a whole, whoever sent it. The largest one is a page of a listing, 1000 keys of 1
// KiB.
const maxDocument = 16 << 20

// limitedBody is the body of such an answer.
type limitedBody struct {
	io.ReadCloser
	remaining int64
}

func (d *limitedBody) Read(p []byte) (int, error) {
	if d.remaining <= 0 {
		return 0, errResponseTooLarge
	}
	n, err := d.ReadCloser.Read(p[:min(int64(len(p)), d.remaining)])
	d.remaining -= int64(n)
	return n, err
}

var errResponseTooLarge = fmt.Errorf("its answer is longer than %d MiB", maxDocument>>20)

// apiOptions change the SDK's requests where stores differ from the one it was made for.
func apiOptions() []func(*middleware.Stack) error {
	return []func(*middleware.Stack) error{
		// Front ends of some stores rewrite Accept-Encoding on the way, so it must not be signed;
		// the SDK would. Without it nothing asks for a compressed answer, since the transport does
		// not either.
		func(s *middleware.Stack) error {
			return s.Finalize.Insert(finalizeMiddleware("queenUnsignedHeaders",
				func(ctx context.Context, r *smithyhttp.Request) context.Context {
					r.Header.Del("Accept-Encoding")
					r.Header.Del("Amz-Sdk-Invocation-Id")
					r.Header.Del("Amz-Sdk-Request")
					return ctx
				}), "Signing", middleware.Before)
		},
	}
}

// withPayloadHash makes a request carry and sign this hash of its body, over TLS too, and saves the SDK
// from hashing it again for each attempt.
func withPayloadHash(sha256Hex string) func(*s3.Options) {
	return func(o *s3.Options) {
		o.APIOptions = append(o.APIOptions, func(s *middleware.Stack) error {
			return s.Finalize.Add(finalizeMiddleware("queenPayloadHash",
				func(ctx context.Context, _ *smithyhttp.Request) context.Context {
					return v4.SetPayloadHash(ctx, sha256Hex)
				}), middleware.Before)
		})
	}
}

func finalizeMiddleware(
	id string, change func(context.Context, *smithyhttp.Request) context.Context,
) middleware.FinalizeMiddleware {
	return middleware.FinalizeMiddlewareFunc(id,
		func(ctx context.Context, in middleware.FinalizeInput, next middleware.FinalizeHandler) (
			middleware.FinalizeOutput, middleware.Metadata, error,
		) {
			r, ok := in.Request.(*smithyhttp.Request)
			if !ok {
				return middleware.FinalizeOutput{}, middleware.Metadata{}, fmt.Errorf("%s: request is a %T",
					id, in.Request)
			}
			return next.HandleFinalize(change(ctx, r), in)
		})
}

// chunkReader reads a list of chunks as one stream that can be rewound. So the chunks need not be joined,
// and an attempt can start again from the first byte.
//
// An attempt can end while the transport still sends its body: the store answered early, or the
// attempt was cancelled. So the caller detaches the body when the attempt returns, and from then on
// no byte of the chunks is read: they may belong to another window by now. (This version of the SDK
// closes its hold on a body too, but memory safety must not depend on that.)
type chunkReader struct {
	size int64

	mu       sync.Mutex
	chunks   [][]byte
	detached bool
	pos      int64 // position of the stream
	chunk    int   // the chunk that at lies in
	off      int   // and where in it
}

var _ io.ReadSeeker = (*chunkReader)(nil)

// errDetached is the error of reading the body of an attempt that has ended.
var errDetached = errors.New("the attempt that this body belongs to is over")

func newChunkReader(chunks [][]byte) *chunkReader {
	b := &chunkReader{chunks: chunks}
	for _, c := range chunks {
		b.size += int64(len(c))
	}
	return b
}

// detach waits for a read in progress; later ones fail.
func (b *chunkReader) detach() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.chunks = nil
	b.detached = true
}

func (b *chunkReader) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.detached {
		return 0, errDetached
	}
	for b.chunk < len(b.chunks) && b.off == len(b.chunks[b.chunk]) {
		b.chunk = b.chunk + 1
		b.off = 0
	}
	if b.chunk == len(b.chunks) {
		return 0, io.EOF
	}
	n := copy(p, b.chunks[b.chunk][b.off:])
	b.off += n
	b.pos += int64(n)
	return n, nil
}

func (b *chunkReader) Seek(offset int64, whence int) (int64, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch whence {
	case io.SeekCurrent:
		offset += b.pos
	case io.SeekEnd:
		offset += b.size
	}
	if offset < 0 || offset > b.size {
		return 0, fmt.Errorf("seek to %d of %d bytes", offset, b.size)
	}
	b.pos = offset
	b.chunk = 0
	b.off = 0
	for left := offset; b.chunk < len(b.chunks); b.chunk++ {
		if left <= int64(len(b.chunks[b.chunk])) {
			b.off = int(left)
			break
		}
		left -= int64(len(b.chunks[b.chunk]))
	}
	return b.pos, nil
}
