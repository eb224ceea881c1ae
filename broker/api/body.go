package api

import (
	"errors"
	"io"
	"net/http"
	"os"
	"strings"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
)

// readBody reads the whole request body and decompresses it. A body over the limit is rejected
// before parsing, or even before reading if the length is known. The caller may pass the result to
// Call.Recycle after use.
func (s *server) readBody(w http.ResponseWriter, r *Request) ([]byte, error) {
	if err := r.Call.CheckBodySize(r.ContentLength); err != nil {
		return nil, err
	}
	if strings.HasPrefix(strings.ToLower(r.Header.Get("Content-Type")), "application/x-queen-push") {
		return nil, service.NewError(protocol.CodeEncoding, "binary pushes and transactions are not supported: "+
			"turn off the client options binary_push and push_compression")
	}

	encoding, err := contentEncoding(r.Request)
	if err != nil {
		w.Header().Set("Accept-Encoding", "gzip, zstd")
		return nil, err
	}

	body, err := r.Call.ReadBody(r.Body, r.ContentLength)
	switch {
	case errors.As(err, new(*service.Error)):
		return nil, err
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil, service.NewError(protocol.CodeBodyTimeout, "")
	case err != nil:
		return nil, service.NewError(protocol.CodeBadBody, "bad body: unexpected end of the request")
	case r.RecheckIfDue() != nil:
		return nil, errLapsed
	case encoding != "" && len(body) > 0:
		defer r.Call.Recycle(body)
		if body, err = r.Call.DecompressBody(encoding, body); err != nil {
			return nil, err
		}
	}

	if err := r.Call.AdmitBody(); err != nil {
		r.Call.Recycle(body)
		return nil, err
	}
	return body, nil
}

// rejectAndDrain sends an error at once, and then discards the rest of the body. Many clients read
// the response only when they have sent everything, and would otherwise see a connection reset.
func (s *server) rejectAndDrain(w http.ResponseWriter, r *http.Request, format errorFormat, e *service.Error) {
	w.Header().Set("Connection", "close")
	conn := http.NewResponseController(w)
	duplex := conn.EnableFullDuplex() == nil
	format.write(w, r, e)
	if duplex && conn.Flush() == nil {
		_, _ = io.CopyN(io.Discard, r.Body, command.MaxEntry) // the connection is closed in any case
	}
}

// maxDiscardedBody is how many bytes of an unread body net/http discards to keep the connection.
const maxDiscardedBody = 256 << 10

// rejectsLargeBody reports whether e comes from a quota or the size limit, and the request's body may be
// too large for net/http to discard.
func rejectsLargeBody(r *http.Request, e *service.Error) bool {
	large := r.ContentLength < 0 || r.ContentLength > maxDiscardedBody
	return large && (e.Code == protocol.CodeRateLimited || e.Code == protocol.CodeStorageQuota ||
		e.Code == protocol.CodeBodyTooLarge)
}

// contentEncoding returns "gzip", "zstd", or "" for a body that is not compressed.
func contentEncoding(r *http.Request) (string, error) {
	switch name := strings.ToLower(strings.Join(r.Header.Values("Content-Encoding"), ", ")); name {
	case "", "identity":
		return "", nil
	case "gzip", "x-gzip":
		return "gzip", nil
	case "zstd":
		return name, nil
	default:
		return "", service.Errorf(protocol.CodeEncoding,
			"Content-Encoding %.40q is not supported: use gzip, zstd or none", name)
	}
}
