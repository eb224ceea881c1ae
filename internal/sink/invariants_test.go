package sink

import (
	"context"
	"encoding/json"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// docs/internals/guarantees.md lists the safeguards that give exactly-once delivery. Each test in
// this file injects a failure that one safeguard makes harmless, and audits the bucket.
// test/mutation removes that safeguard and expects the audit to fail.

const (
	intentKey    = "s3:default:orders:intent"
	leaseKey     = "s3:default:orders:lease"
	committedKey = "s3:default:orders:committed"
)

// shortWindows makes a sink cut a window at every poll.
func shortWindows(c *config.Sink) { c.MaxWindow = time.Second }

// drainAndAudit waits until all pushed records are committed and no pipeline runs, but for 10
// minutes at most. It then drains the sink and audits the bucket.
func (w *fixture) drainAndAudit(l *process) {
	w.t.Helper()
	w.waitAndDrain(l)
	w.checkExactlyOnce("orders")
}

func (w *fixture) waitAndDrain(l *process) {
	for end := time.Now().Add(10 * time.Minute); time.Now().Before(end); elapse(time.Second) {
		synctest.Wait()
		if p, err := sinkapi.ParsePointer(w.broker.kv.Get(committedKey).Value); err == nil &&
			p.End > w.broker.last("orders") && w.runningPipelines(l) == 0 {
			break
		}
	}
	l.stop()
}

// drainAndAuditContent is like drainAndAudit, but allows a key to have had two contents. That
// happens in tests that change the encoder.
func (w *fixture) drainAndAuditContent(l *process) {
	w.t.Helper()
	w.waitAndDrain(l)
	w.report(w.contentProblems("orders"))
}

func (m *fakeBroker) last(queue string) record.Micros {
	m.mu.Lock()
	defer m.mu.Unlock()
	appends := m.queue(queue).appends
	return appends[len(appends)-1].h.TS
}

// Once the records of a window are listed, no new record gets a timestamp in that window, even
// while several partitions receive pushes. This holds with a guard of 0 too, because the guard is
// only a safety margin.
func TestNothingJoinsAListedWindow(t *testing.T) {
	for _, guard := range []time.Duration{2 * time.Second, 0} {
		withFixture(t, func(w *fixture) {
			l := w.start(func(c *config.Sink) { shortWindows(c); c.SafeGuard = guard })
			for i := range 300 {
				w.broker.push("orders", []string{"b", "a", "c"}[i%3], 1)
				elapse(70 * time.Millisecond)
			}
			w.drainAndAudit(l)
			// The pushes span 21 s, which gives at least 7 windows. A window takes up to three
			// polls: one to see its first record, and one or two until that record is a second old.
			if k := l.k("orders"); k < 7 {
				t.Errorf("guard %v: only %d windows", guard, k)
			}
		})
	}
}

// A redo keeps the bounds, settings and keys of its intent, although settings have changed and more
// records have come since the first upload.
func TestRedoKeepsTheIntent(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
		<-l.ended
		w.broker.push("orders", "p", 5)
		elapse(time.Minute)
		l = w.start(func(c *config.Sink) { c.Compression, c.Align = "gzip", "day" })
		w.drainAndAudit(l)
	})
}

// A redone window has the same bytes under every key, even if it is written later, and on a node
// with a different number of cores and workers.
func TestRedoIsTheSameOnAnyNode(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	for _, point := range []string{"mid_upload", "after_upload"} {
		withFixture(t, func(w *fixture) {
			w.broker.pad = 3000
			for range 40 {
				w.broker.push("orders", "b", 10)
				w.broker.push("orders", "a", 10)
			}

			runtime.GOMAXPROCS(2)
			large := func(c *config.Sink) { c.TargetBytes = 64 << 20 }
			l := w.start(func(c *config.Sink) { large(c); c.CrashAt = point })
			<-l.ended
			elapse(time.Minute)

			runtime.GOMAXPROCS(1)
			l = w.start(func(c *config.Sink) { large(c); c.FetchConcurrency, c.Threads = 1, 1 })
			w.drainAndAudit(l)
		})
	}
}

// Where mirroring of a queue starts is decided once. The first process decides, and is killed
// before its first window. The next process keeps that start, although its QUEEN_S3_START differs.
func TestStartIsDecidedOnce(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(nil)
		w.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))
		l.killAndWait()
		elapse(time.Minute)
		w.broker.unregisterAll() // the registration also remembers the start, which would hide a bug
		l = w.start(func(c *config.Sink) { c.Start = "latest" })
		w.waitFor(time.Minute, "owned", func() bool { return l.queue("orders").OwnedHere })
		elapse(time.Second)
		w.broker.push("orders", "p", 5)
		w.drainAndAudit(l)
	})
}

// shortLog drops the last body of the first read.
type shortLog struct {
	*fakeBroker
	reads int
}

func (s *shortLog) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
) error {
	s.reads++
	if s.reads == 1 {
		appends = appends[:len(appends)-1]
	}
	return s.fakeBroker.Bodies(ctx, list, appends, into)
}

// A read that returns too few bodies fails the window, and the retry writes all of its records.
func TestShortReadFailsTheWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for range 3 {
			w.broker.push("orders", "p", 2)
		}

		cfg := settings(w.s3.Endpoint())
		ctx, cancel := context.WithCancel(w.t.Context())
		defer cancel()
		l := &process{w: w, cancel: cancel, ended: make(chan struct{})}
		s, err := New(Options{
			Config: cfg, Log: &shortLog{fakeBroker: w.broker}, Binder: fixedBinder{kv: w.broker.kv},
			Applied: w.broker.kv, Queues: w.broker,
			Now:    time.Now,
			Logger: zerolog.New(&w.logs), Dial: l.dial, Abort: l.kill,
		})
		if err != nil {
			t.Fatal(err)
		}

		l.s = s
		go func() {
			defer close(l.ended)
			l.err = s.Run(ctx)
		}()
		w.drainAndAudit(l)
	})
}

// If the outcome of a commit's KV batch is unknown, the node reads the commit pointer back. Here
// the batch was not applied, so assuming success would skip a window.
func TestPointerWithUnknownOutcomeIsReadBack(t *testing.T) {
	withFixture(t, func(w *fixture) {
		// Deny reads, so that commit.LakeGuard cannot hide a bug in the code under test.
		w.s3.Script(fakes3.Rule{Op: "list", Status: 403}, fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied"})
		pointers := 0
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if ops[len(ops)-1].Key == committedKey {
				pointers++
				if pointers == 2 {
					return committest.UnknownNotApplied
				}
			}
			return committest.None
		})

		l := w.start(shortWindows)
		for range 30 {
			w.broker.push("orders", "p", 1)
			elapse(time.Second)
		}

		l.killAndWait()
		w.broker.push("orders", "p", 1)
		elapse(time.Minute)
		l = w.start(shortWindows)
		w.drainAndAudit(l)
	})
}

// killWithDelayedBatch runs a sink until it sends the KV batch that writes the given key, and then
// kills the sink. The batch is applied only when the test calls ApplyDelayed.
func (w *fixture) killWithDelayedBatch(key string) {
	var sent atomic.Bool
	w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
		if !sent.Load() && ops[len(ops)-1].Key == key {
			sent.Store(true)
			return committest.Delayed
		}
		return committest.None
	})
	l := w.start(nil)
	w.waitFor(time.Minute, "the batch", sent.Load)
	l.killAndWait()
	w.broker.kv.Script(nil)
}

// An old owner's commit is delayed, and must fail once the next owner has rewritten the intent. The
// next owner has another encoder, and dies after it has overwritten the object but not the
// manifest. If the late commit succeeded, it would commit a manifest whose hash does not match.
func TestLatePointerOfAnOldOwner(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.killWithDelayedBatch(committedKey)
		w.broker.kv.Put(leaseKey, `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`, 30*time.Second)
		w.redoWithOtherEncoder()
		w.broker.kv.ApplyDelayed()
		elapse(31 * time.Second)
		l := w.start(nil)
		w.drainAndAuditContent(l)
	})
}

// redoWithOtherEncoder simulates a node with another encoder. That node rewrites the open intent,
// overwrites the window's object, and dies.
func (w *fixture) redoWithOtherEncoder() {
	w.t.Helper()
	elapse(time.Second)
	var in sinkapi.Intent
	if err := json.Unmarshal(w.broker.kv.Get(intentKey).Value, &in); err != nil {
		w.t.Fatal(err)
	}
	in.Encoder, in.At = "another one", record.MicrosOf(time.Now()).ISO()
	text, err := json.Marshal(in)
	if err != nil {
		w.t.Fatal(err)
	}
	w.broker.kv.Put(intentKey, string(text), 0)
	for _, key := range w.s3.Keys() {
		if isData(key, "orders") {
			w.s3.Put(key, []byte("the same records in the bytes of another encoder"))
		}
	}
}

// An old owner's delayed write of an intent must fail, because a node without the sink lease may
// write nothing.
func TestLateIntentOfAnOldOwner(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.killWithDelayedBatch(intentKey)
		w.broker.kv.Put(leaseKey, `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`, 30*time.Second)
		w.broker.kv.ApplyDelayed()
		if entry := w.broker.kv.Get(intentKey); entry.Version != 0 {
			t.Errorf("node-2 holds the lease and node-1 moved the intent: %s", entry.Value)
		}
		if entry := w.broker.kv.Get(leaseKey); !strings.Contains(string(entry.Value), "node-2") {
			t.Errorf("node-1 wrote over the lease of node-2: %s", entry.Value)
		}
		elapse(31 * time.Second)
		l := w.start(nil)
		w.drainAndAudit(l)
	})
}

// A node that redoes a window does not reuse a manifest that was written for an earlier version of
// the intent.
func TestForeignManifestIsNotTaken(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "after_upload" })
		<-l.ended
		elapse(time.Second)
		w.redoWithOtherEncoder()
		l = w.start(nil)
		w.drainAndAuditContent(l)
	})
}

// A node with another encoder waits before it redoes a window, so a PUT of the old owner that lands
// half a minute later does no harm.
func TestLatePutOfAnotherEncoder(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
		<-l.ended
		elapse(time.Second)
		w.redoWithOtherEncoder()
		l = w.start(nil)
		elapse(30 * time.Second)
		for _, key := range w.s3.Keys() {
			if isData(key, "orders") {
				w.s3.Put(key, []byte("the same records in the bytes of another encoder"))
			}
		}
		w.drainAndAuditContent(l)
	})
}

// The commit pointer does not move before the manifest is in the bucket. Here the first two PUTs of
// the manifest are rejected.
func TestPointerWaitsForTheManifest(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Status: 403, Code: "AccessDenied", Times: 2})
		l := w.start(nil)
		w.waitFor(10*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.checkExactlyOnce("orders")
		l.stop()
	})
}

// While window 1 cannot be committed, window 2 gets neither an intent nor an upload, even with a
// backlog.
func TestNextWindowWaitsForThePointer(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for range 40 {
			w.broker.push("orders", "p", 10)
		}

		var blocked atomic.Bool
		blocked.Store(true)
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if blocked.Load() && ops[len(ops)-1].Key == committedKey {
				return committest.NotLeader
			}
			return committest.None
		})

		// Give the sink memory for many windows, so that window 2 is not waiting for memory.
		l := w.start(func(c *config.Sink) { c.TargetBytes, c.MemoryBytes = 16<<10, 1<<30 })
		elapse(time.Minute)
		if n := w.requests("put"); n != 2 {
			t.Errorf("%d requests while window 1 waits for its pointer, its object and its manifest are expected", n)
		}
		if entry := string(w.broker.kv.Get(intentKey).Value); !strings.HasPrefix(entry, `{"k":1,`) {
			t.Errorf("the intent is %s", entry)
		}

		blocked.Store(false)
		w.drainAndAudit(l)
		if k := l.k("orders"); k < 3 {
			t.Errorf("only %d windows", k)
		}
	})
}

// The manifest of an object that is uploaded in concurrent parts has the hash of the whole object,
// even when one part is sent twice.
func TestManifestHasTheHashOfTheObject(t *testing.T) {
	withFixture(t, func(w *fixture) {
		change := pushMultipartWindow(w)
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Part: 1, Status: 500, Times: 1})
		l := w.start(change)
		w.drainAndAudit(l)
	})
}
