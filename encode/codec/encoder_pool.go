package codec

import (
	"io"
	"sync"
	"sync/atomic"

	"queen/stages"
)

// compressor is a reusable stream encoder of the compression library.
type compressor interface {
	io.WriteCloser
	Reset(w io.Writer)
}

// encoderPool reuses compressors across objects, because a new one allocates up to 24 MB.
//
// Invariants:
//   - A compressor serves one object at a time. It returns to the pool only after a successful
//     Close, since its state after an error is undefined.
//   - A pooled compressor writes the same bytes as a new one (TestReusedEncoders), and holds no
//     reference to its last output.
//   - The pool grows to the peak concurrency. Compressors that are unused between two garbage
//     collections are freed.
type encoderPool struct{ free sync.Pool }

// writer starts an object with a pooled compressor, or a new one if the pool is empty.
func (s *encoderPool) writer(w io.Writer, newCompressor func(io.Writer) (compressor, error)) (Writer, error) {
	g := &abortableWriter{w: w}
	if z, ok := s.free.Get().(compressor); ok {
		z.Reset(g)
		return &pooledWriter{z: z, out: g, pool: s}, nil
	}
	z, err := newCompressor(g)
	if err != nil {
		return nil, err
	}
	return &pooledWriter{z: z, out: g, pool: s}, nil
}

// pooledWriter compresses one object. It hides the compressor's ReadFrom, which ends blocks
// wherever a read ends and so would produce different bytes.
type pooledWriter struct {
	z    compressor // nil once the object has ended
	out  *abortableWriter
	pool *encoderPool
}

var _ Writer = (*pooledWriter)(nil)

func (s *pooledWriter) Write(p []byte) (int, error) {
	if s.z == nil {
		return 0, io.ErrClosedPipe
	}
	return s.z.Write(p)
}

// Close ends the object. If that fails, the compressor is not used again.
func (s *pooledWriter) Close() error {
	if s.z == nil {
		return nil
	}
	z := s.z
	s.z = nil
	if err := z.Close(); err != nil {
		return err
	}
	z.Reset(nil)
	s.pool.free.Put(z)
	return nil
}

func (s *pooledWriter) Abort() {
	if s.z == nil {
		return
	}
	s.out.aborted.Store(true)
	_ = s.z.Close() // expected to fail, because the output is aborted
	s.z = nil
}

// abortableWriter wraps the output of a compressor, so that Abort can stop pending writes. It also
// converts panics to errors: the compressor writes from its own goroutine, where a panic would
// crash the process.
type abortableWriter struct {
	w       io.Writer
	aborted atomic.Bool
}

func (g *abortableWriter) Write(p []byte) (int, error) {
	if g.aborted.Load() {
		return 0, io.ErrClosedPipe
	}
	n := 0
	err := stages.CatchPanic(func() (err error) {
		n, err = g.w.Write(p)
		return err
	})
	return n, err
}
