package rows

import (
	"context"
	"fmt"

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

// prefetchBatch is the number of partition names prefetched together. With many partitions the
// names are scattered in memory, and loading them together overlaps the cache misses.
const prefetchBatch = 32

// prefetchNames loads the first byte of each partition name in the batch that starts at append i,
// to bring the names into the CPU cache.
func (t *task) prefetchNames(parts []record.Partition, i int) {
	for _, a := range t.appends[i:min(i+prefetchBatch, len(t.appends))] {
		if name := parts[a.Partition].Name; name != "" {
			t.prefetched ^= name[0]
		}
	}
}

// format reads and formats the current task.
func (w *worker) format(ctx context.Context) error {
	t := w.task
	next := 0
	out := w.buf[:0]
	var h record.Header // declared once, because it escapes to the heap
	var key sortKey
	err := w.pump.rows.Read(ctx, t.appends, func(i int, body record.Body) error {
		if i != next || i >= len(t.appends) {
			return fmt.Errorf("read appends: got append %d of %d, expected %d: %w",
				i, len(t.appends), next, record.ErrCorrupt)
		}
		if i%prefetchBatch == 0 {
			t.prefetchNames(w.pump.rows.List.Partitions, i)
		}
		part := &w.pump.rows.List.Partitions[t.appends[i].Partition]
		h = body.Header()
		if h.Partition != part.ID || h.Count < 1 {
			return fmt.Errorf("read append %d of partition %d (%q): got %d records of partition %d: %w",
				i, part.ID, part.Name, h.Count, h.Partition, record.ErrCorrupt)
		}
		if err := key.advance(part.Name, &h); err != nil {
			return err
		}
		if i == 0 {
			t.first = key
		}
		var err error
		out, err = w.formatter.Append(out, part.Name, &h, body)
		next++
		return err
	})
	if err == nil && next != len(t.appends) {
		err = fmt.Errorf("read appends: got %d of %d: %w", next, len(t.appends), record.ErrCorrupt)
	}
	if err != nil {
		return err
	}
	t.last = key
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
