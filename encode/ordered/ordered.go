// Package ordered compresses the pieces of an object in parallel and writes them in order.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package ordered

import "queen/stages"

// Queue runs tasks that consist of two functions, work and complete. The work functions run in
// parallel, on a fixed number of workers. The complete functions run on the caller's goroutine, in
// the order in which the tasks were added.
//
// Invariants:
//   - With one worker, Add runs both steps itself. Otherwise at most MaxPending tasks are between
//     Add and the end of complete.
//   - After work or complete has failed, or work has panicked, no more tasks are completed. All
//     later calls return that first error.
//   - After Wait or Abort, no goroutine is running.
//
// The methods of a Queue must be called from one goroutine.
type Queue struct {
	workers chan struct{} // semaphore
	pending []*task
	err     error
}

type task struct {
	done     chan error // receives the result of work
	complete func() error
}

// MaxPending returns how many tasks a queue with this many workers holds at most. Two tasks per
// worker keep the workers busy while the oldest task is completed.
func MaxPending(workers int) int {
	if workers <= 1 {
		return 1
	}
	return 2 * workers
}

// New returns an empty queue with at least one worker.
func New(workers int) *Queue { return &Queue{workers: make(chan struct{}, max(1, workers))} }

// Add starts a task. If the queue is then full, Add completes earlier tasks until there is room for
// another task.
func (q *Queue) Add(work, complete func() error) error {
	if q.err != nil {
		return q.err
	}

	t := &task{done: make(chan error, 1), complete: complete}
	q.pending = append(q.pending, t)
	run := func() {
		q.workers <- struct{}{}
		defer func() { <-q.workers }()
		t.done <- stages.CatchPanic(work)
	}
	if cap(q.workers) == 1 {
		run()
	} else {
		go run()
	}

	for len(q.pending) >= MaxPending(cap(q.workers)) {
		q.completeOldest()
	}
	return q.err
}

// Wait completes all tasks.
func (q *Queue) Wait() error {
	for len(q.pending) > 0 {
		q.completeOldest()
	}
	return q.err
}

// Abort waits for the running work functions, and calls no more complete functions. Later calls
// return cause.
func (q *Queue) Abort(cause error) {
	if q.err == nil {
		q.err = cause
	}
	_ = q.Wait()
}

func (q *Queue) completeOldest() {
	t := q.pending[0]
	q.pending[0] = nil
	q.pending = q.pending[1:]
	if err := <-t.done; q.err == nil {
		q.err = err
	}
	if q.err == nil {
		q.err = t.complete()
	}
}
