package parquet

import (
	"context"
	"io"

	"queen/encode/rows"
	"queen/stages"
)

// stream is one sequential pass over the records of a window. It adapts rows.Pump, which pushes
// data, to the column writers, which pull data. The pump delivers one buffer (a piece) at a time,
// and reads ahead only until its buffers are full.
type stream struct {
	pieces chan []byte   // the pump's output, in order; closed when the pump has ended
	free   chan struct{} // signals that the current piece has been consumed
	err    error         // the pump's error; valid once pieces is closed
	held   bool          // set while the pump waits for a signal on free
	piece  []byte        // the unread part of the current piece
	cancel context.CancelFunc
}

// openStream starts to read the rows, and encodes them with the formatters that f creates. The
// caller must close the stream.
func openStream(ctx context.Context, r rows.Rows, f func(rows.ReserveFunc) rows.Formatter) *stream {
	ctx, cancel := context.WithCancel(ctx)
	s := &stream{pieces: make(chan []byte), free: make(chan struct{}, 1), cancel: cancel}
	sender := writerFunc(func(p []byte) (int, error) {
		select {
		case s.pieces <- p:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
		select {
		case <-s.free: // the pump reuses p after Write returns
			return len(p), nil
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	})
	go func() {
		defer close(s.pieces)
		s.err = stages.CatchPanic(func() error { return rows.Pump(ctx, sender, r, f) })
	}()
	return s
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// fill ensures that piece is not empty, or returns io.EOF at the end of the stream. It may
// invalidate values read earlier.
func (s *stream) fill() error {
	for len(s.piece) == 0 {
		if s.held {
			s.held = false
			s.free <- struct{}{}
		}
		p, ok := <-s.pieces
		if !ok {
			if s.err != nil {
				return s.err
			}
			return io.EOF
		}
		s.held = true
		s.piece = p
	}
	return nil
}

// close stops the stream and waits for its goroutines to exit.
func (s *stream) close() {
	s.cancel()
	for range s.pieces {
	}
}
