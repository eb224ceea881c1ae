package service

import (
	"io"
	"sync"

	"queen/broker/protocol"
)

const (
	// maxPrealloc limits how many bytes the broker allocates because of a declared size alone.
	maxPrealloc = 1 << 20
	// smallBody is the size in bytes up to which a body does not count against the budget, so that
	// small requests work under any load. The connection limit bounds the total size of small
	// bodies.
	smallBody = 16 << 10
	// maxWaitingBody is the largest declared size for which a request waits for memory. Such a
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
	bufferClasses   = 8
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

// Buffer returns an empty buffer for at least n bytes, which may come from a pool. It reserves no
// memory.
func (c *Call) Buffer(n int) []byte { return c.service.buffers.getBounded(n) }

// CheckBodySize fails with body_too_large if size bytes exceed Options.MaxBody.
func (c *Call) CheckBodySize(size int64) error {
	if size > c.service.opts.MaxBody {
		return c.service.bodyTooLarge()
	}
	return nil
}

// ReadBody reads a body that ends with the reader, as in HTTP. length is the declared number of
// bytes, or -1. The body counts against the budget for bodies. If a limit is exceeded, the error is
// an *Error: body_too_large or overloaded. Any other error comes from the reader.
func (c *Call) ReadBody(in io.Reader, length int64) ([]byte, error) {
	if err := c.CheckBodySize(length); err != nil {
		return nil, err
	}
	return c.readAll(in, length, 0)
}

// ReadFrame reads a body of exactly size bytes, as in Kafka's protocol. A body of up to 1 MiB waits
// for its memory, and for room bytes more. Reserve, Grow and DecompressBatch use that room first,
// so that a request whose body was admitted rarely fails for lack of memory.
func (c *Call) ReadFrame(in io.Reader, size, room int) (body []byte, err error) {
	s := c.service
	c.used = int64(size)
	if size > maxPrealloc {
		body, err = c.readAll(io.LimitReader(in, c.used), c.used, 0)
		if err == nil && len(body) < size {
			err = io.ErrUnexpectedEOF
		}
		return body, err
	}

	if total := int64(size + room); total > smallBody && !s.bodies.acquire(c.ctx, &c.holder, total) {
		return nil, s.bodies.exhausted("request bodies")
	}
	body = s.buffers.getBounded(size)[:size]
	n, err := io.ReadFull(in, body)
	c.quota.noteBody(n)
	return body, err
}

// Reserve counts n more bytes against the budget for bodies, until the call ends or waits for
// records.
func (c *Call) Reserve(n int) error {
	total := c.used + int64(n)
	if total > smallBody && !c.service.bodies.grow(&c.holder, total) {
		return c.service.bodies.exhausted("request bodies")
	}
	c.used = total
	return nil
}

// ReleaseBody releases the call's share of the budget for bodies, before a long wait.
func (c *Call) ReleaseBody() {
	c.service.bodies.release(&c.holder)
	c.used = 0
}

// Grow returns b with room for n more bytes, and reserves the memory. b must be nil or a result of
// Grow. After an error, b is unchanged.
func (c *Call) Grow(b []byte, n int) ([]byte, error) {
	grown, err := c.growBuffer(b, n, c.used-int64(cap(b)))
	c.used += int64(cap(grown) - cap(b))
	return grown, err
}

// Recycle offers a buffer that a method of Call has returned for reuse. The caller must keep no
// reference to it.
func (c *Call) Recycle(b []byte) { c.service.buffers.put(b) }

// readAll reads all bytes from the reader in. The buffer counts against the budget for bodies, in
// addition to the held bytes that the request already uses. length is the declared number of bytes,
// or -1. If a limit is exceeded, the error is an *Error. Any other error comes from the reader.
//
// A client must not be able to fill the budget by declaring bytes that it never sends. So the
// buffer for a large body starts with at most maxPrealloc bytes, and doubles as it fills. If more
// than a quarter of the budget is in use, the buffer starts with only smallBody bytes.
func (c *Call) readAll(in io.Reader, length, held int64) (_ []byte, err error) {
	s := c.service
	size := min(length, maxPrealloc)
	waits := false
	switch {
	case length < 0:
		length = s.opts.MaxBody
		size = min(length, smallBody)
	case length <= maxWaitingBody:
		waits = true
	case s.bodies.usedBytes() > s.bodies.capacity/4:
		size = smallBody
	}

	var b []byte
	defer func() {
		c.quota.noteBody(len(b))
		if err != nil {
			// Under overload most requests fail here, so their buffers are worth reusing.
			s.buffers.put(b)
		}
	}()

	for ; ; size = min(2*size, length) {
		if size > smallBody && !c.reserveBody(held+size, waits) {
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

// reserveBody raises the call's share of the budget for bodies to size bytes, and reports whether
// that succeeded.
func (c *Call) reserveBody(size int64, waits bool) bool {
	if waits {
		return c.service.bodies.acquire(c.ctx, &c.holder, size)
	}
	return c.service.bodies.grow(&c.holder, size)
}

// growBuffer returns b with room for n more bytes. The buffer counts against the budget for bodies,
// in addition to the held bytes that the request already uses. After an error, b is unchanged.
func (c *Call) growBuffer(b []byte, n int, held int64) ([]byte, error) {
	s := c.service
	if cap(b)-len(b) >= n {
		return b, nil
	}
	size := max(len(b)+n, cap(b)+cap(b)/2)
	if total := held + int64(size); total > smallBody && !s.bodies.grow(&c.holder, total) {
		return b, s.bodies.exhausted("request bodies")
	}
	grown := append(s.buffers.getBounded(size), b...)
	s.buffers.put(b)
	return grown, nil
}

func (s *Service) bodyTooLarge() error {
	return Errorf(protocol.CodeBodyTooLarge, "request body is larger than %d bytes (QUEEN_MAX_BODY_BYTES)",
		s.opts.MaxBody)
}
