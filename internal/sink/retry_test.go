package sink

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/encode"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Manifests of every format name the version that status shows.
func TestManifestsAndStatusShowOneVersion(t *testing.T) {
	sameCodec := func(a, b encode.Format) bool { return a.Name() == b.Name() && a.Compression() == b.Compression() }
	for _, f := range slices.CompactFunc(encode.NewRegistry(), sameCodec) {
		if want := "queen-s3/" + Version + " "; !strings.HasPrefix(f.Writer(), want) {
			t.Errorf("manifests of %s say %q, status says %q", f.Ext(), f.Writer(), Version)
		}
	}
}

// breakReads makes reads of bodies fail until repair is called.
func (w *fixture) breakReads(err error) (repair func()) {
	set := func(err error) {
		w.broker.mu.Lock()
		defer w.broker.mu.Unlock()
		w.broker.readErr = err
	}
	set(err)
	return func() { set(nil) }
}

// A committed window resets the count of failures. The pipeline of a busy queue never ends by
// itself, so without that reset, each rare fault would make the next retry delay longer.
func TestCommittedWindowEndsTheFailures(t *testing.T) {
	for _, c := range []struct {
		name  string
		err   error
		blips int
		most  time.Duration // the longest allowed time from the end of a fault to the next windows
	}{
		{"a blip", errors.New("blip"), 10, 10 * time.Second},
		{"corruption", record.ErrCorrupt, 3, 75 * time.Second}, // two TTLs, and the time that a window takes
	} {
		t.Run(c.name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				stop := make(chan struct{})
				defer close(stop)
				go func() {
					for tick := time.NewTicker(200 * time.Millisecond); ; {
						select {
						case <-tick.C:
							w.broker.push("orders", "p", 3)
						case <-stop:
							tick.Stop()
							return
						}
					}
				}()

				l := w.start(func(c *config.Sink) { c.TargetBytes = 4 << 10 })
				w.waitFor(time.Minute, "window 2", func() bool { return l.k("orders") >= 2 })

				for i := range c.blips {
					repair := w.breakReads(fmt.Errorf("number %d: %w", i, c.err))
					w.waitFor(2*time.Minute, "the blip", func() bool {
						return strings.Contains(fmt.Sprint(l.queue("orders").LastError), fmt.Sprintf("number %d", i))
					})
					elapse(10 * time.Millisecond)
					repair()

					k, start := l.k("orders"), time.Now()
					w.waitFor(time.Hour, "the next windows", func() bool { return l.k("orders") >= k+2 })
					if took := time.Since(start); took > c.most {
						t.Fatalf("number %d: %v until the windows after it", i, took)
					}
				}
				l.stop()
			})
		})
	}
}

// A committed window is counted, shown and logged once, even if its pipeline is cancelled before
// the response to the commit arrives. If the response is lost, the next recovery finds the new
// commit pointer.
func TestCommittedWindowIsReportedOnce(t *testing.T) {
	for name, fault := range map[string]committest.Fault{
		"response received": committest.None, "response lost": committest.UnknownApplied,
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.broker.push("orders", "p", 5)
				var l *process
				var ended atomic.Bool
				w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
					if ended.Load() || ops[len(ops)-1].Key != committedKey {
						return committest.None
					}
					ended.Store(true)
					q := l.s.queues.all()[0]
					q.mu.Lock()
					defer q.mu.Unlock()
					q.pipeline.cancel(errors.New("the pipeline run ends here"))
					return fault
				})

				l = w.start(nil)
				w.waitFor(time.Minute, "the end of the pipeline run", ended.Load)
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				elapse(time.Minute)

				if st := l.queue("orders"); st.WindowsCommitted != 1 || st.Records != 5 {
					t.Errorf("status %+v", st)
				}
				if n := w.logged(`"message":"window committed"`); n != 1 {
					t.Errorf("%d lines: %s", n, w.logs.String())
				}
				if text := metricsText(t, l.s); !strings.Contains(text,
					`queen_s3_windows_committed_total{queue="orders"} 1`) {
					t.Error(text)
				}

				w.checkExactlyOnce("orders")
				l.stop()
			})
		})
	}
}

// A commit is rejected because another process holds the sink lease. That adds 1 to
// queen_s3_commit_precondition_lost_total. Later polls of the lease add nothing.
func TestRejectedPointerIsCounted(t *testing.T) {
	withFixture(t, func(w *fixture) {
		hold := make(chan struct{})
		w.broker.push("orders", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: hold})
		l := w.start(nil)
		w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))
		w.broker.kv.Put(leaseKey, `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`, 2*time.Minute)
		close(hold)
		w.waitFor(time.Minute, "noticed", hasState(l, "orders", "fenced"))
		elapse(2 * time.Minute)
		if text := metricsText(t, l.s); !strings.Contains(text, "queen_s3_commit_precondition_lost_total 1") {
			t.Error(text)
		}
		w.waitFor(2*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}

// A retry delay can end early, for example when the sink lease is lost. The timer of that delay
// must not cut the next delay short.
func TestOldTimerDoesNotCutTheWait(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"})
		l := w.start(nil)
		w.waitFor(time.Minute, "the first rejection", func() bool { return w.requests("put") == 1 })
		elapse(5 * time.Second)
		// Taking the lease away ends the retry delay of one minute early.
		w.broker.kv.Put(leaseKey, `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`, 20*time.Second)
		w.waitFor(50*time.Second, "the second rejection", func() bool { return w.requests("put") == 2 })
		elapse(55 * time.Second)
		if n := w.requests("put"); n != 2 {
			t.Errorf("%d requests, the third within a minute of the second", n)
		}
		w.waitFor(10*time.Second, "the third rejection", func() bool { return w.requests("put") == 3 })
		l.stop()
	})
}

// A drain reports only the queues that this process owned. A queue of another node and a missing
// queue keep their states.
func TestDrainReportsOnlyOwnedQueues(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.broker.push("mine", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

		second := w.start(func(c *config.Sink) {
			c.Instance, c.Queues = "node-2@h", []string{"orders", "mine", "none"}
		})
		w.waitFor(time.Minute, "window 1", func() bool { return second.k("mine") == 1 })
		w.waitFor(time.Minute, "held", hasState(second, "orders", "held"))

		// Make the KV batches fail for a while before the sink stops.
		w.broker.kv.Script(func([]sinkapi.Op) committest.Fault { return committest.NotLeader })
		elapse(11 * time.Second)
		w.broker.kv.Script(nil)
		second.stop()

		for queue, state := range map[string]status.State{"mine": "drained", "none": "missing"} {
			if got := second.queue(queue).State; got != state {
				t.Errorf("%s is %v, want %s", queue, got, state)
			}
		}
		if n := w.logged(`"queue":"orders","message":"queue drained"`) +
			w.logged(`"queue":"none","message":"queue drained"`); n != 0 {
			t.Error(w.logs.String())
		}

		l.stop()
		if n := w.logged(`"queue":"orders","message":"queue drained"`); n != 1 {
			t.Error(w.logs.String())
		}
	})
}

// A panic in the pipeline stops only its queue, for a minute. The gauge of its partitions
// disappears, its lake lag is still reported, and the log has the stack.
func TestCrashedQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

		panics := func(yes bool) {
			w.broker.mu.Lock()
			defer w.broker.mu.Unlock()
			w.broker.panics = yes
		}

		panics(true)
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "crashed", hasState(l, "orders", "crashed"))
		panics(false)
		if st := l.queue("orders"); st.LagSeconds == nil || !st.OwnedHere {
			t.Errorf("status %+v", st)
		}
		if text := metricsText(t, l.s); !strings.Contains(text, "queen_s3_lag_seconds{") ||
			strings.Contains(text, "queen_s3_discovery_partitions{") {
			t.Error(text)
		}
		if w.logged("in the log") == 0 || w.logged("Bodies") == 0 {
			t.Error(w.logs.String())
		}

		elapse(50 * time.Second)
		if k := l.k("orders"); k != 1 {
			t.Errorf("k = %d within the minute", k)
		}
		w.waitFor(time.Minute, "window 2", func() bool { return l.k("orders") == 2 })
		if st := l.queue("orders"); st.LagSeconds == nil {
			t.Errorf("status %+v", st)
		}

		w.checkExactlyOnce("orders")
		l.stop()
	})
}

// Status and metrics follow the number of partitions of a queue.
func TestPartitionCountIsReported(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "a", 1)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.broker.push("orders", "b", 1)
		w.broker.push("orders", "c", 1)
		w.waitFor(15*time.Second, "three partitions", func() bool { return l.queue("orders").Partitions == 3 })
		if text := metricsText(t, l.s); !strings.Contains(text, `queen_s3_discovery_partitions{queue="orders"} 3`) {
			t.Error(text)
		}
		l.stop()
	})
}

// A panic while a queue is claimed ends that attempt, not the process.
func TestCrashedClaim(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.broker.push("other", "p", 5)
		var broken atomic.Bool
		broken.Store(true)
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if broken.Load() && strings.Contains(ops[0].Key, ":orders:") {
				panic("in the store")
			}
			return committest.None
		})

		l := w.start(func(c *config.Sink) { c.Queues = []string{"orders", "other"} })
		w.waitFor(time.Minute, "crashed", hasState(l, "orders", "crashed"))
		w.waitFor(time.Minute, "the other", func() bool { return l.k("other") == 1 })

		broken.Store(false)
		w.waitFor(2*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}
