package rows

import (
	"context"

	"queen/stages"
	"queen/stages/record"
)

// worker reads and formats one task at a time.
type worker struct {
	pump      *pump
	formatter Formatter
	task      *task  // the current task
	buf       []byte // nil until first needed
}

func (w *worker) work(ctx context.Context) {
	for t := range w.pump.tasks {
		if ctx.Err() != nil {
			continue
		}
		w.task = t
		// A panic must fail only this window, not crash the broker.
		if err := stages.CatchPanic(func() error { return w.format(ctx) }); err != nil {
			w.pump.fail(err)
		}
	}
}

// format reads and formats the current task.
func (w *worker) format(ctx context.Context) error {
	t := w.task
	out := w.buf[:0]
	err := t.scan.Read(ctx, w.pump.rows, t.appends, func(name string, h *record.Header, body record.Body) (err error) {
		out, err = w.formatter.Append(out, name, h, body)
		return err
	})
	if err != nil {
		return err
	}
	return w.flush(ctx, out, true)
}

// reserve implements ReserveFunc for the current task.
func (w *worker) reserve(ctx context.Context, dst []byte, n int) ([]byte, error) {
	if cap(dst)-len(dst) >= n {
		return dst, nil
	}
	if len(dst) > 0 {
		if err := w.flush(ctx, dst, false); err != nil {
			return nil, err
		}
	}

	if n <= w.pump.bufferBytes {
		if w.buf == nil {
			w.buf = make([]byte, 0, w.pump.bufferBytes)
		}
		return w.buf[:0], nil
	}

	// Flushing an empty piece waits until all earlier output is written, which frees the oversized
	// buffer.
	if err := w.flush(ctx, w.buf[:0], false); err != nil {
		return nil, err
	}
	if cap(w.pump.oversized) < n {
		w.pump.oversized = nil
		w.pump.oversized = make([]byte, 0, n)
	}
	return w.pump.oversized[:0], nil
}

// flush passes the buffer out to the goroutine that writes the output. It blocks until all earlier
// output is written.
func (w *worker) flush(ctx context.Context, out []byte, end bool) error {
	select {
	case w.task.pieces <- piece{out: out, end: end}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if cap(out) <= w.pump.bufferBytes {
		w.buf = <-w.pump.written
	}
	return nil
}
