package s3client

import (
	"context"
	"fmt"
	"io"
	"net/http"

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
