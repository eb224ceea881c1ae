package s3client

import (
	"errors"
	"fmt"
	"io"
	"sync"
)

// chunkReader reads a list of chunks as one seekable stream, so that a request body can be sent and
// resent without copying.
//
// An attempt can return while the transport is still sending its body, because the store responded
// early or the attempt was cancelled. The caller therefore detaches the reader when the attempt
// returns. After that the chunks are never read and may be reused for another window. (The current
// SDK has a similar guard, but correctness must not depend on it.)
type chunkReader struct {
	size   int64
	onRead func(n int) // called with the length of each read; may be nil

	mu       sync.Mutex
	chunks   [][]byte
	detached bool
	pos      int64 // offset in the stream
	chunk    int   // index of the chunk that contains pos
	off      int   // offset in that chunk
}

var _ io.ReadSeeker = (*chunkReader)(nil)

// errDetached is the error of reading the body of an attempt that has ended.
var errDetached = errors.New("request body read after the attempt ended")

func newChunkReader(chunks [][]byte) *chunkReader {
	r := &chunkReader{chunks: chunks}
	for _, c := range chunks {
		r.size += int64(len(c))
	}
	return r
}

// detach waits for a read in progress; later reads fail.
func (r *chunkReader) detach() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.chunks = nil
	r.detached = true
}

func (r *chunkReader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.detached {
		return 0, errDetached
	}

	for r.chunk < len(r.chunks) && r.off == len(r.chunks[r.chunk]) {
		r.chunk++
		r.off = 0
	}
	if r.chunk == len(r.chunks) {
		return 0, io.EOF
	}

	n := copy(p, r.chunks[r.chunk][r.off:])
	r.off += n
	r.pos += int64(n)
	if r.onRead != nil {
		r.onRead(n)
	}
	return n, nil
}

func (r *chunkReader) Seek(offset int64, whence int) (int64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch whence {
	case io.SeekCurrent:
		offset += r.pos
	case io.SeekEnd:
		offset += r.size
	}
	if offset < 0 || offset > r.size {
		return 0, fmt.Errorf("seek to %d of %d bytes", offset, r.size)
	}

	r.pos = offset
	r.chunk = 0
	r.off = 0
	for left := offset; r.chunk < len(r.chunks); r.chunk++ {
		if left <= int64(len(r.chunks[r.chunk])) {
			r.off = int(left)
			break
		}
		left -= int64(len(r.chunks[r.chunk]))
	}
	return r.pos, nil
}
