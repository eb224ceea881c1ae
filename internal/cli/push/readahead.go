package push

import (
	"context"
	"io"
)

const (
	chunkSize   = 64 << 10
	chunksAhead = 32
)

// readAhead reads its input in the background. That lets it detect when a Read would block, and
// lets a blocked Read be cancelled.
type readAhead struct {
	ctx    context.Context
	idle   func() error // called before a Read blocks
	chunks chan []byte
	err    error  // the error that ended the input; set before chunks is closed
	rest   []byte // the unread part of the current chunk
}

// newReadAhead starts a goroutine that nobody can wait for, because a read of standard input cannot
// be interrupted. The goroutine exits once ctx has ended and that read has returned.
func newReadAhead(ctx context.Context, in io.Reader, idle func() error) *readAhead {
	r := &readAhead{ctx: ctx, idle: idle, chunks: make(chan []byte, chunksAhead)}
	go func() {
		defer close(r.chunks)
		for r.err == nil {
			chunk := make([]byte, chunkSize)
			var n int
			n, r.err = in.Read(chunk)
			select {
			case r.chunks <- chunk[:n]:
			case <-ctx.Done():
				r.err = context.Cause(ctx)
			}
		}
	}()
	return r
}

func (r *readAhead) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if len(r.chunks) == 0 {
			if err := r.idle(); err != nil {
				return 0, err
			}
		}

		select {
		case chunk, open := <-r.chunks:
			if !open {
				return 0, r.err
			}
			r.rest = chunk
		case <-r.ctx.Done():
			return 0, context.Cause(r.ctx)
		}
	}

	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
