package sink

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"queen/internal/base/retry"
	"queen/internal/sink/status"
)

const (
	firstRestartDelay = time.Second
	maxRestartDelay   = 30 * time.Second
	stableUptime      = time.Hour // a sink that runs this long resets the restart delay
	// crashStopTimeout is how long a sink may take to stop after a panic.
	crashStopTimeout = 30 * time.Second
)

// crashError is the error of a sink that a panic has stopped.
type crashError struct {
	component string
	err       error // a *stages.PanicError
}

func (e *crashError) Error() string { return e.component + ": " + e.err.Error() }
func (e *crashError) Unwrap() error { return e.err }

// Supervisor runs a sink, and replaces it when a component that serves all queues panics. A sink
// recovers all its state from the KV store, so a new sink is as good as a new process, and the
// broker keeps running. (A panic in a single queue only suspends that queue.) The supervisor also
// replaces a sink whose name has been bound to another lake.
type Supervisor struct {
	opts Options

	mu       sync.Mutex
	sink     *Sink
	draining bool
	drained  chan struct{} // closed by Drain
}

// NewSupervisor validates the options and returns a supervisor. It opens nothing.
func NewSupervisor(opts Options) (*Supervisor, error) {
	s, err := New(opts)
	if err != nil {
		return nil, err
	}
	opts.Shared = s.shared
	return &Supervisor{opts: opts, sink: s, drained: make(chan struct{})}, nil
}

// Run runs sinks until Drain has finished or ctx ends; see Sink.Run. Any error other than the cause
// of ctx means that the process must exit.
func (v *Supervisor) Run(ctx context.Context) error {
	backoff := retry.Backoff{First: firstRestartDelay, Max: maxRestartDelay}
	for crashes := 0; ; crashes++ {
		s := v.current()
		err := runSink(ctx, s)
		if errors.Is(err, errRebound) {
			if restarted, err := v.restart(ctx, s, 0); !restarted {
				return err
			}
			continue
		}

		crash, ok := err.(*crashError) //nolint:errorlint // a wrapped one comes from a sink that is stuck
		if !ok {
			return err
		}

		if s.now().Sub(s.lifecycle.started) >= stableUptime {
			crashes = 0
		}
		s.reporter.Crashed(crash, backoff.Delay(crashes))
		if restarted, err := v.restart(ctx, s, backoff.Delay(crashes)); !restarted {
			return err
		}
	}
}

// start calls Run in the background, and passes its error to fail. The returned function drains the
// sink and waits for Run. It aborts the sink if the grace period expires.
func (v *Supervisor) start(ctx context.Context, fail context.CancelCauseFunc) (drain func()) {
	ctx, abort := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		if err := v.Run(ctx); err != nil && ctx.Err() == nil {
			fail(err)
		}
	})

	return func() {
		defer abort()
		timer := time.AfterFunc(v.opts.Config.ShutdownGrace, abort)
		defer timer.Stop()
		if v.Drain(ctx) != nil {
			v.current().reporter.DrainTimedOut()
		}
		running.Wait()
	}
}

// runSink runs a sink to its end. A component that panicked may still hold a lock that other
// components wait for. If the sink has not stopped crashStopTimeout after a panic, runSink returns
// an error that says so.
func runSink(ctx context.Context, s *Sink) error {
	result := make(chan error, 1)
	go func() { result <- s.Run(ctx) }()
	select {
	case err := <-result:
		return err
	case <-s.lifecycle.crashed:
	}

	select {
	case err := <-result:
		return err
	case <-time.After(crashStopTimeout):
		close(s.stuck)
		return fmt.Errorf("panicked (%w) and did not stop within %v; no data lost; "+
			"restart this node and report this bug", s.lifecycle.crash, crashStopTimeout)
	}
}

// restart replaces a sink after a delay, unless a drain begins or ctx ends first.
func (v *Supervisor) restart(ctx context.Context, s *Sink, delay time.Duration) (bool, error) {
	select {
	case <-time.After(delay):
	case <-v.drained:
	case <-ctx.Done():
	}
	s.reporter.SetPhase(status.PhaseStopped)

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.draining || ctx.Err() != nil {
		return false, context.Cause(ctx)
	}

	next, err := newSink(v.opts, s.reporter.Carryover())
	if err != nil {
		return false, fmt.Errorf("restart the sink: %w", err)
	}
	v.sink = next
	return true, nil
}

// Drain drains the current sink (see Sink.Drain) and prevents further restarts.
func (v *Supervisor) Drain(ctx context.Context) error {
	v.mu.Lock()
	if !v.draining {
		v.draining = true
		close(v.drained)
	}
	s := v.sink
	v.mu.Unlock()
	return s.Drain(ctx)
}

func (v *Supervisor) current() *Sink {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.sink
}

// awaitCurrent is like current, but first waits for the successor of a sink that is fenced. Such a sink takes up
// to a second to notice, and an operator's script can be faster.
func (v *Supervisor) awaitCurrent(ctx context.Context) *Sink {
	s := v.current()
	ctx, cancel := context.WithTimeout(ctx, kvTimeout)
	defer cancel()
	for isFenced := s.isFenced(ctx); isFenced && v.current() == s; {
		if retry.Sleep(ctx, 10*time.Millisecond) != nil {
			break
		}
	}
	return v.current()
}

// Status returns the `s3` object of GET /status.
func (v *Supervisor) Status() status.Report { return v.current().Status() }

// Registry returns the metrics of the current sink, whose counters include those of its
// predecessors.
func (v *Supervisor) Registry() prometheus.Gatherer {
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return v.current().Registry().Gather() })
}
