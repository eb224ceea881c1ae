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
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
)

// Each test in this file takes one step of the argument for exactly once (docs/guarantees.md),
// plays a failure that the step makes harmless, and audits the bucket. test/mutation removes the
// step and expects the audit to fail.

const (
	intentKey    = "s3:default:orders:intent"
	leaseKey     = "s3:default:orders:lease"
	committedKey = "s3:default:orders:committed"
)

// quick makes a sink cut a window at every look.
func quick(c *config.Sink) { c.MaxWindow = time.Second }

// settled waits until the pointer is past all pushed records and no pass runs, then drains the sink
// and audits the bucket. After 10 minutes it audits what is there.
func (w *world) settled(l *life) {
	w.t.Helper()
	w.settle(l)
	w.exactly("orders")
}

func (w *world) settle(l *life) {
	for end := time.Now().Add(10 * time.Minute); time.Now().Before(end); elapse(time.Second) {
		synctest.Wait()
		if p, err := sinkapi.ParsePointer(w.mem.kv.Get(committedKey).Value); err == nil &&
			p.End > w.mem.last("orders") && w.passes(l) == 0 {
			break
		}
	}
	l.stop()
}

// settledAnew is settled for tests in which the encoder changes: there, one key may have had two
// contents.
func (w *world) settledAnew(l *life) {
	w.t.Helper()
	w.settle(l)
	w.report(w.contentFaults("orders"))
}

func (m *memory) last(queue string) record.Micros {
	m.mu.Lock()
	defer m.mu.Unlock()
	appends := m.queue(queue).appends
	return appends[len(appends)-1].h.TS
}

// No record is stamped into a window that is already listed, even while several partitions receive
// records. This holds without the guard too, which is only a margin.
func TestNothingJoinsAListedWindow(t *testing.T) {
	for _, guard := range []time.Duration{2 * time.Second, 0} {
		inWorld(t, func(w *world) {
			l := w.start(func(c *config.Sink) { quick(c); c.SafeGuard = guard })
			for i := range 300 {
				w.mem.push("orders", []string{"b", "a", "c"}[i%3], 1)
				elapse(70 * time.Millisecond)
			}
			w.settled(l)
			if k := l.k("orders"); k < 10 {
				t.Errorf("guard %v: only %d windows", guard, k)
			}
		})
	}
}

// A redo keeps the bounds, settings and keys of its intent, although settings have changed and more
// records have come since the first upload.
func TestRedoKeepsTheIntent(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
		<-l.ended
		w.mem.push("orders", "p", 5)
		elapse(time.Minute)
		l = w.start(func(c *config.Sink) { c.Compression, c.Align, c.Prefix = "gzip", "day", "new" })
		w.settled(l)
	})
}

// A redo writes the same bytes under every key, even on a node with other numbers of cores and
// readers, and at a later time.
func TestRedoIsTheSameOnAnyNode(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	for _, point := range []string{"mid_upload", "after_upload"} {
		inWorld(t, func(w *world) {
			w.mem.pad = 3000
			for range 40 {
				w.mem.push("orders", "b", 10)
				w.mem.push("orders", "a", 10)
			}
			runtime.GOMAXPROCS(2)
			large := func(c *config.Sink) { c.TargetBytes = 64 << 20 }
			l := w.start(func(c *config.Sink) { large(c); c.CrashAt = point })
			<-l.ended
			elapse(time.Minute)
			runtime.GOMAXPROCS(1)
			l = w.start(func(c *config.Sink) { large(c); c.FetchConcurrency, c.Threads = 1, 1 })
			w.settled(l)
		})
	}
}

// The start of a queue is decided once: a life with another setting keeps the decision of the one
// before, which ended before its first window.
func TestStartIsDecidedOnce(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		l := w.start(nil)
		w.until(time.Minute, "adopted", hasState(l, "orders", "filling"))
		l.gone()
		elapse(time.Minute)
		l = w.start(func(c *config.Sink) { c.Start = "latest" })
		w.until(time.Minute, "owned", func() bool { return l.row("orders")["ownedHere"] == true })
		elapse(time.Second)
		w.mem.push("orders", "p", 5)
		w.settled(l)
	})
}

// shortLog drops the last body of the first read.
type shortLog struct {
	*memory
	reads int
}

func (s *shortLog) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
) error {
	if s.reads++; s.reads == 1 {
		appends = appends[:len(appends)-1]
	}
	return s.memory.Bodies(ctx, list, appends, into)
}

// A read that returns too few bodies fails the window, and the retry writes all of its records.
func TestShortReadFailsTheWindow(t *testing.T) {
	inWorld(t, func(w *world) {
		for range 3 {
			w.mem.push("orders", "p", 2)
		}
		cfg := settings(w.s3.Endpoint())
		ctx, cancel := context.WithCancel(w.t.Context())
		defer cancel()
		l := &life{w: w, cancel: cancel, ended: make(chan struct{})}
		s, err := New(Options{
			Config: cfg, Log: &shortLog{memory: w.mem}, KV: w.mem.kv, Applied: w.mem.kv, Queues: w.mem, Now: time.Now,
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
		w.settled(l)
	})
}

// After an unclear answer to the batch that moves the pointer, the node reads the row back. Here
// the batch was not applied, so going on would skip a window.
func TestUnclearPointerIsReadBack(t *testing.T) {
	inWorld(t, func(w *world) {
		pointers := 0
		w.mem.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if ops[len(ops)-1].Key == committedKey {
				if pointers++; pointers == 2 {
					return committest.UnclearUnapplied
				}
			}
			return committest.None
		})
		l := w.start(quick)
		for range 30 {
			w.mem.push("orders", "p", 1)
			elapse(time.Second)
		}
		l.gone()
		w.mem.push("orders", "p", 1)
		elapse(time.Minute)
		l = w.start(quick)
		w.settled(l)
	})
}

// late runs a sink until it sends the batch that writes the given row, and kills it there. The
// batch arrives later, with Land.
func (w *world) late(row string) {
	var sent atomic.Bool
	w.mem.kv.Script(func(ops []sinkapi.Op) committest.Fault {
		if !sent.Load() && ops[len(ops)-1].Key == row {
			sent.Store(true)
			return committest.Late
		}
		return committest.None
	})
	l := w.start(nil)
	w.until(time.Minute, "the batch", sent.Load)
	l.gone()
	w.mem.kv.Script(nil)
}

// The delayed pointer batch of an old owner must fail once the next owner has rewritten the intent.
// That owner has another encoder, and died between its object and its manifest, so the pointer
// would commit a manifest with the hash of other bytes.
func TestLatePointerOfAnOldOwner(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		w.late(committedKey)
		w.mem.kv.Put(leaseKey, `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`, 30*time.Second)
		w.otherOwner()
		w.mem.kv.Land()
		elapse(31 * time.Second)
		l := w.start(nil)
		w.settledAnew(l)
	})
}

// otherOwner rewrites the open intent for another encoder, puts that encoder's object, and dies.
func (w *world) otherOwner() {
	w.t.Helper()
	elapse(time.Second)
	var in sinkapi.Intent
	if err := json.Unmarshal(w.mem.kv.Get(intentKey).Value, &in); err != nil {
		w.t.Fatal(err)
	}
	in.Encoder, in.At = "another one", record.MicrosOf(time.Now()).ISO()
	text, err := json.Marshal(in)
	if err != nil {
		w.t.Fatal(err)
	}
	w.mem.kv.Put(intentKey, string(text), 0)
	for _, key := range w.s3.Keys() {
		if isData(key, "orders") {
			w.s3.Put(key, []byte("the same records in the bytes of another encoder"))
		}
	}
}

// The delayed intent batch of an old owner fails too: without the lease, a node writes nothing
// (contract S4).
func TestLateIntentOfAnOldOwner(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		w.late(intentKey)
		w.mem.kv.Put(leaseKey, `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`, 30*time.Second)
		w.mem.kv.Land()
		if row := w.mem.kv.Get(intentKey); row.Version != 0 {
			t.Errorf("node-2 holds the lease and node-1 moved the intent: %s", row.Value)
		}
		if row := w.mem.kv.Get(leaseKey); !strings.Contains(string(row.Value), "node-2") {
			t.Errorf("node-1 wrote over the lease of node-2: %s", row.Value)
		}
		elapse(31 * time.Second)
		l := w.start(nil)
		w.settled(l)
	})
}

// A redo does not accept a manifest that belongs to another owner's intent of the same window.
func TestForeignManifestIsNotTaken(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "after_upload" })
		<-l.ended
		elapse(time.Second)
		w.otherOwner()
		l = w.start(nil)
		w.settledAnew(l)
	})
}

// A node with another encoder waits before it redoes a window, so a PUT of the old owner that lands
// half a minute later does no harm.
func TestLatePutOfAnotherEncoder(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "mid_upload" })
		<-l.ended
		elapse(time.Second)
		w.otherOwner()
		l = w.start(nil)
		elapse(30 * time.Second)
		for _, key := range w.s3.Keys() {
			if isData(key, "orders") {
				w.s3.Put(key, []byte("the same records in the bytes of another encoder"))
			}
		}
		w.settledAnew(l)
	})
}

// The pointer does not move before the manifest is in the bucket, here after two refused PUTs.
func TestPointerWaitsForTheManifest(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		w.s3.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Status: 403, Code: "AccessDenied", Times: 2})
		l := w.start(nil)
		w.until(10*time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.exactly("orders")
		l.stop()
	})
}

// While the pointer of window 1 cannot move, nothing of window 2 is sent, neither to the log nor to
// the bucket, even with a backlog.
func TestNextWindowWaitsForThePointer(t *testing.T) {
	inWorld(t, func(w *world) {
		for range 40 {
			w.mem.push("orders", "p", 10)
		}
		var blocked atomic.Bool
		blocked.Store(true)
		w.mem.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if blocked.Load() && ops[len(ops)-1].Key == committedKey {
				return committest.NotLeader
			}
			return committest.None
		})
		// room for many windows, so that they do not wait for memory
		l := w.start(func(c *config.Sink) { c.TargetBytes, c.MemoryBytes = 16<<10, 1<<30 })
		elapse(time.Minute)
		if n := w.requests("put"); n != 2 {
			t.Errorf("%d requests while window 1 waits for its pointer, its object and its manifest were to be expected", n)
		}
		if row := string(w.mem.kv.Get(intentKey).Value); !strings.HasPrefix(row, `{"k":1,`) {
			t.Errorf("the intent is %s", row)
		}
		blocked.Store(false)
		w.settled(l)
		if k := l.k("orders"); k < 3 {
			t.Errorf("only %d windows", k)
		}
	})
}

// The manifest of an object that is uploaded in concurrent parts has the hash of the whole object,
// even when one part is sent twice.
func TestManifestHasTheHashOfTheObject(t *testing.T) {
	inWorld(t, func(w *world) {
		change := large(w)
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Part: 1, Status: 500, Times: 1})
		l := w.start(change)
		w.settled(l)
	})
}
