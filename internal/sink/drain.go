package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/internal/sink/status"
)

// errGraceExpired cancels the pipelines that a drain cannot wait for.
var errGraceExpired = errors.New("the shutdown grace period expired")

// errHandoffOverdue cancels the pipeline that a handoff cannot wait for.
var errHandoffOverdue = errors.New("the queue is moving to another node, which will write the open window")

// Drain shuts the sink down gracefully. It stops reading, finishes the windows that have an intent
// or are large enough, releases the sink leases and waits for Run to return.
//
// Windows get nine tenths of the grace period, for example 27 s of 30 s. A window that is
// unfinished by then is cancelled, and the next owner of its queue redoes it.
//
// If ctx ends, Drain aborts the sink and returns the cause. Drain does not wait for a sink that is
// stuck after a panic.
func (s *Sink) Drain(ctx context.Context) error {
	s.lifecycle.beginStop()
	if !s.running.Load() {
		return nil
	}

	timer := time.NewTimer(s.cfg.ShutdownGrace * 9 / 10)
	defer timer.Stop()
	for {
		select {
		case <-s.done:
			return nil
		case <-s.stuck:
			return nil
		case <-timer.C:
			s.cancelWork(errGraceExpired)
		case <-ctx.Done():
			s.lifecycle.abort(context.Cause(ctx))
			select {
			case <-s.done:
			case <-s.stuck:
			}
			return context.Cause(ctx)
		}
	}
}

// untilDrain returns a context that ends with ctx or when a drain begins.
func (s *Sink) untilDrain(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		select {
		case <-s.lifecycle.stopping:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// drainQueues tells every queue to finish and waits for the workers.
func (s *Sink) drainQueues() {
	s.lifecycle.beginStop() // an abort also stops new work
	for _, q := range s.queues.all() {
		q.onShutdown()
	}
	s.pool.Close()
}

// drainResult lists the owned queues that did not drain. Such a queue was cancelled with the given
// cause, or failed while it wrote a window. Call drainResult after drainQueues.
func (s *Sink) drainResult(cause error) status.DrainResult {
	var result status.DrainResult
	for _, q := range s.queues.all() {
		undrained, openWindow := q.undrained()
		if undrained {
			result.Undrained = append(result.Undrained, q.name)
		}
		if openWindow > 0 {
			result.OpenWindows = append(result.OpenWindows, fmt.Sprintf("%s %d", q.name, openWindow))
		}
	}

	if errors.Is(cause, errGraceExpired) {
		result.Cause = cause
	}
	return result
}
