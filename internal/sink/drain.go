package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/stages"
	"queen/upload"
)

// untilDrain returns a context that ends with ctx or when a drain begins.
func (s *Sink) untilDrain(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		select {
		case <-s.draining:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// finish ends the passes and waits for the queues' goroutines.
func (s *Sink) finish() {
	s.drain.Do(func() { close(s.draining) }) // an abort stops new work too
	for _, q := range s.all() {
		q.beginDrain()
	}
	s.mu.Lock()
	s.crew.closed = true // the lease refresh goes on, and a lease that it finds lost must not start a queue
	s.mu.Unlock()
	s.running.Wait()
}

// ending returns what a drain has left undone: a queue that is owned here and has not drained was
// cut off, or has failed in an open window. Call it when no queue runs any more, and before the
// leases are released.
func (s *Sink) ending() stopped {
	var e stopped
	for _, q := range s.all() {
		q.mu.Lock()
		if q.owned && q.status.now() != stateDrained {
			e.left = append(e.left, q.name)
			if q.adopted != nil && q.adopted.ledger.Open() {
				e.open = append(e.open, fmt.Sprintf("%s %d", q.name, q.adopted.at.K+1))
			}
		}
		q.mu.Unlock()
	}
	s.mu.Lock()
	cause := context.Cause(s.work)
	s.mu.Unlock()
	if len(e.left) > 0 && errors.Is(cause, errGrace) {
		e.why = cause
	}
	return e
}

// release releases all leases, except after an abort.
func (s *Sink) release(ctx context.Context) {
	var held []*queueRunner
	for _, q := range s.all() {
		if q.lease.Held() {
			held = append(held, q)
		}
	}
	if len(held) > 0 && ctx.Err() == nil {
		s.tryRelease(ctx, held)
	}
}

// cleanup is the time limit for aborting a failed upload. In a drain, two of these aborts (of an
// object and of its manifest) fit into half of the time that is left after the windows are cut off;
// the other half is for the leases.
func (s *Sink) cleanup() time.Duration {
	if s.stopping() {
		return min(upload.LongestAbort, s.cfg.ShutdownGrace/40)
	}
	return upload.LongestAbort
}

// errGrace is the cancellation cause of passes that a drain could not wait for.
var errGrace = errors.New("the grace of the shutdown is over")

// Drain stops reading, finishes the windows that are begun or worth it (windDown), releases the
// leases and waits for Run to return. The windows have nine tenths of the configured grace. Those
// that are not finished by then are cut off, and the next life redoes them. The end of ctx ends the
// drain at once. Drain does not wait for a sink that failed and cannot end: the broker has to close
// all the same.
func (s *Sink) Drain(ctx context.Context) error {
	s.drain.Do(func() { close(s.draining) })
	s.mu.Lock()
	start := s.abort != nil
	s.mu.Unlock()
	if !start {
		return nil
	}
	timer := time.NewTimer(s.cfg.ShutdownGrace * 9 / 10)
	defer timer.Stop()
	for {
		select {
		case <-s.ended:
			return nil
		case <-s.stuck:
			return nil
		case <-timer.C:
			s.cut(errGrace)
		case <-ctx.Done():
			s.abort(context.Cause(ctx))
			select {
			case <-s.ended:
			case <-s.stuck:
			}
			return context.Cause(ctx)
		}
	}
}

// beginDrain starts to drain a queue because the sink is stopping.
func (q *queueRunner) beginDrain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stopTimer()
	q.draining = true
	if !q.leaving { // otherwise giveBack did it
		q.windDown()
	}
	switch {
	case q.pass != nil:
	case q.activity == live || q.activity == inLine:
	case q.unfinished():
		q.start()
	default:
		q.drained()
	}
}

// windDown stops reading a queue. An open window is closed and finished if it has a MiB or more, or
// if the queue is 10 s behind. So is any window that has an intent. A smaller window is left to the
// next life. The caller holds the lock.
func (q *queueRunner) windDown() {
	if a := q.current(); a != nil && (q.pass != nil || a.cutter.Open()) {
		buffered := a.cutter.Status().Weight
		lag, _ := q.lag()
		aged := lag >= 10*time.Second
		worth := buffered >= 1<<20 || buffered > 0 && aged
		q.s.emit(q, draining{buffered: buffered, aged: aged, closing: worth, state: q.status.now(), leaving: q.leaving})
		if worth {
			a.cutter.Force(stages.Drain)
		}
	}
	if q.pass != nil {
		q.pass.drain()
	}
}
