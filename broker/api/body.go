package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
)

// prealloc limits how many bytes the broker allocates because of a Content-Length alone.
const prealloc = 1 << 20

// buffers is a pool of request buffers. A buffer that is not returned is garbage-collected as
// usual.
type buffers struct{ pool sync.Pool }

// Sizes of buffers, in bytes. Most requests fit the smallest, so that the pool's buffers are
// interchangeable. Buffers larger than keepBuffer are not kept.
const (
	leastBuffer = 64 << 10
	keepBuffer  = 1 << 20
)

// get returns an empty buffer with room for n bytes.
func (p *buffers) get(n int) []byte {
	if b, ok := p.pool.Get().(*[]byte); ok && cap(*b) >= n {
		return (*b)[:0]
	}
	return make([]byte, 0, max(n, leastBuffer))
}

// put returns a buffer that is no longer used.
func (p *buffers) put(b []byte) {
	if cap(b) > 0 && cap(b) <= keepBuffer {
		p.pool.Put(&b)
	}
}

// body reads the whole request body. A body over the limit is refused before it is parsed, and if
// its length is known, before it is read.
func (s *server) body(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	return s.bodyInto(w, r, func(n int) []byte { return make([]byte, 0, n) })
}

// bodyInto is body with a buffer from get, which takes the number of bytes.
func (s *server) bodyInto(w http.ResponseWriter, r *http.Request, get func(int) []byte) ([]byte, error) {
	if r.ContentLength > s.o.MaxBody {
		return nil, s.bodyTooLarge()
	}
	size := min(max(r.ContentLength, 512), prealloc)
	b := get(int(size) + 1) // one spare byte, so that the end is detected without growing
	in := http.MaxBytesReader(w, r.Body, s.o.MaxBody)
	for {
		if len(b) == cap(b) {
			more, err := s.enlarge(r, b)
			if err != nil {
				return nil, err
			}
			b = more
		}
		n, err := in.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		if err == io.EOF {
			if r.ContentLength < 0 {
				s.room.shrink(r, int64(len(b)))
			}
			return b, nil
		}
		if err != nil {
			var large *http.MaxBytesError
			if errors.As(err, &large) {
				return nil, s.bodyTooLarge()
			}
			return nil, refuse(codeBadBody, "bad body: it ended early")
		}
	}
}

// enlarge copies the received part of a body to a larger buffer. Once the client has sent as much
// as is allocated for a Content-Length alone, the new buffer has room for the whole body.
func (s *server) enlarge(r *http.Request, b []byte) ([]byte, error) {
	size := r.ContentLength + 1
	weight := r.ContentLength
	if r.ContentLength < 0 {
		size = min(2*int64(cap(b)), s.o.MaxBody+1)
		weight = s.o.MaxBody
	}
	if size > prealloc+1 {
		if err := s.room.enter(r, weight); err != nil {
			return nil, err
		}
	}
	return append(make([]byte, 0, size), b...), nil
}

func (s *server) bodyTooLarge() error {
	return refuse(codeBodyTooLarge, fmt.Sprintf("request body is larger than %d bytes (QUEEN_MAX_BODY_BYTES)",
		s.o.MaxBody))
}
