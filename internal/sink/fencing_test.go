package sink

import (
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/sinkapi"
)

// A node that cannot refresh its sink lease stops uploading once its own clock says that the lease
// may have expired.
func TestNothingIsSentAfterTheDeadline(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "put", Status: 500})
		l := w.start(func(c *config.Sink) { c.LeaseTTL = 6 * time.Second })
		w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))

		w.broker.kv.Script(func([]sinkapi.Op) committest.Fault { return committest.NotLeader })
		elapse(8 * time.Second)
		sent := w.requests("put")
		elapse(5 * time.Minute)
		if n := w.requests("put"); sent == 0 || n != sent {
			t.Errorf("%d requests before the deadline, %d after", sent, n-sent)
		}

		w.broker.kv.Script(nil)
		w.s3.ClearRules()
		w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		l.stop()
	})
}

// A node that is cut off from the cluster stops reporting queues as its own once their sink leases
// may have expired. It reports them as its own again when the cluster responds.
func TestPartitionedNodeReportsNoOwnership(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.LeaseTTL = 6 * time.Second })
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		elapse(10 * time.Second) // the queue is idle
		if st := l.queue("orders"); !st.OwnedHere || st.State != "filling" {
			t.Fatal(st)
		}

		w.broker.kv.Script(func([]sinkapi.Op) committest.Fault { return committest.NotLeader })
		elapse(7 * time.Second)
		st := l.queue("orders")
		if st.OwnedHere || st.State != "claiming" {
			t.Errorf("cut off: %v", st)
		}

		w.broker.kv.Script(nil)
		w.waitFor(time.Minute, "it owns the queue again", func() bool { return l.queue("orders").OwnedHere })
		l.stop()
	})
}

// While a window is being written, completeThrough stays where it was. It moves to the end of that
// window only with the commit.
func TestCompleteThroughWaitsForThePointer(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: hold})
		w.broker.push("orders", "p", 5)
		pushed := w.broker.SafeTime().ISO()
		w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))
		at := l.queue("orders").CompleteThrough
		if string(at) > pushed {
			t.Errorf("complete through %v with a record of %v on its way", at, pushed)
		}

		elapse(20 * time.Second)
		if st := l.queue("orders"); st.CompleteThrough != at || *st.LagSeconds < 20 {
			t.Errorf("from %v to %v, lag %v", at, st.CompleteThrough, st.LagSeconds)
		}

		close(hold)
		w.waitFor(time.Minute, "window 2", func() bool { return l.k("orders") == 2 })
		l.stop()
	})
}

// pushMultipartWindow pushes enough data for an upload in five parts (three by default). It
// returns the settings that the sink needs for that upload.
func pushMultipartWindow(w *fixture) func(*config.Sink) {
	w.broker.pad = 500_000
	w.broker.push("orders", "p", rounds.Of(45, 22))
	return func(c *config.Sink) {
		c.Compression, c.TargetBytes, c.MultipartThreshold = "none", 64<<20, 5<<20
		c.MemoryBytes = 64 << 20 // for parts of 5 MiB
	}
}

// After a crash between two parts, the next process writes the whole object.
func TestCrashBetweenParts(t *testing.T) {
	withFixture(t, func(w *fixture) {
		change := pushMultipartWindow(w)
		l := w.start(func(c *config.Sink) { change(c); c.CrashAt = "mid_upload" })
		<-l.ended
		if w.requests("multipart_part") == 0 || w.requests("multipart_complete") != 0 {
			t.Fatalf("%d parts, %d completed", w.requests("multipart_part"), w.requests("multipart_complete"))
		}
		l = w.start(change)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}

// A pipeline run that loses its lease between two parts aborts its upload and leaves no goroutine
// behind.
func TestLostLeaseAbortsTheUpload(t *testing.T) {
	withFixture(t, func(w *fixture) {
		change := pushMultipartWindow(w)
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Part: 2, Times: 1, Hold: make(chan struct{})})
		l := w.start(change)
		w.waitFor(time.Minute, "two parts", func() bool { return w.requests("multipart_part") >= 2 })
		w.broker.kv.Put("s3:default:orders:lease", `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`, time.Minute)
		w.waitFor(time.Minute, "fenced", hasState(l, "orders", "fenced", "held"))
		if n := w.s3.OpenUploads(); n != 0 {
			t.Errorf("%d uploads are left open", n)
		}
		w.waitFor(3*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		l.stop()
	})
}

// A build with another encoder first writes its encoder into the intent. It then waits for
// sinkapi.RequestDeadline, so that the old owner's requests have ended, before it redoes the window.
func TestAnotherEncoder(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
		<-l.ended

		key := "s3:default:orders:intent"
		var in sinkapi.Intent
		if err := json.Unmarshal(w.broker.kv.Get(key).Value, &in); err != nil {
			t.Fatal(err)
		}

		have, at := in.Encoder, in.At
		in.Encoder = "an older one"
		text, err := json.Marshal(in)
		if err != nil {
			t.Fatal(err)
		}
		w.broker.kv.Put(key, string(text), 0)

		before := w.requests("put")
		elapse(time.Second)
		l = w.start(nil)
		elapse(sinkapi.RequestDeadline - time.Second)
		if n := w.requests("put"); n != before {
			t.Errorf("%d requests before the deadline of the old owner's had passed", n-before)
		}
		if n := w.logged("another version began this window"); n != 1 {
			t.Errorf("the wait was logged %d times", n)
		}

		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		if err := json.Unmarshal(w.broker.kv.Get(key).Value, &in); err != nil || in.Encoder != have || in.At == at {
			t.Errorf("intent %+v: %v", in, err)
		}
		if n := w.audit("orders"); n != 5 || strings.Count(strings.Join(w.s3.Keys(), " "), "/w-") != 1 {
			t.Errorf("%d records in %v", n, w.s3.Keys())
		}
		l.stop()
	})
}

// An owner stalls between two tries of a PUT, for longer than the TTL of its sink lease. It must
// send nothing more. The timer that watches the lease may not have fired yet, so the owner checks
// its own clock before each try.
func TestStalledOwnerSendsNothing(t *testing.T) {
	withFixture(t, func(w *fixture) {
		var stood atomic.Int64
		w.now = func() time.Time { return time.Now().Add(time.Duration(stood.Load())) }
		w.broker.push("orders", "p", 5)
		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "put", Status: 500, Hold: hold})
		l := w.start(nil)
		w.waitFor(time.Minute, "the first try", func() bool { return w.requests("put") == 1 })

		w.broker.kv.Script(func([]sinkapi.Op) committest.Fault { return committest.NotLeader })
		stood.Store(int64(time.Minute))
		close(hold)
		elapse(5 * time.Second) // long enough for a second try, but too short for the lease's timer
		if n := w.requests("put"); n != 1 {
			t.Errorf("%d requests, the second after the lease's TTL", n)
		}

		w.broker.kv.Script(nil)
		w.s3.ClearRules()
		w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}

// rewrittenIntent is a fixture in which a node with another encoder has just rewritten the intent
// of a window. That node must send nothing until the old owner's requests are certain to have
// ended.
type rewrittenIntent struct {
	*fixture
	startedAt time.Time
	puts      int
}

func (w *fixture) rewritten() (rewrittenIntent, *process) {
	w.broker.push("orders", "p", 5)
	l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
	<-l.ended
	elapse(time.Second)
	w.redoWithOtherEncoder()
	puts := w.requests("put")
	l = w.start(nil)
	w.waitFor(10*time.Second, "the intent is rewritten", func() bool {
		return strings.Contains(string(w.broker.kv.Get(intentKey).Value), "notBefore")
	})
	return rewrittenIntent{w, time.Now(), puts}, l
}

// waits checks that nothing is sent before the wait is over, and that the window is written
// afterwards.
func (r rewrittenIntent) waits(l *process) {
	r.t.Helper()
	for time.Since(r.startedAt) < sinkapi.RequestDeadline-time.Second {
		elapse(time.Second)
		if n := r.requests("put"); n != r.puts {
			r.t.Fatalf("put %v after the intent was rewritten", time.Since(r.startedAt))
		}
	}
	r.waitFor(10*time.Second, "window 1", func() bool { return l.k("orders") == 1 })
	r.drainAndAuditContent(l)
}

// After a change of encoder, a node waits for the old owner's requests to end. Neither a drain nor
// a restart shortens that wait.
func TestStopDoesNotShortenTheWaitForAnotherEncoder(t *testing.T) {
	withFixture(t, func(w *fixture) {
		r, l := w.rewritten()
		elapse(20 * time.Second)
		l.stop()
		r.waits(w.start(nil))
	})
}

// After a change of encoder, a node waits for the old owner's requests to end. Requests take real
// time, so a jump of the log clock must not shorten that wait. This holds even if the pipeline run
// that began the wait has failed.
func TestClockJumpDoesNotShortenTheWaitForAnotherEncoder(t *testing.T) {
	for _, failing := range []bool{false, true} {
		withFixture(t, func(w *fixture) {
			r, l := w.rewritten()
			if failing { // let the sink lease expire, so that the node claims the queue again
				w.broker.kv.Script(func([]sinkapi.Op) committest.Fault { return committest.NotLeader })
				elapse(40 * time.Second)
				w.broker.kv.Script(nil)
			}
			w.broker.advanceClock(time.Hour)
			r.waits(l)
		})
	}
}
