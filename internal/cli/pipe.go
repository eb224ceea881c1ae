package cli

import (
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	// pipeChunk is the most that one system call writes, so that a slow reader shows progress.
	pipeChunk = 64 << 10
	// pipeGrace is how long a chunk may wait for the reader after a signal.
	pipeGrace = time.Second
)

// pipeWriter writes to a pipe whose reader may have stopped, as in "queen lake cat | less". Such a
// write cannot be cancelled, so it runs in a goroutine. After a signal, Write stops waiting for that
// goroutine, which then runs until the process exits.
type pipeWriter struct {
	pipe      io.Writer
	signalled <-chan struct{}

	mu        sync.Mutex
	chunk     []byte // a copy, because the goroutine may outlive Write
	abandoned bool
}

// interruptible returns a pipeWriter if w is a pipe or a socket, and otherwise w.
func interruptible(w io.Writer, signalled <-chan struct{}) io.Writer {
	if f, ok := w.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0 {
			return &pipeWriter{pipe: w, signalled: signalled}
		}
	}
	return w
}

// Write returns ErrInterrupted once a chunk has waited for pipeGrace after the signal.
func (w *pipeWriter) Write(p []byte) (written int, _ error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for chunk := range slices.Chunk(p, pipeChunk) {
		if err := w.writeChunk(chunk); err != nil {
			return written, err
		}
		written += len(chunk)
	}
	return written, nil
}

func (w *pipeWriter) writeChunk(chunk []byte) error {
	if w.abandoned {
		return ErrInterrupted
	}

	w.chunk = append(w.chunk[:0], chunk...)
	done := make(chan error, 1)
	go func() {
		_, err := w.pipe.Write(w.chunk)
		done <- err
	}()

	select {
	case err := <-done:
		return err
	case <-w.signalled:
	}
	select {
	case err := <-done:
		return err
	case <-time.After(pipeGrace):
		w.abandoned = true
		return ErrInterrupted
	}
}
