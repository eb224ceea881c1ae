package sink

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"queen/internal/record"
	"queen/stages"
)

// A fault in the code of one queue stops that queue for a minute. A fault in what serves all queues
// (discovery, leases, placement, the probe) would stop all of them, or end the broker's process. So
// it ends only the sink, as an abort does, and a new sink replaces it. A sink always starts from
// the rows, so a new one in the same process is as good as a restart.

// Waits before a failed sink is replaced (reference 10.1).
const (
	firstRestart = time.Second
	lastRestart  = 30 * time.Second
	steadyAfter  = time.Hour // a sink that ran for so long gets the first wait again
	fallLimit    = 30 * time.Second
)

// crashError is the error of a sink that a fault in its own code has ended.
type crashError struct {
	part string
	err  error // a *stages.PanicError
}

func (f *crashError) Error() string { return f.part + ": " + f.err.Error() }
func (f *crashError) Unwrap() error { return f.err }

// guarded runs a part of the sink that serves all queues. A panic in it ends the sink.
func (s *Sink) guarded(part string, fn func()) {
	err := stages.CatchPanic(func() error { fn(); return nil })
	if err == nil {
		return
	}
	fault := &crashError{part: part, err: err}
	s.fall.Do(func() { s.fault = fault; close(s.fell) })
	s.abort(fault) // the first one is the reason
}

// restartStats is what status says about restarts of the sink.
type restartStats struct {
	restarts int
	lastExit string
	backoff  time.Duration // the present wait before a restart; 0 = there is none
}

// carryOver is what a sink takes over from the one before it in its process: what was counted, and
// the last errors.
type carryOver struct {
	counters *counters
	unit     restartStats
	done     map[string]*queueStats
	faults   map[string]*fault
	since    birth
}

// birth is when a sink began: on its own clock, and the log's safe time at that moment.
type birth struct {
	at   time.Time
	safe record.Micros
}

// leaveBehind makes what the next sink takes over. Nothing of this sink may run any more.
func (s *Sink) leaveBehind() *carryOver {
	f := &carryOver{counters: s.metrics.counters, done: map[string]*queueStats{}, faults: map[string]*fault{}}
	s.mu.Lock()
	f.unit = s.unit
	f.since = s.since
	s.mu.Unlock()
	for _, q := range s.all() {
		q.status.mu.Lock()
		if done := q.status.done; done != nil { // status may still read this one
			again := *done
			again.bytes = slices.Clone(done.bytes)
			f.done[q.name] = &again
		}
		f.faults[q.name] = q.status.fault
		q.status.mu.Unlock()
	}
	return f
}

// Supervisor runs a sink, and replaces it when a fault in its own code ends it.
type Supervisor struct {
	o Options

	mu       sync.Mutex
	sink     *Sink
	draining bool
	drained  chan struct{} // closed by Drain
}

// NewSupervisor checks its options and opens nothing.
func NewSupervisor(o Options) (*Supervisor, error) {
	if o.Shared == nil && o.Config != nil {
		o.Shared = NewShared(SharedOptions{Memory: o.Config.MemoryBytes, Threads: o.Config.Threads})
	}
	s, err := New(o)
	if err != nil {
		return nil, err
	}
	return &Supervisor{o: o, sink: s, drained: make(chan struct{})}, nil
}

// Run runs sinks until Drain has finished, or until ctx ends; see Sink.Run. Any error other than
// that of ctx means that no sink can go on in this process.
func (v *Supervisor) Run(ctx context.Context) error {
	wait := firstRestart
	for {
		s := v.current()
		err := s.runGuarded(ctx)
		fault, ok := err.(*crashError) // not errors.As: a wrapped one comes from a sink that has not ended
		if !ok {
			return err
		}
		if s.age() >= steadyAfter {
			wait = firstRestart
		}
		next, err := v.another(ctx, s, fault, wait)
		if next == nil {
			return err
		}
		wait = min(2*wait, lastRestart)
	}
}

// runGuarded runs a sink to its end. A part that panicked may still hold a lock that the others
// wait for. Then the sink cannot end, and the error says so.
func (s *Sink) runGuarded(ctx context.Context) error {
	ended := make(chan error, 1)
	go func() { ended <- s.Run(ctx) }()
	select {
	case err := <-ended:
		return err
	case <-s.fell:
	}
	limit := time.NewTimer(fallLimit)
	defer limit.Stop()
	select {
	case err := <-ended:
		return err
	case <-limit.C:
		close(s.stuck)
		return fmt.Errorf("it fell (%w) and has not ended %v later, please report it: nothing is lost, "+
			"the next start of this node goes on", s.fault, fallLimit)
	}
}

// another waits and returns the sink that replaces a failed one, or nil when a drain or the end of
// ctx comes first.
func (v *Supervisor) another(ctx context.Context, s *Sink, fault *crashError, wait time.Duration) (*Sink, error) {
	s.mu.Lock()
	s.phase, s.unit.lastExit, s.unit.backoff = phaseBackoff, fault.Error(), wait
	s.mu.Unlock()
	s.emit(nil, fell{err: fault, wait: wait})
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-v.drained:
	case <-ctx.Done():
	}
	s.mu.Lock()
	s.phase = phaseStopped
	s.unit.backoff = 0
	s.mu.Unlock()
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.draining || ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	o := v.o
	o.former = s.leaveBehind()
	o.former.unit.restarts++
	next, err := New(o)
	if err != nil {
		return nil, fmt.Errorf("begin anew after a fault (%w): %w", fault, err)
	}
	v.sink = next
	return next, nil
}

// Drain drains the present sink; see Sink.Drain. A failed one is not replaced any more.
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

// Status returns the block `s3` of GET /status.
func (v *Supervisor) Status() any { return v.current().Status() }

// Registry returns the metrics of the present sink, including the counts of those before it.
func (v *Supervisor) Registry() prometheus.Gatherer { return gathererOf{v: v} }

type gathererOf struct{ v *Supervisor }

var _ prometheus.Gatherer = gathererOf{}

// Gather implements prometheus.Gatherer.
func (g gathererOf) Gather() ([]*dto.MetricFamily, error) { return g.v.current().Registry().Gather() }
