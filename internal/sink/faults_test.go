package sink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestUnreachableBucket(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "head", Status: 503, Times: 5})

		l := w.start(nil)
		elapse(500 * time.Millisecond)
		if r := l.report(); r.OK || !reachableIs(r.Bucket, false) ||
			r.Bucket.Error == "" {
			t.Errorf("bucket %v", r.Bucket)
		}
		if keys := w.broker.kv.Keys(); len(keys) != 0 {
			t.Errorf("claimed before the bucket responded: %v", keys)
		}

		w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		if r := l.report(); !r.OK || !reachableIs(r.Bucket, true) {
			t.Errorf("bucket %v", r.Bucket)
		}
		w.audit("orders")
		l.stop()
	})
}

// The bucket is probed periodically, so status reports its loss even if no queue writes.
func TestBucketIsProbedAgain(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		w.waitFor(time.Minute, "reached", func() bool { return l.report().OK })
		w.s3.Script(fakes3.Rule{Op: "head", Status: 403, Code: "AccessDenied", Times: 3})
		w.waitFor(2*time.Minute, "noticed", func() bool { return !l.report().OK })
		w.waitFor(2*time.Minute, "recovered", func() bool { return l.report().OK })
		l.stop()
	})
}

func TestWindowSurvivesFiftyFailedPuts(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 500)
		w.s3.Script(
			fakes3.Rule{Op: "put", Key: "w-*", Status: 500, Times: 15},
			fakes3.Rule{Op: "put", Key: "w-*", Status: 503, Code: "SlowDown", Times: 15},
			fakes3.Rule{Op: "put", Key: "w-*", Disconnect: fakes3.MidBody, Times: 10},
			fakes3.Rule{Op: "put", Key: "w-*", Disconnect: fakes3.BeforeBody, Times: 10})

		l := w.start(nil)
		w.waitFor(time.Hour, "a red health", func() bool { return !l.report().OK })
		w.waitFor(2*time.Hour, "window 1", func() bool { return l.k("orders") == 1 })
		if st := l.queue("orders"); st.LastError == nil {
			t.Error("no last error")
		}
		if n := w.audit("orders"); n != 500 {
			t.Errorf("%d records, want 500", n)
		}

		w.waitFor(time.Minute, "green", func() bool { return l.report().OK })
		if n := w.requests("put"); n < 52 {
			t.Errorf("%d puts", n)
		}
		l.stop()
	})
}

// A rejected PUT stops only its own queue, which keeps its lease and tries again later.
func TestRejectedPutStopsOnlyItsQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.broker.push("other", "p", 5)
		w.s3.Script(fakes3.Rule{
			Op: "put", Key: "queen/tenant=*/queue=orders/*/*/*", Status: 403, Code: "AccessDenied", Times: 2,
		})
		l := w.start(func(c *config.Sink) { c.Queues = []string{"orders", "other"} })
		w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
		if st := l.queue("orders"); !st.OwnedHere ||
			!strings.Contains(fmt.Sprint(st.LastError), "s3:PutObject") {
			t.Errorf("status %+v", st)
		}
		w.waitFor(time.Minute, "the other", func() bool { return l.k("other") == 1 })
		w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		l.stop()
	})
}

// A second process leaves a queue alone until the first process's sink lease has expired. When the
// first process reaches the cluster again, it is fenced. Every record is in the lake once.
func TestFencedByAnotherInstance(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })

		second := w.start(func(c *config.Sink) { c.Instance = "node-2@h" })
		w.waitFor(time.Minute, "held", hasState(second, "orders", "held"))
		if st := second.queue("orders"); st.HeldBy != "node-1@h" || st.CompleteThrough != "" ||
			st.LagSeconds != nil {
			t.Errorf("status %+v", st)
		}

		// The first process cannot reach the cluster for a while.
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if strings.Contains(string(ops[0].Value), "node-1@h") {
				return committest.NotLeader
			}
			return committest.None
		})
		w.waitFor(2*time.Minute, "the second owns it", func() bool { return second.queue("orders").OwnedHere })
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "window 2", func() bool { return second.k("orders") == 2 })

		w.broker.kv.Script(nil)
		w.waitFor(2*time.Minute, "the first has noticed", hasState(l, "orders", "fenced", "held"))
		if w.logged("queue fenced") == 0 {
			t.Error(w.logs.String())
		}
		if n := w.audit("orders"); n != 10 {
			t.Errorf("%d records, want 10", n)
		}

		second.stop()
		w.waitFor(2*time.Minute, "the first has it back", func() bool { return l.queue("orders").OwnedHere })
		w.waitFor(time.Second, "restored", func() bool { return l.k("orders") == 2 })
		l.stop()
	})
}

// A KV batch that writes an intent or a commit pointer may end with an unknown outcome. Whether or
// not the batch was applied, no window is skipped and the queue is not fenced.
func TestUnknownOutcomesSkipNoWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		n := 0
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if len(ops) != 2 || ops[0].Kind != sinkapi.OpPut {
				return committest.None
			}
			n++
			switch n % 3 {
			case 0:
				return committest.UnknownApplied
			case 1:
				return committest.UnknownNotApplied
			}
			return committest.None
		})

		l := w.start(nil)
		for i := range 6 {
			w.broker.push("orders", "p", 5)
			w.waitFor(2*time.Minute, "a window", func() bool { return l.k("orders") == uint64(i+1) })
		}

		if n := w.audit("orders"); n != 30 {
			t.Errorf("%d records, want 30", n)
		}
		if w.logged("queue fenced") != 0 {
			t.Error("fenced by itself")
		}
		l.stop()
	})
}

// A node uploads nothing until it has applied its own intent. Before that, its list of the window's
// records could be incomplete.
func TestWaitsForItsOwnIntent(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.behind = true
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "the intent", hasState(l, "orders", "intent"))
		elapse(time.Minute) // longer than the lease, which is refreshed meanwhile
		if w.requests("put") != 0 {
			t.Error("put before the intent was applied")
		}
		w.broker.mu.Lock()
		w.broker.behind = false
		w.broker.mu.Unlock()
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		l.stop()
	})
}

// A queue whose data this node cannot read is released, and claimed again later.
func TestCorruptDataReleasesQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.readErr = fmt.Errorf("segment 3: %w", record.ErrCorrupt)
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
		if st := l.queue("orders"); st.OwnedHere ||
			!strings.Contains(fmt.Sprint(st.LastError), "segment 3") {
			t.Errorf("status %+v", st)
		}
		w.broker.mu.Lock()
		w.broker.readErr = nil
		w.broker.mu.Unlock()
		w.waitFor(2*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		l.stop()
	})
}

// A queue whose name is too long for the bucket's keys fails, and other queues are not affected.
func TestOverlongNameStopsOnlyItsQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		long := strings.Repeat("é", 60)
		w.broker.push(long, "p", 1)
		w.broker.push("orders", "p", 1)
		l := w.start(func(c *config.Sink) { c.Queues = []string{long, "orders"} })
		w.waitFor(time.Minute, "window 1 of the other", func() bool { return l.k("orders") == 1 })
		if st := l.queue(long); st.State != "failed" || st.OwnedHere ||
			!strings.Contains(fmt.Sprint(st.LastError), "too long") {
			t.Errorf("status %+v", st)
		}
		l.stop()
	})
}

// A node that does not understand an intent, because a newer build wrote it, leaves the window to
// another node. It releases the sink lease, reports why, and uploads nothing.
func TestUnknownIntent(t *testing.T) {
	const start = `{"k":1,"tStart":0,"tEnd":946684900000000,"at":"x",`
	for _, c := range []struct{ intent, wantText string }{
		{start + `"format":"orc","compression":"zstd","layout":"merged","align":"hour"}`, "orc"},
		{start + `"format":"jsonl","compression":"zstd","level":3,"layout":"merged","align":"none","prefix":"queen","dictionary":"d"}`, `field "dictionary"`},
		{start + `"format":"jsonl","compression":"zstd","level":3,"layout":"merged","align":"none","prefix":"queen","key":"00112233aabbccdd"}`,
			"encrypted with key 00112233aabbccdd and this node has none"},
		{start + `"format":"jsonl","compression":"zstd","level":"best","layout":"merged","align":"none","prefix":"queen"}`, `the value of field "level"`},
	} {
		withFixture(t, func(w *fixture) {
			w.broker.push("orders", "p", 1)
			w.broker.kv.Put("s3:default:orders:start", `{"start":"earliest"}`, 0)
			w.broker.kv.Put("s3:default:orders:intent", c.intent, 0)

			l := w.start(nil)
			w.waitFor(time.Minute, "failed", hasState(l, "orders", "failed"))
			if st := l.queue("orders"); st.OwnedHere ||
				!strings.Contains(fmt.Sprint(st.LastError.Message), c.wantText) {
				t.Errorf("status %+v", st)
			}

			elapse(5 * time.Minute)
			if w.requests("put") != 0 || string(w.broker.kv.Get("s3:default:orders:intent").Value) != c.intent {
				t.Error("put under an unknown intent, or written over it")
			}
			l.stop()
		})
	}
}

// A redone window uses the settings in its intent, even if the sink's settings have changed since.
// The next window uses the new settings.
func TestChangedSettings(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
		<-l.ended

		l = w.start(func(c *config.Sink) { c.Compression, c.Align = "gzip", "day" })
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "window 2", func() bool { return l.k("orders") == 2 })

		var kinds []string
		for _, key := range w.s3.Keys() {
			extension := key[strings.LastIndexByte(key, '.'):]
			kinds = append(kinds, fmt.Sprint(extension, " ", strings.Contains(key, "hour=")))
		}
		if got := strings.Join(kinds, ", "); got != ".json false, .json false, .zst true, .gz false" {
			t.Errorf("objects: %s", got)
		}
		l.stop()
	})
}

// Records that retention removed before they were read are counted and logged, never dropped
// silently.
func TestLostIsNeverSilent(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(func(c *config.Sink) { c.MaxWindow = time.Minute })
		w.broker.push("orders", "p", 5)
		elapse(10 * time.Second)
		w.broker.trim("orders")
		w.broker.push("orders", "p", 2)

		w.waitFor(5*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		if st := l.queue("orders"); st.RecordsLost != 5 || st.Records != 2 {
			t.Errorf("status %+v", st)
		}
		if w.logged("records went away before the sink read them") != 1 {
			t.Error(w.logs.String())
		}

		// With 25 lost ranges, the log lines name only the first 10. The manifest has all of them.
		for n := range 25 {
			w.broker.push("orders", fmt.Sprint("p", n), 1)
		}
		w.broker.trim("orders")
		w.broker.push("orders", "p", 1)
		w.waitFor(5*time.Minute, "window 2", func() bool { return l.k("orders") == 2 })
		if named := w.logged("records went away before the sink read them"); named != 1+10 ||
			w.logged(`"more":15`) != 1 {
			t.Error(w.logs.String())
		}
		if st := l.queue("orders"); st.RecordsLost != 5+25 {
			t.Errorf("status %+v", st)
		}
		l.stop()
	})
}
