package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
)

const (
	// maxPrealloc limits how many bytes the broker allocates because of a Content-Length alone.
	maxPrealloc = 1 << 20
	// smallBody is the size in bytes up to which a body does not count against the budget, so that
	// small requests work under any load. The connection limit bounds the total size of small
	// bodies.
	smallBody = 16 << 10
	// maxWaitingBody is the largest Content-Length for which a request waits for memory. Such a
	// request reserves the memory for its whole body at once. A larger body is reserved in parts,
	// and is rejected as soon as the next part does not fit the budget.
	maxWaitingBody = 256 << 10
)

// bufferPool is a pool of buffers in size classes, each about twice as large as the previous class.
// A buffer that is not returned is garbage-collected as usual.
type bufferPool struct{ classes [bufferClasses]sync.Pool }

// Sizes of buffers, in bytes. The capacity of a class is a power of two plus bufferSlack. The slack
// leaves room for small extras, such as the spare byte of readAll. Buffers larger than
// maxPooledBuffer are not kept.
const (
	bufferClasses   = 7
	minBufferSize   = 64 << 10
	bufferSlack     = 8 << 10
	maxPooledBuffer = minBufferSize<<(bufferClasses-1) + bufferSlack
)

// sizeClass returns the smallest class that holds n bytes, and the capacity of that class. n must
// be at most maxPooledBuffer.
func sizeClass(n int) (class, capacity int) {
	for minBufferSize<<class+bufferSlack < n {
		class++
	}
	return class, minBufferSize<<class + bufferSlack
}

// get returns an empty buffer with a capacity of at least n bytes.
func (p *bufferPool) get(n int) []byte {
	if n > maxPooledBuffer {
		return make([]byte, 0, n)
	}
	class, capacity := sizeClass(n)
	if b, ok := p.classes[class].Get().(*[]byte); ok {
		return (*b)[:0]
	}
	return make([]byte, 0, capacity)
}

// getBounded is like get, but the capacity is at most about 2n. It is for buffers that a slow
// client can keep in use for a long time.
func (p *bufferPool) getBounded(n int) []byte {
	if n <= minBufferSize/2 {
		return make([]byte, 0, n)
	}
	return p.get(n)
}

// put gives a buffer back to the pool.
func (p *bufferPool) put(b []byte) {
	if class, capacity := sizeClass(min(cap(b), maxPooledBuffer)); cap(b) == capacity {
		p.classes[class].Put(&b)
	}
}

// readBody reads the whole request body and decompresses it. A body over the limit is rejected
// before parsing, or even before reading if the length is known. The caller may put the result into
// s.buffers after use.
func (s *server) readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	if r.ContentLength > s.opts.MaxBody {
		return nil, s.bodyTooLarge()
	}
	if strings.HasPrefix(strings.ToLower(r.Header.Get("Content-Type")), "application/x-queen-push") {
		return nil, newError(codeEncoding, "binary pushes and transactions are not supported: "+
			"turn off the client options binary_push and push_compression")
	}
	encoding, err := contentEncoding(r)
	if err != nil {
		w.Header().Set("Accept-Encoding", "gzip, zstd")
		return nil, err
	}
	body, err := s.readAll(r.Context(), r.Body, r.ContentLength, 0)
	switch {
	case errors.As(err, new(*Error)):
		return nil, err
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil, newError(codeBodyTimeout, "")
	case err != nil:
		return nil, newError(codeBadBody, "bad body: unexpected end of the request")
	case s.recheckIfDue(r) != nil:
		return nil, errLapsed
	case encoding != "" && len(body) > 0:
		defer s.buffers.put(body)
		if body, err = s.decompress(r.Context(), encoding, body, s.bodies.heldBy(r.Context())); err != nil {
			return nil, err
		}
	}
	if err := quotaOf(r.Context()).admitBody(r.Context()); err != nil {
		s.buffers.put(body)
		return nil, err
	}
	return body, nil
}

// readAll reads all bytes from the reader in. The buffer counts against the budget for bodies, in
// addition to the held bytes that the request already uses. length is the declared number of bytes,
// or -1. If a limit is exceeded, the error is an *Error. Any other error comes from the reader.
//
// A client must not be able to fill the budget by declaring bytes that it never sends. So the
// buffer for a large body starts with at most maxPrealloc bytes, and doubles as it fills. If more
// than a quarter of the budget is in use, the buffer starts with only smallBody bytes.
func (s *server) readAll(ctx context.Context, in io.Reader, length, held int64) (_ []byte, err error) {
	size := min(length, maxPrealloc)
	reserve := (*memoryBudget).grow
	switch {
	case length < 0:
		length = s.opts.MaxBody
		size = min(length, smallBody)
	case length <= maxWaitingBody:
		reserve = (*memoryBudget).acquire
	case s.bodies.usedBytes() > s.bodies.capacity/4:
		size = smallBody
	}
	var b []byte
	defer func() {
		quotaOf(ctx).noteBody(len(b))
		if err != nil {
			// Under overload most requests fail here, so their buffers are worth reusing.
			s.buffers.put(b)
		}
	}()
	for ; ; size = min(2*size, length) {
		if size > smallBody && !reserve(s.bodies, ctx, held+size) {
			return nil, s.bodies.exhausted("request bodies")
		}
		// The buffer has one spare byte, so that the end of the body is detected without growing
		// the buffer.
		grown := append(s.buffers.getBounded(int(size)+1), b...)
		s.buffers.put(b)
		b = grown
		for int64(len(b)) <= size {
			n, err := in.Read(b[len(b) : size+1])
			b = b[:len(b)+n]
			switch {
			case int64(len(b)) > length:
				return nil, s.bodyTooLarge()
			case err == io.EOF:
				return b, nil
			case err != nil:
				return nil, err
			}
		}
	}
}

// growBuffer returns b with room for n more bytes. The buffer counts against the budget for bodies,
// in addition to the held bytes that the request already uses. After an error, b is unchanged.
func (s *server) growBuffer(ctx context.Context, b []byte, n int, held int64) ([]byte, error) {
	if cap(b)-len(b) >= n {
		return b, nil
	}
	size := max(len(b)+n, cap(b)+cap(b)/2)
	if total := held + int64(size); total > smallBody && !s.bodies.grow(ctx, total) {
		return b, s.bodies.exhausted("request bodies")
	}
	grown := append(s.buffers.getBounded(size), b...)
	s.buffers.put(b)
	return grown, nil
}

// rejectAndDrain sends an error at once, and then discards the rest of the body. Many clients read
// the response only when they have sent everything, and would otherwise see a connection reset.
func (s *server) rejectAndDrain(w http.ResponseWriter, r *http.Request, format errorFormat, e *Error) {
	w.Header().Set("Connection", "close")
	conn := http.NewResponseController(w)
	duplex := conn.EnableFullDuplex() == nil
	format.write(w, r, e)
	if duplex && conn.Flush() == nil {
		_, _ = io.CopyN(io.Discard, r.Body, s.opts.MaxBody) // the connection is closed in any case
	}
}

func (s *server) bodyTooLarge() error {
	return newError(codeBodyTooLarge, fmt.Sprintf("request body is larger than %d bytes (QUEEN_MAX_BODY_BYTES)",
		s.opts.MaxBody))
}
