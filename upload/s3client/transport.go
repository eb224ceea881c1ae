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

// Op is a request type, as labelled in the metric queen_s3_s3_requests_total.
type Op string

// All operations.
const (
	OpPut               Op = "put"
	OpGet               Op = "get"
	OpHead              Op = "head"
	OpList              Op = "list"
	OpDelete            Op = "delete" // the sink deletes nothing
	OpMultipartCreate   Op = "multipart_create"
	OpMultipartPart     Op = "multipart_part"
	OpMultipartComplete Op = "multipart_complete"
	OpMultipartAbort    Op = "multipart_abort"
)

// opOf derives the operation from the HTTP request, so that metrics count what was actually sent.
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

// maxDocument limits the size in bytes of responses other than object bodies, because the SDK reads
// them into memory, outside the budget. The largest valid one is a list page with 1000 keys of 1
// KiB, each with a few hundred bytes of metadata.
const maxDocument = 2 << 20

// limitedBody fails reads beyond maxDocument.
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

var errResponseTooLarge = fmt.Errorf("response is longer than %d MiB", maxDocument>>20)

// apiOptions adapts the SDK's requests to stores other than AWS.
func apiOptions() []func(*middleware.Stack) error {
	return []func(*middleware.Stack) error{
		// Some front ends rewrite Accept-Encoding, which breaks the signature. Removing the header
		// is safe because the transport does not request compression either.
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

// withPayloadHash makes a request carry and sign this hash of its body, over TLS too, and saves the
// SDK from hashing it again for each attempt.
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
