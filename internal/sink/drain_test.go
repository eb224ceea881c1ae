package sink

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/stages/sinkapi"
)

// A drain finishes a window of over 1 MiB, but leaves a small, recent window to the next process.
// Nothing is lost either way.
func TestDrainFinishesOnlyLargeWindows(t *testing.T) {
	for _, c := range []struct {
		name    string
		appends int
		windows uint64
	}{{"large", 900, 1}, {"small", 3, 0}} {
		t.Run(c.name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				long := func(c *config.Sink) { c.MaxWindow, c.TargetBytes = time.Hour, 64<<20 }
				l := w.start(long)
				for range c.appends {
					w.broker.push("orders", "p", 10)
				}
				elapse(8 * time.Second)

				l.stop()
				if k := l.k("orders"); k != c.windows {
					t.Errorf("k = %d after the drain, want %d", k, c.windows)
				}
				if st := l.queue("orders"); st.State != "drained" || st.OwnedHere {
					t.Errorf("status %+v", st)
				}
				if line := fmt.Sprintf(`"aged":false,"closing":%t,"state":"filling","message":"shutting down: stopping the reads"`, c.windows > 0); w.logged(line) != 1 {
					t.Errorf("no %s in %s", line, w.logs.String())
				}
				if line := `"committed_k":0,"redo":false,"checkpoint_k":"none","positions":0,"message":"queue restored"`; w.logged(line) != 1 {
					t.Errorf("no %s in %s", line, w.logs.String())
				}

				l = w.start(func(c *config.Sink) { long(c); c.MaxWindow = 10 * time.Second })
				w.waitFor(time.Minute, "the rest", func() bool { return w.audit("orders") == c.appends*10 })
				l.stop()
			})
		})
	}
}

// A drain finishes a window whose upload has begun, even if the PUT hangs for 2 s and the cluster
// then has no leader for a moment.
func TestDrainFinishesTheOpenWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: hold})
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))

		go func() {
			elapse(2 * time.Second)
			fails := 6
			w.broker.kv.Script(func([]sinkapi.Op) committest.Fault {
				fails--
				if fails >= 0 {
					return committest.NotLeader
				}
				return committest.None
			})
			close(hold)
		}()

		l.stop()
		if k := l.k("orders"); k != 1 {
			t.Errorf("k = %d, want 1", k)
		}
		w.audit("orders")
		if entry := w.broker.kv.Get("s3:default:orders:lease"); entry.Version != 0 {
			t.Error("the lease is not released")
		}
	})
}

// A hanging PUT cannot delay the drain beyond the grace period. The sink lease is still released,
// and the next process redoes the window.
func TestDrainEndsAfterGracePeriod(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: make(chan struct{})})
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))

		start := time.Now()
		l.stop()
		if took := time.Since(start); took < 25*time.Second || took > 30*time.Second {
			t.Errorf("drained in %v", took)
		}
		if entry := w.broker.kv.Get("s3:default:orders:lease"); entry.Version != 0 {
			t.Error("the lease is not released")
		}
		if w.logged("every queue drained") != 0 || w.logged(`"queue":"orders","message":"queue drained"`) != 0 {
			t.Error("a drain that was cut says that it drained")
		}
		if line := `"level":"warn","queues":["orders"],"open_windows":["orders 1"],"why":"the shutdown grace period expired"`; w.logged(line) != 1 {
			t.Errorf("no %s in %s", line, w.logs.String())
		}

		l = w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		l.stop()
	})
}

// A queue that failed while it wrote a window does not count as drained. The warning names only
// this queue, and not the queues that did drain.
func TestFailedQueueIsNotDrained(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.broker.push("other", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "put", Key: "queen/tenant=*/queue=orders/*/*/*", Status: 403, Code: "AccessDenied"})
		l := w.start(func(c *config.Sink) { c.Queues = []string{"orders", "other"} })
		w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
		w.waitFor(time.Minute, "the other", func() bool { return l.k("other") == 1 })
		l.stop()
		if line := `"level":"warn","queues":["orders"],"open_windows":["orders 1"],"message":"the sink has stopped before`; w.logged(line) != 1 {
			t.Errorf("no %s in %s", line, w.logs.String())
		}
		if w.logged(`"queue":"other","message":"queue drained"`) != 1 || w.logged("every queue drained") != 0 {
			t.Error(w.logs.String())
		}
	})
}

// Ending the context of Drain, as a second signal does, ends the drain at once.
func TestDrainIsAborted(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: make(chan struct{})})
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		if err := l.s.Drain(ctx); err == nil {
			t.Error("an aborted drain says that it drained")
		}
		<-l.ended
		if took := time.Since(start); took > 12*time.Second {
			t.Errorf("aborted in %v", took)
		}
		l.cancel()
	})
}

// A drain ends at once if the bucket has never responded.
func TestDrainBeforeTheBucketResponds(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.SetBlackhole(true)
		l := w.start(nil)
		elapse(10 * time.Second)
		start := time.Now()
		l.stop()
		if took := time.Since(start); took > time.Second {
			t.Errorf("drained in %v", took)
		}
	})
}

// With QUEEN_S3_QUEUES=*, every queue is mirrored, including a queue that is created later. A
// deleted queue disappears from the status. If it is created again, its window numbers continue.
func TestAllQueues(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("a", "p", 1)
		w.broker.push("b", "p", 2)
		l := w.start(func(c *config.Sink) { c.Queues, c.All = nil, true })
		w.waitFor(time.Minute, "both", func() bool { return l.k("a") == 1 && l.k("b") == 1 })
		w.broker.push("c", "p", 3)
		w.waitFor(time.Minute, "the new one", func() bool { return l.k("c") == 1 })
		w.audit("c")
		w.broker.drop("b")
		w.waitFor(time.Minute, "forgotten", func() bool { return len(l.report().Queues) == 2 })
		if entry := w.broker.kv.Get("s3:default:b:committed"); entry.Version == 0 {
			t.Error("the pointer of a deleted queue is gone")
		}
		w.broker.push("b", "p", 4) // creates the queue again
		w.waitFor(2*time.Minute, "it is back", func() bool { return l.k("b") == 2 })
		l.stop()
	})
}

// An idle queue has no pipeline, stays healthy and keeps a small lake lag. The sink writes nothing
// to the raft log but renewals of the sink lease and of its presence entry.
func TestIdleQueueRunsNoPipeline(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 1)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		elapse(10 * time.Second)

		batches := 0
		w.broker.kv.Trace(func(string) { batches++ })
		for range 300 {
			elapse(time.Second)
			if w.runningPipelines(l) != 0 {
				t.Fatal("an idle queue has a pipeline")
			}
			if lag, _ := lagOf(l.queue("orders")); lag != l.s.cfg.SafeGuard.Seconds() {
				t.Fatalf("lag %v, want the guard", lag)
			}
			if !l.report().OK {
				t.Fatal("red")
			}
		}

		if batches < 50 || batches > 64 {
			t.Errorf("%d batches in 300 s, one refresh and one presence entry each 10 s are expected", batches)
		}
		l.stop()
	})
}

func TestStatusAndMetrics(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 7)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		elapse(10*time.Second + 320*time.Millisecond)
		golden(t, "status.json", statusText(t, l.s))
		golden(t, "metrics.txt", metricsText(t, l.s))

		l.stop()
		text := metricsText(t, l.s)
		for _, gauge := range []string{
			"queen_s3_lag_seconds{", "queen_s3_discovery_partitions{", "queen_s3_checkpoint_age_windows{",
			"\nqueen_s3_safe_lag_seconds ",
		} {
			if strings.Contains(text, gauge) {
				t.Errorf("gauges of a queue that does not run here:\n%s", text)
			}
		}
	})
}

// The grace period also limits a drain during a multipart upload, even if the request that aborts
// the upload hangs too.
func TestDrainOfMultipartUploadEndsAfterGracePeriod(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.pad = 500_000
		w.broker.push("orders", "p", 50)
		l := w.start(func(c *config.Sink) { c.Compression, c.TargetBytes = "none", 64<<20 })
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Hold: make(chan struct{})}, fakes3.Rule{
			Op: "multipart_abort", Hold: make(chan struct{}),
		})
		w.waitFor(time.Minute, "the upload", func() bool { return w.requests("multipart_part") > 0 })

		start := time.Now()
		ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second) // as the node does
		defer cancel()
		err := l.s.Drain(ctx)
		<-l.ended
		if took := time.Since(start); err != nil || took > 30*time.Second {
			t.Errorf("drained in %v: %v", took, err)
		}
		if entry := w.broker.kv.Get("s3:default:orders:lease"); entry.Version != 0 {
			t.Error("the lease is not released")
		}
		l.cancel()
	})
}
