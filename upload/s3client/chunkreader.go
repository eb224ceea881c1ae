package s3client

import (
	"errors"
	"fmt"
	"io"
	"sync"
)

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
