package logline

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// Limits of the lines that wait to be written.
const (
	maxQueuedLines = 16 << 10
	maxQueuedBytes = 4 << 20
)

// AsyncWriter writes lines in the background, so that logging never blocks or fails. Lines keep
// their order. A line is dropped and counted if the queue is full or the output returns an error.
//
// zerolog's diode.Writer is similar, but it ignores write errors, and its Close blocks as long as
// the output does.
type AsyncWriter struct {
	out     io.Writer
	report  func(dropped int64)
	done    chan struct{} // closed when run returns
	queued  atomic.Int64  // bytes
	dropped atomic.Int64  // lines

	mu     sync.Mutex // guards closed, and sending on lines
	closed bool
	lines  chan []byte
}

// NewAsyncWriter starts a writer. After lines were dropped, the writer waits until its queue is
// empty, and then calls report with the number of dropped lines. report may call Write.
func NewAsyncWriter(out io.Writer, report func(dropped int64)) *AsyncWriter {
	w := &AsyncWriter{out: out, report: report, done: make(chan struct{}), lines: make(chan []byte, maxQueuedLines)}
	go w.run()
	return w
}

// Write queues a copy of one line. It always succeeds.
func (w *AsyncWriter) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || len(w.lines) == cap(w.lines) || w.queued.Load() >= maxQueuedBytes {
		w.dropped.Add(1)
	} else {
		w.queued.Add(int64(len(line)))
		w.lines <- bytes.Clone(line)
	}
	return len(line), nil
}

func (w *AsyncWriter) run() {
	defer close(w.done)
	var reported int64
	for line := range w.lines {
		_, err := w.out.Write(line)
		empty := w.queued.Add(-int64(len(line))) == 0
		if err != nil {
			w.dropped.Add(1)
		} else if dropped := w.Dropped(); empty && dropped > reported {
			w.report(dropped - reported)
			reported = dropped
		}
	}
}

// Dropped returns the number of lines dropped so far.
func (w *AsyncWriter) Dropped() int64 { return w.dropped.Load() }

// Close waits until the queued lines are written, but no longer than timeout: a blocked write
// cannot be interrupted. Later lines are dropped. Close is idempotent.
func (w *AsyncWriter) Close(timeout time.Duration) {
	w.mu.Lock()
	if !w.closed {
		w.closed = true
		close(w.lines)
	}
	w.mu.Unlock()
	select {
	case <-w.done:
	case <-time.After(timeout):
	}
}
