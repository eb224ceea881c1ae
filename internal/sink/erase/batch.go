package erase

import (
	"context"
	"errors"
	"sync"

	"golang.org/x/sync/semaphore"

	"queen/stages"
	"queen/stages/record"
)

// Most of the time of a small window is the latency of its requests, so several windows are worked on at once.
const (
	// A batch is the windows between two writes of the entry.
	maxBatchWindows = 32
	maxBatchBytes   = 64 << 20
	// maxTransfers limits the windows that are worked on at once, and so do the objects.
	maxTransfers = 8
)

// batchOf returns the first windows of a list, and at least one unless there is none.
func batchOf(windows []window) []window {
	var bytes int64
	for i, w := range windows {
		bytes += w.bytes
		if i == maxBatchWindows || (i > 0 && bytes > maxBatchBytes) {
			return windows[:i]
		}
	}
	return windows
}

// inParallel calls fn with the index of each window, and returns the errors in the same order. An error cancels no
// other call, because a write that is cancelled counts as unanswered.
func (e *Eraser) inParallel(ctx context.Context, windows []window, fn func(i int) error) []error {
	errs := make([]error, len(windows))
	room := semaphore.NewWeighted(manifestRoom)
	var running sync.WaitGroup
	defer running.Wait()

	for i, w := range windows {
		share := min(max(e.manifestMemory(w), manifestRoom/maxTransfers), manifestRoom)
		if room.Acquire(ctx, share) != nil {
			errs[i] = context.Cause(ctx)
			continue
		}
		running.Go(func() {
			defer room.Release(share)
			if errs[i] = e.needManifest(w); errs[i] == nil {
				errs[i] = stages.CatchPanic(func() error { return fn(i) })
			}
		})
	}
	return errs
}

// forEachTarget calls fn for several objects of a window at once. After an error, it begins no further object, and
// returns the error of the first one that has failed.
func (e *Eraser) forEachTarget(ctx context.Context, targets []target, fn func(i int) error) error {
	errs := make([]error, len(targets))
	failed, fail := context.WithCancel(ctx)
	defer fail()
	var running sync.WaitGroup

	for i := range targets {
		if e.transfers.Acquire(failed, 1) != nil {
			break
		}
		running.Go(func() {
			defer e.transfers.Release(1)
			if errs[i] = stages.CatchPanic(func() error { return fn(i) }); errs[i] != nil {
				fail()
			}
		})
	}
	running.Wait()

	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// pass is how far a step has gone on after a window with a file that cannot be changed. One such file must not keep
// the records in all later windows. The entry's Next stays at that window, so that no owner takes it for finished.
type pass struct {
	failure error
	next    record.Micros
}

// forEachWindow calls fn for the windows that the current step has not finished.
func (e *Eraser) forEachWindow(ctx context.Context, fn func(context.Context, window) error) error {
	s := e.state
	return e.withMemory(ctx, 0, func(limited context.Context) error {
		for {
			batch := batchOf(e.windowsFrom(max(s.Next, e.pass.next)))
			if len(batch) == 0 {
				failure := e.pass.failure
				e.pass = pass{}
				return failure
			}
			if s.Failure != nil { // the other windows have had their turn
				batch = batch[:1]
			}

			for i, err := range e.inParallel(limited, batch, func(i int) error { return fn(limited, batch[i]) }) {
				if err := e.passWindow(batch[i], err); err != nil {
					return err
				}
			}
			if err := e.save(ctx); err != nil {
				return err
			}
			if e.isSliceOver() {
				return errSliceOver
			}
		}
	})
}

// passWindow moves the step past a window with this result, or returns the error that ends the slice.
func (e *Eraser) passWindow(w window, err error) error {
	s := e.state
	switch isFailure := errors.As(err, new(*fileError)); {
	case err != nil && (!isFailure || s.Failure != nil):
		return err
	case e.pass.failure != nil:
		e.pass.next = w.end
	case isFailure:
		e.pass = pass{failure: err, next: w.end}
	default:
		s.Next = w.end
		s.DoneWindows++
		s.Failure = nil
	}
	return nil
}
