package rows

import (
	"context"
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
	// lineOverhead estimates the bytes of a line beyond the record's weight (record.Weight): field
	// names, timestamp and offset. It is used only to size tasks and buffers.
	lineOverhead = 40
)

// Memory is the peak memory of Pump in bytes: one buffer per reader, and the buffer that is being
// written. At most one record that is larger than a buffer is held in addition.
func Memory(readers int) int64 { return int64(max(readers, 1)+1) * BufferBytes }

// ReserveFunc returns a buffer with capacity for n more bytes: either dst itself, or an empty
// buffer after dst has been flushed. Flushing may block. An error fails the window, and the
// formatter must return that error.
type ReserveFunc func(dst []byte, n int) ([]byte, error)

// Formatter appends the encoding of one append to dst. Each worker has its own Formatter, which may
// therefore keep scratch space. Append must check that the body has exactly the records that the
// header declares, and must reserve space for each record with its ReserveFunc. h is valid until
// Append returns.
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
//   - A worker formats its task into its own buffer. When the buffer is full or the task ends, it
//     waits until all earlier tasks are written, then swaps the buffer for the one written last. So
//     there are always Workers+1 buffers, and no worker waits for a free one.
//   - A record larger than a buffer is formatted only after everything before it is written, so at
//     most one is in memory.
//   - Only the caller's goroutine writes to w, in task order. Workers also take tasks in order, so
//     the task to be written next always has a worker.
//   - The first error from a worker, w or ctx stops everything and is returned.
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
	appends     []record.Append
	first, last sortKey    // of its first and last append, set by the worker
	prefetched  byte       // keeps the compiler from removing the loads in prefetchNames
	pieces      chan piece // its formatted rows, in order
}

// piece is one buffer of a task's formatted rows.
type piece struct {
	out []byte
	end bool // the last piece of the task
}

type pump struct {
	rows        Rows
	taskBytes   int64 // frame bytes per task
	bufferBytes int   // capacity of each buffer
	tasks       chan *task
	written     chan []byte // returns the last written buffer (nil at first) to the worker that sent a piece
	// oversized holds a record that is larger than a buffer. Only the worker whose task is being
	// written may use this buffer.
	oversized []byte
	fail      context.CancelCauseFunc
}

// chooseSizes sets the task and buffer sizes. Frames of small records grow severalfold when
// formatted.
func (p *pump) chooseSizes() {
	var frames int64
	for i := range p.rows.Appends {
		frames += int64(p.rows.Appends[i].Len)
	}
	lines := max(frames, p.rows.List.Weight+lineOverhead*p.rows.List.Records)
	p.taskBytes = int64(taskTargetBytes * (float64(frames) / float64(max(lines, 1))))
	p.bufferBytes = int(min(BufferBytes, lines+lines/4+4<<10)) // small windows get small buffers
}

// dispatch keeps up to maxInFlight tasks with the workers, and writes their output in order.
func (p *pump) dispatch(ctx context.Context, w io.Writer, maxInFlight int) error {
	rest := p.rows.Appends
	free := make([]*task, maxInFlight)
	for i := range free {
		free[i] = &task{pieces: make(chan piece)}
	}
	var inFlight []*task
	o := taskWriter{w: w, p: p}
	for len(rest) > 0 || len(inFlight) > 0 {
		for len(rest) > 0 && len(free) > 0 {
			t := free[len(free)-1]
			free = free[:len(free)-1]
			n := p.nextTaskLen(rest)
			t.appends = rest[:n]
			rest = rest[n:]
			t.first = sortKey{}
			t.last = sortKey{}
			inFlight = append(inFlight, t)
			p.tasks <- t // never blocks: the channel has capacity for all tasks
		}
		t := inFlight[0]
		if err := o.write(ctx, t); err != nil {
			return err
		}
		inFlight = append(inFlight[:0], inFlight[1:]...)
		free = append(free, t)
	}
	return nil
}

// nextTaskLen returns how many of the appends form the next task: at least one.
func (p *pump) nextTaskLen(appends []record.Append) int {
	var length int64
	for i := range appends {
		length += int64(appends[i].Len)
		if length > p.taskBytes && i > 0 {
			return i
		}
	}
	return len(appends)
}

// taskWriter writes the output of tasks and checks the order between them.
type taskWriter struct {
	w     io.Writer
	p     *pump
	last  sortKey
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
			o.p.written <- o.spare // must come first: the worker waits for this without watching ctx
			o.spare = next.out[:0]
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if !started {
			if err := o.last.advanceOver(t.first, t.first); err != nil {
				return err
			}
		}
		if next.end {
			o.last = t.last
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
