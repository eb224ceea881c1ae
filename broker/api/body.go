package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
)

// maxPrealloc limits how many bytes the broker allocates because of a Content-Length alone.
const maxPrealloc = 1 << 20

// bufferPool is a pool of request buffers. A buffer that is not returned is garbage-collected as
// usual.
type bufferPool struct{ pool sync.Pool }

// Sizes of buffers, in bytes. Most requests fit the smallest, so that the pool's buffers are
// interchangeable. Buffers larger than maxPooledBuffer are not kept.
const (
	minBufferSize   = 64 << 10
	maxPooledBuffer = 1 << 20
)

// get returns an empty buffer with a capacity of at least n bytes.
func (p *bufferPool) get(n int) []byte {
	if b, ok := p.pool.Get().(*[]byte); ok && cap(*b) >= n {
		return (*b)[:0]
	}
	return make([]byte, 0, max(n, minBufferSize))
}

// put returns a buffer that is no longer used.
func (p *bufferPool) put(b []byte) {
	if cap(b) > 0 && cap(b) <= maxPooledBuffer {
		p.pool.Put(&b)
	}
}

// readBody reads the whole request body. A body over the limit is rejected before it is parsed, and
// if its length is known, before it is read.
func (s *server) readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	return s.readBodyInto(w, r, func(n int) []byte { return make([]byte, 0, n) })
}

// readBodyInto is readBody with a custom allocator: get(n) returns a buffer of at least n bytes.
func (s *server) readBodyInto(w http.ResponseWriter, r *http.Request, get func(int) []byte) ([]byte, error) {
	if r.ContentLength > s.opts.MaxBody {
		return nil, s.bodyTooLarge()
	}
	size := min(max(r.ContentLength, 512), maxPrealloc)
	b := get(int(size) + 1) // one spare byte, so that the end is detected without growing
	in := http.MaxBytesReader(w, r.Body, s.opts.MaxBody)
	for {
		if len(b) == cap(b) {
			grown, err := s.growBody(r, b)
			if err != nil {
				return nil, err
			}
			b = grown
		}
		n, err := in.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		if err == io.EOF {
			if r.ContentLength < 0 {
				s.limiter.shrink(r, int64(len(b)))
			}
			return b, nil
		}
		if err != nil {
			var tooLarge *http.MaxBytesError
			if errors.As(err, &tooLarge) {
				return nil, s.bodyTooLarge()
			}
			return nil, newError(codeBadBody, "bad body: unexpected end of the request")
		}
	}
}

// growBody copies the received part of a body to a larger buffer. Once the client has sent
// maxPrealloc bytes, its Content-Length is trusted and the new buffer fits the whole body.
func (s *server) growBody(r *http.Request, b []byte) ([]byte, error) {
	size := r.ContentLength + 1
	weight := r.ContentLength
	if r.ContentLength < 0 {
		size = min(2*int64(cap(b)), s.opts.MaxBody+1)
		weight = s.opts.MaxBody
	}
	if size > maxPrealloc+1 {
		if err := s.limiter.acquire(r, weight); err != nil {
			return nil, err
		}
	}
	return append(make([]byte, 0, size), b...), nil
}

func (s *server) bodyTooLarge() error {
	return newError(codeBodyTooLarge, fmt.Sprintf("request body is larger than %d bytes (QUEEN_MAX_BODY_BYTES)",
		s.opts.MaxBody))
}
