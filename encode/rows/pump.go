package rows

import (
	"context"
	"fmt"
	"io"
	"sync"

	"queen/stages/record"
)

const (
	// BufferBytes is the size of a buffer that rows are formatted into.
	BufferBytes = 5 << 18
	// taskTargetBytes is the target size of a task's formatted rows, small enough that almost every
	// task fits in one buffer.
	taskTargetBytes = 1 << 20
	// lineOverhead estimates how many bytes a line adds to the record's size (record.Weight), for
	// the field names, timestamp and offset. It is used only to size tasks and buffers.
	lineOverhead = 40
)

// Memory is the peak memory of Pump in bytes: one buffer for each worker that reads, and the buffer
// that is being written. In addition, Pump may hold one record that is larger than a buffer.
func Memory(readers int) int64 { return int64(max(readers, 1)+1) * BufferBytes }

// ReserveFunc returns a buffer with capacity for n more bytes: either dst itself, or an empty
// buffer after dst has been flushed. Flushing may block. An error fails the window, and the
// formatter must return that error.
type ReserveFunc func(dst []byte, n int) ([]byte, error)

// Formatter encodes the records of one append (what one push added to one partition), and adds the
// result to dst. Each worker uses its own Formatter, which may therefore keep scratch space. Append
// must check that the body contains exactly the records that the header declares, and must reserve
// space for each record with its ReserveFunc. h is valid until Append returns.
type Formatter interface {
	Append(dst []byte, name string, h *record.Header, body record.Body) ([]byte, error)
}

// Pump reads and formats rows concurrently, and writes them to w in order. The output does not
// depend on r.Workers.
//
// Invariants:
//   - Appends are split deterministically into tasks of about 1 MiB of formatted output.
//   - Workers check the order of appends within a task; the caller's goroutine checks it between
//     tasks.
//   - A worker formats its task into its own buffer. When the buffer is full or the task ends, the
//     worker waits until all earlier tasks are written. It then hands over its buffer, and receives
//     the buffer that was written last. So Workers+1 buffers are always enough.
//   - A record larger than a buffer is formatted only after all earlier output is written, so at
//     most one such record is in memory.
//   - Only the caller's goroutine writes to w, in task order. Workers also take tasks in order, so
//     the task to be written next always has a worker.
//   - The first error from a worker, w or ctx stops everything and is returned.
//   - Only the caller's goroutine calls newFormatter, once for each worker.
//   - When Pump returns, all its goroutines have ended.
func Pump(ctx context.Context, w io.Writer, r Rows, newFormatter func(ReserveFunc) Formatter) error {
	readers := max(r.Workers, 1)
	ctx, cancel := context.WithCancelCause(ctx)
	p := &pump{rows: r, tasks: make(chan *task, readers+1), fail: cancel, written: make(chan []byte, 1)}
	p.chooseSizes()

	var workers sync.WaitGroup
	for range readers {
		wk := &worker{pump: p}
		wk.formatter = newFormatter(func(dst []byte, n int) ([]byte, error) { return wk.reserve(ctx, dst, n) })
		workers.Go(func() { wk.work(ctx) })
	}

	err := p.dispatch(ctx, w, readers+1)
	if err != nil {
		cancel(err)
	}

	close(p.tasks)
	workers.Wait()
	cancel(nil)
	return err
}

// task is a range of consecutive appends that one worker formats.
type task struct {
	appends []record.Append
	scan    Scan
	pieces  chan piece // the formatted rows, in order
}

// piece is one buffer of a task's formatted rows.
type piece struct {
	out []byte
	end bool // the last piece of the task
}

type pump struct {
	rows        Rows
	taskWeight  int64 // size of a task's input (record.Weight)
	bufferBytes int   // capacity of each buffer
	tasks       chan *task
	// written gives a worker a free buffer in exchange for each piece. The free buffer is the one
	// that was written last, or nil at first.
	written chan []byte
	// oversized holds a record that is larger than a buffer. Only the worker whose task is being
	// written may use this buffer.
	oversized []byte
	fail      context.CancelCauseFunc
}

// chooseSizes sets the task and buffer sizes. Tasks are cut by the weight of their appends, but a
// line is larger than its record's weight. So the task size is scaled down by the expected growth.
func (p *pump) chooseSizes() {
	weight := p.rows.List.Weight
	lines := weight + lineOverhead*p.rows.List.Records
	p.taskWeight = int64(taskTargetBytes * (float64(weight) / float64(max(lines, 1))))
	p.bufferBytes = int(min(BufferBytes, lines+lines/4+4<<10)) // small windows get small buffers
}

// dispatch hands tasks to the workers, at most maxInFlight at a time, and writes the tasks' output
// in order.
func (p *pump) dispatch(ctx context.Context, w io.Writer, maxInFlight int) error {
	rest := p.rows.Appends
	free := make([]*task, maxInFlight)
	for i := range free {
		free[i] = &task{pieces: make(chan piece)}
	}

	var inFlight []*task
	var written int64
	o := taskWriter{w: w, p: p}
	for len(rest) > 0 || len(inFlight) > 0 {
		for len(rest) > 0 && len(free) > 0 {
			t := free[len(free)-1]
			free = free[:len(free)-1]
			n := CountUpTo(rest, p.taskWeight)
			t.appends = rest[:n]
			rest = rest[n:]
			inFlight = append(inFlight, t)
			p.tasks <- t // never blocks: the channel has capacity for all tasks
		}

		t := inFlight[0]
		if err := o.write(ctx, t); err != nil {
			return err
		}
		inFlight = append(inFlight[:0], inFlight[1:]...)
		free = append(free, t)
		written += t.scan.records
	}

	if listed := p.rows.List.Records; written != listed {
		return fmt.Errorf("read %d records, but the listing has %d: %w", written, listed, record.ErrCorrupt)
	}
	return nil
}

// taskWriter writes the output of tasks and checks the order between them.
type taskWriter struct {
	w     io.Writer
	p     *pump
	last  Scan   // of the task written last
	spare []byte // the buffer written last
}

// write writes all pieces of a task.
func (o *taskWriter) write(ctx context.Context, t *task) error {
	for started := false; ; started = true {
		var next piece
		select {
		case next = <-t.pieces:
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		if cap(next.out) <= o.p.bufferBytes { // the oversized buffer is not swapped
			// Send the spare buffer before any return, because the worker waits for it without
			// watching ctx.
			o.p.written <- o.spare
			o.spare = next.out[:0]
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		if !started {
			if err := t.scan.CheckFollows(&o.last); err != nil {
				return err
			}
		}
		if next.end {
			o.last = t.scan
		}

		if len(next.out) > 0 {
			if _, err := o.w.Write(next.out); err != nil {
				return err
			}
		}
		if next.end {
			return nil
		}
	}
}
