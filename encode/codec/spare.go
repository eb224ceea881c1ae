package codec

import (
	"io"
	"sync"
	"sync/atomic"

	"queen/stages"
)

// compressor is a library's encoder of one stream after the other.
type compressor interface {
	io.WriteCloser
	Reset(w io.Writer)
}

// encoderPool keeps compressors for the next object: a new one takes up to 24 MB of fresh memory, a
// reset one none.
//
// Invariants:
//   - A compressor serves one object at a time. It is kept only if its last object ended without an
//     error: nobody knows what a failed one still holds.
//   - A kept compressor writes the same bytes as a new one (TestReusedEncoders), and holds no
//     reference to its last output.
//   - As many are kept as worked in parallel. Those not used between two garbage collections are
//     freed.
type encoderPool struct{ free sync.Pool }

// writer starts an object with a compressor that is kept, or else with a new one.
func (s *encoderPool) writer(w io.Writer, fresh func(io.Writer) (compressor, error)) (Writer, error) {
	g := &gate{w: w}
	if z, ok := s.free.Get().(compressor); ok {
		z.Reset(g)
		return &stream{z: z, gate: g, spare: s}, nil
	}
	z, err := fresh(g)
	if err != nil {
		return nil, err
	}
	return &stream{z: z, gate: g, spare: s}, nil
}

// stream is one object that is being compressed. It hides the compressor's other methods: ReadFrom
// cuts blocks where the reader pauses, and so would write different bytes.
type stream struct {
	z     compressor // nil once the object has ended
	gate  *gate
	spare *encoderPool
}

var _ Writer = (*stream)(nil)

func (s *stream) Write(p []byte) (int, error) {
	if s.z == nil {
		return 0, io.ErrClosedPipe
	}
	return s.z.Write(p)
}

// Close ends the object. If that fails, the compressor is not used again.
func (s *stream) Close() error {
	if s.z == nil {
		return nil
	}
	z := s.z
	s.z = nil
	if err := z.Close(); err != nil {
		return err
	}
	z.Reset(nil)
	s.spare.free.Put(z)
	return nil
}

func (s *stream) Abort() {
	if s.z == nil {
		return
	}
	s.gate.shut.Store(true)
	_ = s.z.Close() // its error says only that the gate is shut
	s.z = nil
}

// gate is between a compressor and the object, so that Abort can end a compressor that still wants
// to write. The compressor writes on its own goroutine, where a panic behind the gate would end the
// process; gate turns it into an error of the object.
type gate struct {
	w    io.Writer
	shut atomic.Bool
}

func (g *gate) Write(p []byte) (int, error) {
	if g.shut.Load() {
		return 0, io.ErrClosedPipe
	}
	n := 0
	err := stages.CatchPanic(func() (err error) {
		n, err = g.w.Write(p)
		return err
	})
	return n, err
}
