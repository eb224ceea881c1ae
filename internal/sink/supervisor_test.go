package sink

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/commit"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// supervised is a supervisor and its sinks.
type supervised struct {
	*process
	v *Supervisor
}

func (w *fixture) supervise(change func(*config.Sink)) supervised {
	w.t.Helper()
	ctx, cancel := context.WithCancel(w.t.Context())
	l := &process{w: w, cancel: cancel, ended: make(chan struct{})}
	cfg := settings(w.s3.Endpoint())
	if change != nil {
		change(cfg)
	}
	v, err := NewSupervisor(w.options(l, cfg))
	if err != nil {
		w.t.Fatal(err)
	}
	go func() {
		defer close(l.ended)
		l.err = v.Run(ctx)
	}()
	return supervised{l, v}
}

// sinkReport returns the sink's entry in status.
func (s supervised) sinkReport() status.SinkReport {
	return s.v.Status().Sinks[0]
}

func (s supervised) committed() uint64 {
	s.s = s.v.current()
	return s.k("orders")
}

// hooks holds functions that the fakes call at named points.
type hooks struct {
	mu sync.Mutex
	by map[string]func()
}

// set sets the function for a point; nil removes the function.
func (f *hooks) set(point string, fault func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.by == nil {
		f.by = map[string]func(){}
	}
	f.by[point] = fault
}

func (f *hooks) at(point string) {
	f.mu.Lock()
	fault := f.by[point]
	f.mu.Unlock()
	if fault != nil {
		fault()
	}
}

func panicInPoll() { panic("in a poll") }

// A queue that is created while the sink waits to restart is mirrored from its first record.
func TestRestartedSinkMirrorsNewQueueFromFirstRecord(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.hooks.set("poll", panicInPoll)
		l := w.supervise(func(c *config.Sink) { c.Start = "latest" })
		w.waitFor(time.Minute, "backoff", func() bool { return l.sinkReport().Phase == "backoff" })
		w.broker.push("orders", "p", 5)
		w.broker.hooks.set("poll", nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.committed() == 1 })
		if n := w.audit("orders"); n != 5 {
			t.Errorf("%d records, want 5", n)
		}
		l.drain()
	})
}

// A panic in a component that serves all queues ends the sink, not the process. After a second, a
// new sink continues from the KV entries and keeps the counters. Every record is in the lake once.
func TestSinkRestartsAfterPanic(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.supervise(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.committed() == 1 })
		puts := requestsCounted(t, l)

		w.broker.hooks.set("poll", panicInPoll)
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "backoff", func() bool { return l.sinkReport().Phase == "backoff" })
		w.broker.hooks.set("poll", nil)
		u := l.sinkReport()
		if u.LastExit != "discovery: panic: in a poll" || u.BackoffMs != 1000 || u.Restarts != 0 ||
			u.UptimeMs != 0 || u.Running || u.Error != "" {
			t.Errorf("status shows %v", u)
		}
		if block := l.v.Status(); block.Phase != "running" {
			t.Errorf("the block's phase is %v", block.Phase)
		}

		w.waitFor(2*time.Second, "running again", func() bool { return l.sinkReport().Phase == "running" })
		if u := l.sinkReport(); u.Restarts != 1 || u.BackoffMs != 0 ||
			u.LastExit != "discovery: panic: in a poll" {
			t.Errorf("after it restarted: %v", u)
		}

		w.waitFor(time.Minute, "window 2", func() bool { return l.committed() == 2 })
		l.s = l.v.current()
		if st := l.queue("orders"); st.Records != 10 || st.WindowsCommitted != 2 {
			t.Errorf("status %+v", st)
		}
		if now := requestsCounted(t, l); now <= puts {
			t.Errorf("%d PUTs are counted, and there were %d before", now, puts)
		}

		w.checkExactlyOnce("orders")
		if w.logged("S3 sink panicked") != 1 || w.logged("sink.panicInPoll") == 0 {
			t.Errorf("the log does not say it with its stack:\n%s", w.logs.String())
		}
		l.drain()
	})
}

// requestsCounted returns the number of PUTs in the metrics.
func requestsCounted(t *testing.T, l supervised) (n int) {
	t.Helper()
	for line := range strings.Lines(gathered(t, l.v.Registry())) {
		if rest, ok := strings.CutPrefix(line, `queen_s3_s3_requests_total{code="200",op="put"} `); ok {
			if _, err := fmt.Sscan(rest, &n); err != nil {
				t.Fatal(err)
			}
		}
	}
	return n
}

// drain drains the supervisor and expects no error.
func (s supervised) drain() {
	s.w.t.Helper()
	if err := s.v.Drain(s.w.t.Context()); err != nil {
		s.w.t.Errorf("drain: %v", err)
	}
	<-s.ended
	if s.err != nil {
		s.w.t.Errorf("run: %v", s.err)
	}
	s.cancel()
}

// The delay before a restart doubles from 1 s to 30 s, and is 1 s again after an hour without a
// panic. A drain does not wait for the end of the delay.
func TestRestartsBackOff(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		l := w.supervise(nil)
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "window 1", func() bool { return l.committed() == 1 })

		fall := func() int64 {
			w.waitFor(10*time.Second, "backoff", func() bool { return l.sinkReport().Phase == "backoff" })
			u := l.sinkReport()
			w.waitFor(31*time.Second, "the end of the wait", func() bool {
				return l.sinkReport().Restarts != u.Restarts
			})
			return u.BackoffMs
		}

		w.broker.hooks.set("poll", panicInPoll)
		var waits []int64
		for range 7 {
			waits = append(waits, fall())
		}
		if got := fmt.Sprint(waits); got != "[1000 2000 4000 8000 16000 30000 30000]" {
			t.Errorf("it waited %s ms", got)
		}

		w.broker.hooks.set("poll", nil)
		elapse(59 * time.Minute)
		w.broker.hooks.set("poll", panicInPoll)
		if wait := fall(); wait != 30000 {
			t.Errorf("after 59 minutes it waited %d ms", wait)
		}

		w.broker.hooks.set("poll", nil)
		elapse(61 * time.Minute)
		w.broker.hooks.set("poll", panicInPoll)
		if wait := fall(); wait != 1000 {
			t.Errorf("after an hour without a fault it waited %d ms", wait)
		}

		w.waitFor(10*time.Second, "backoff", func() bool { return l.sinkReport().Phase == "backoff" })
		before := time.Now()
		l.drain()
		if took := time.Since(before); took > 0 {
			t.Errorf("the drain took %v", took)
		}
		if l.sinkReport().Phase != "stopped" {
			t.Errorf("phase %v", l.sinkReport().Phase)
		}
	})
}

// A panic in any component that serves all queues ends only the sink, and the status names the
// component.
func TestPanicInAnyComponentRestartsSink(t *testing.T) {
	for part, point := range map[string]string{
		"discovery": "poll", "list": "list", "placement": "applied", "bucket": "the bucket cannot be reached",
		"refresh":  leaseKey,
		"presence": commit.PresencePrefix("default") + record.EscapeName("node-1@h"),
	} {
		t.Run(part, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.broker.push("orders", "p", 5)
				l := w.supervise(func(c *config.Sink) { c.Queues, c.All = nil, true })
				w.waitFor(time.Minute, "window 1", func() bool { return l.committed() == 1 })

				fault := func() { panic("in a part") }
				l.hooks.set(point, fault)
				w.broker.hooks.set(point, fault)
				w.logs.hooks.set(point, fault)
				if part == "bucket" {
					w.s3.Script(fakes3.Rule{Op: "head", Status: 500})
				}
				w.waitFor(5*time.Minute, "backoff", func() bool { return l.sinkReport().Phase == "backoff" })
				if exit := l.sinkReport().LastExit; string(exit) != part+": panic: in a part" {
					t.Errorf("last exit: %v", exit)
				}

				l.hooks.set(point, nil)
				w.broker.hooks.set(point, nil)
				w.logs.hooks.set(point, nil)
				w.s3.ClearRules()
				w.broker.push("orders", "p", 5)
				w.waitFor(2*time.Minute, "window 2", func() bool { return l.committed() == 2 })
				w.checkExactlyOnce("orders")
				l.drain()
			})
		})
	}
}

// If a sink does not end after a panic, the process has to end: nothing else can release the sink's
// locks.
func TestStuckSinkEndsSupervisor(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.supervise(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.committed() == 1 })

		held := make(chan struct{})
		l.hooks.set(leaseKey, func() { <-held })
		elapse(20 * time.Second) // a refresh has started
		w.broker.hooks.set("poll", panicInPoll)

		before := time.Now()
		<-l.ended
		if l.err == nil || !strings.Contains(l.err.Error(), "did not stop within 30s") {
			t.Errorf("run: %v", l.err)
		}
		if took := time.Since(before); took < crashStopTimeout || took > crashStopTimeout+5*time.Second {
			t.Errorf("it took %v", took)
		}

		before = time.Now()
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		defer cancel()
		if err := l.v.Drain(ctx); err != nil || time.Since(before) > 0 {
			t.Errorf("the stop of the process waits %v for it: %v", time.Since(before), err)
		}

		close(held)
		<-l.v.current().done
		l.cancel()
	})
}
