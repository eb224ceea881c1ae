package sink

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// pushSteadily pushes to the queues every 200 ms until stop is called.
func (w *fixture) pushSteadily(queues ...string) (stop func()) {
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				for _, q := range queues {
					w.broker.push(q, "p", 3)
				}
			case <-done:
				return
			}
		}
	}()
	return func() { close(done); <-ended }
}

// complete reports whether the status shows that the lake has all records of the given queues.
func (w *fixture) complete(l *process, queues ...string) bool {
	for _, q := range l.report().Queues {
		if slices.Contains(queues, q.Name) && string(q.CompleteThrough) <= w.broker.last(q.Name).ISO() {
			return false
		}
	}
	return true
}

// A bucket that never responds does not hold up a healthy bucket, although their sinks share memory
// for only one window. For ten minutes, the healthy bucket's queue stays less than two windows
// behind. In the end, no memory stays reserved.
func TestHungBucketDoesNotDelayOtherSinks(t *testing.T) {
	rounds.Slow(t)
	for name, hole := range map[string]fakes3.Rule{
		"everything":           {},
		"objects":              {Op: "put", Key: "queen/tenant=*/*/*/*/*"},
		"objects of one queue": {Op: "put", Key: "queen/tenant=*/queue=q0/*/*/*"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(good *fixture) {
				const span = 90 * time.Second // longer than the time limit of a request
				t := good.t                   // the t of synctest.Test
				dead := &fixture{
					t: t, broker: newFakeBroker(), s3: fakes3.New(fakes3.Options{Bucket: "lake", Secret: testSecret}),
					shared: NewShared(SharedOptions{Memory: 32 << 20, Threads: 1}), rand: good.rand,
				}
				defer dead.s3.Close()
				good.shared = dead.shared

				queues := []string{"q0", "q1", "q2"}
				windows := func(c *config.Sink) { c.MaxWindow = span }
				d := dead.start(func(c *config.Sink) {
					windows(c)
					c.Queues, c.Bucket, c.Endpoint = queues, "lake", dead.s3.Endpoint()
				})
				h := good.start(windows)
				stopDead, stopGood := dead.pushSteadily(queues...), good.pushSteadily("orders")
				dead.waitFor(5*time.Minute, "window 1 of each", func() bool {
					return d.k("q0") > 0 && d.k("q1") > 0 && d.k("q2") > 0 && h.k("orders") > 0
				})

				open := make(chan struct{})
				hole.Hold = open
				dead.s3.Script(hole)

				worst, k, healthy := 0.0, d.k("q0"), h.k("orders")
				for start := time.Now(); time.Since(start) < 10*time.Minute; elapse(time.Second) {
					synctest.Wait()
					lag, known := lagOf(h.queue("orders"))
					if !known {
						t.Fatalf("the healthy queue shows no lag: %v", h.queue("orders"))
					}
					worst = max(worst, lag)
				}

				if worst > 2*span.Seconds() {
					t.Errorf("the healthy queue was %.0f s behind", worst)
				}
				if n := h.k("orders") - healthy; n < 3 { // at least one window per two spans
					t.Errorf("the healthy queue committed %d windows in ten minutes", n)
				}
				if lag, _ := lagOf(d.queue("q0")); lag < 500 || d.k("q0") > k+1 {
					t.Errorf("the hole lets windows through: lag %v, k %d", lag, d.k("q0"))
				}

				stopDead()
				stopGood()
				dead.s3.ClearRules()
				close(open)
				dead.waitFor(10*time.Minute, "the backlog", func() bool {
					return dead.complete(d, queues...) && good.complete(h, "orders")
				})

				for _, q := range queues {
					dead.checkExactlyOnce(q)
				}
				good.checkExactlyOnce("orders")
				d.stop()
				h.stop()
				if b := dead.shared.budget; b.Used() != 0 || b.Waiting() {
					t.Errorf("%d bytes are charged", b.Used())
				}
			})
		})
	}
}

// Hundreds of queues get records at once. They need no goroutine while their windows fill, and only
// a limited number of windows is written at a time.
func TestManyQueuesAtOnce(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		const n = 400
		var names []string
		for i := range n {
			names = append(names, fmt.Sprintf("q%04d", i))
			w.broker.push(names[i], "p", 1)
		}

		w.s3.Script(fakes3.Rule{Op: "put", Delay: time.Second}) // so that pipeline runs overlap
		base := runtime.NumGoroutine()
		l := w.start(func(c *config.Sink) { c.Queues, c.MemoryBytes = names, 512<<20 })

		peak, pipelines := 0, 0
		for start := time.Now(); time.Since(start) < 8*time.Second; elapse(100 * time.Millisecond) {
			peak = max(peak, runtime.NumGoroutine()-base)
		}
		synctest.Wait()
		if st := l.queue(names[n-1]); w.runningPipelines(l) != 0 || st.BufferedBytes == 0 || st.State != "filling" {
			t.Errorf("while all fill: %d pipeline runs, entry %v", w.runningPipelines(l), st)
		}

		w.waitFor(10*time.Minute, "all", func() bool {
			peak, pipelines = max(peak, runtime.NumGoroutine()-base), max(pipelines, w.runningPipelines(l))
			return w.logged("window committed") == n
		})
		if pipelines > maxWorkers || pipelines < maxWorkers/2 || peak > 20*maxWorkers {
			t.Errorf("%d pipeline runs and %d goroutines at once", pipelines, peak)
		}

		for _, name := range names[:3] {
			w.checkExactlyOnce(name)
		}
		l.stop()
		if used := l.s.shared.budget.Used(); used != 0 {
			t.Errorf("%d bytes are charged", used)
		}
		if drained := w.logged(`"message":"queue drained"`); drained != n {
			t.Errorf("%d of %d queues drained", drained, n)
		}
	})
}

// Queues with long backlogs yield their worker after each turn. Otherwise the queues behind them
// would never be claimed and written.
func TestBacklogsTakeTurns(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		const n = maxWorkers + 10
		backlog := rounds.Of(22, 6) // pushes per queue; nearly every push becomes a window
		var names []string
		for i := range n {
			names = append(names, fmt.Sprintf("q%03d", i))
			for range backlog {
				w.broker.push(names[i], "p", 5)
			}
		}

		hold := make(chan struct{})
		// Hold the uploads until every queue is running or waits for a worker. A queue yields its
		// worker only if another queue is waiting.
		w.s3.Script(fakes3.Rule{Op: "put", Hold: hold})
		l := w.start(func(c *config.Sink) { c.Queues, c.TargetBytes = names, 1 })
		w.waitFor(30*time.Second, "a line", func() bool {
			workers := queueLimits(0).NewWorkers
			return l.s.pool.Workers() == workers && l.s.pool.Queued() == n-workers
		})

		w.s3.ClearRules()
		close(hold)
		w.waitFor(5*time.Minute, "all", func() bool { return w.complete(l, names...) })

		// In one turn, a queue writes at most two windows: the current window, and the next if that
		// was already cut. A queue that has just been claimed skips one turn. So other queues can
		// have two turns before that queue writes its first window.
		const ahead = 2 * 2
		firsts, peak := 0, map[string]int{}
		for line := range strings.Lines(w.logs.String()) {
			if !strings.Contains(line, "window committed") {
				continue
			}

			_, name, _ := strings.Cut(line, `"queue":"`)
			name = name[:4]
			if peak[name] == 0 {
				firsts++
			}
			peak[name]++
			if peak[name] > ahead && firsts < n {
				t.Fatalf("%s had %d windows when %d queues had none", name, peak[name], n-firsts)
			}
		}

		if peak["q000"] < backlog-2 {
			t.Errorf("%d windows of q000: no backlog", peak["q000"])
		}
		for _, name := range names {
			w.checkExactlyOnce(name)
		}
		l.stop()
	})
}

// The bucket does not respond when the drain begins. The drain keeps probing, and finishes the
// window once the bucket is back.
func TestDrainWaitsForUnresponsiveBucket(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Hold: hold})
		for range 900 {
			w.broker.push("orders", "p", 10)
		}
		w.waitFor(20*time.Minute, "waits for an unresponsive bucket", func() bool {
			l.s.output.bucket.mu.Lock()
			unresponsive := l.s.output.bucket.responded != nil
			l.s.output.bucket.mu.Unlock()
			return unresponsive && l.queue("orders").State == "intent"
		})

		go func() {
			elapse(3 * time.Second)
			w.s3.ClearRules()
			close(hold)
		}()
		start := time.Now()
		l.stop()
		if took := time.Since(start); took > 20*time.Second || l.k("orders") < 2 {
			t.Errorf("drained in %v, k %d", took, l.k("orders"))
		}
		w.checkExactlyOnce("orders")
	})
}

// A runner that loses its sink lease between two pipeline runs must notice the loss instead of
// going idle. The test also checks that a stopped sink starts no runner.
func TestLeaseLostBetweenPasses(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 && w.runningPipelines(l) == 0 })

		q := l.s.queues.all()[0]
		q.mu.Lock()
		q.task.Begin() // simulate the moment between a pipeline run and the next attempt
		a := q.cursor
		q.mu.Unlock()
		q.onLeaseLost(errors.New("lost"))
		if q.markIdle(a) {
			t.Error("the runner goes idle without a lease")
		}

		q.mu.Lock()
		q.task.Idle()
		q.task.Start()
		q.mu.Unlock()
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "window 2", func() bool { return l.k("orders") == 2 })

		l.stop()
		q.mu.Lock()
		defer q.mu.Unlock()
		task := l.s.pool.NewTask("late", noopJob{}, &q.mu)
		task.Start()
		if task.Active() {
			t.Error("a sink that is over starts a runner")
		}
	})
}

type noopJob struct{}

func (noopJob) Run(context.Context) {}
func (noopJob) Runnable() bool      { return true }
func (noopJob) Established() bool   { return false }

// A queue whose window keeps failing has no goroutine and no memory while it waits for the next
// attempt.
func TestFailingQueueHoldsNoWorkerOrMemory(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "put", Status: 503, Code: "SlowDown"})
		l := w.start(nil)

		w.waitFor(5*time.Minute, "waits", func() bool {
			q := l.s.queues.all()[0]
			q.mu.Lock()
			defer q.mu.Unlock()
			return !q.task.Active() && q.retries.failures > 2
		})
		busy := l.s.pool.Workers()
		if busy != 0 || l.s.shared.budget.Used() != 0 {
			t.Errorf("%d goroutines, %d bytes are charged", busy, l.s.shared.budget.Used())
		}

		w.s3.ClearRules()
		w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}
