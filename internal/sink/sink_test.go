package sink

import (
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/stages/sinkapi"
)

func TestShipsFromTheBeginning(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p1", 3)
		w.broker.push("orders", "p2", 4)
		l := w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		if n := w.audit("orders"); n != 7 {
			t.Errorf("%d records, want 7", n)
		}

		w.waitFor(time.Minute, "idle", func() bool { return w.runningPipelines(l) == 0 })
		st := l.queue("orders")
		if st.State != "filling" || !st.OwnedHere || st.HeldBy != "" || st.Redo || st.Records != 7 ||
			st.WindowsCommitted != 1 || st.LastError != nil || st.BufferedBytes != 0 {
			t.Errorf("status %+v", st)
		}
		if r := l.report(); !r.OK {
			t.Errorf("not ok: %v", r)
		}

		l.stop()
		if entry := w.broker.kv.Get("s3:default:orders:lease"); entry.Version != 0 {
			t.Errorf("the lease is not released: %s", entry.Value)
		}
		if w.logged("every queue drained; the sink has stopped") != 1 || w.logged("window committed") != 1 ||
			w.logged("starting the S3 sink in-process") != 1 {
			t.Error(w.logs.String())
		}
	})
}

func (w *fixture) runningPipelines(l *process) (n int) {
	for _, q := range l.s.queues.all() {
		q.mu.Lock()
		if q.pipeline != nil {
			n++
		}
		q.mu.Unlock()
	}
	return n
}

func TestLatestSkipsTheBacklog(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p1", 12)
		elapse(time.Second) // so that the 12 records are clearly older than the sink's start
		latest := func(c *config.Sink) { c.Start = "latest" }
		l := w.start(latest)
		w.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))
		w.broker.push("orders", "p1", 6)
		elapse(time.Second)
		l.killAndWait() // nothing is committed yet, and the next process must not skip these six records
		elapse(time.Minute)
		l = w.start(latest)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		if n := w.audit("orders"); n != 6 {
			t.Errorf("%d records, want 6", n)
		}
		l.stop()
	})
}

// With QUEEN_S3_START=latest, a queue that is created while the sink runs is mirrored from its
// first record, although that record is pushed before the sink finds the queue.
func TestLatestMirrorsNewQueueFromFirstRecord(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for _, all := range []bool{false, true} {
			name := map[bool]string{false: "orders", true: "clicks"}[all]
			l := w.start(func(c *config.Sink) { c.Start, c.All, c.Queues = "latest", all, []string{name} })
			elapse(time.Minute)
			w.broker.push(name, "p1", 5)
			w.waitFor(5*time.Minute, "window 1", func() bool { return l.k(name) == 1 })
			if n := w.audit(name); n != 5 {
				t.Errorf("%d records of %s, want 5", n, name)
			}
			l.stop()
		}
	})
}

// A queue is created while the sink runs on one node. Another node starts right after that, as in a
// rolling restart, and finds the queue first. That node must not skip the queue's records.
func TestLatestOnANodeThatBegins(t *testing.T) {
	withFixture(t, func(w *fixture) {
		latest := func(c *config.Sink) { c.Start, c.All = "latest", true }
		a := w.node(1, nil, latest)
		elapse(time.Minute + time.Millisecond) // the first node has just looked for new queues
		w.broker.push("orders", "p1", 5)
		elapse(10 * time.Millisecond)
		b := w.node(2, nil, latest)
		w.waitFor(5*time.Minute, "window 1", func() bool { return b.k("orders") == 1 })
		if n := w.audit("orders"); n != 5 {
			t.Errorf("%d records, want 5", n)
		}
		a.stop()
		b.stop()
	})
}

// An access key that may put and get, but not list, gets 403 for every missing object. The sink
// works with such a key, even after a crash in the middle of a window.
func TestWorksWithoutListPermission(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.s3.Close()
		w.s3 = fakes3.New(fakes3.Options{Bucket: "lake", Secret: testSecret, DenyMissingKeys: true})
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.CrashAt = "after_upload" })
		<-l.ended
		elapse(time.Minute)
		l = w.start(nil)
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.broker.push("orders", "p", 5)
		w.drainAndAudit(l)
	})
}

// Windows close by size during a backlog, and by age otherwise. They also close at each full hour
// if they are aligned to hours.
func TestClosingRules(t *testing.T) {
	withFixture(t, func(w *fixture) {
		elapse(59*time.Minute + 30*time.Second)
		w.broker.push("orders", "p", 1)
		for range 40 {
			w.broker.push("orders", "p", 10) // about 1.5 KiB each
		}

		l := w.start(func(c *config.Sink) { c.TargetBytes, c.Align, c.MaxWindow = 16<<10, "hour", 2*time.Minute })
		w.waitFor(30*time.Second, "three windows by size", func() bool { return l.k("orders") >= 3 })

		by := l.k("orders")
		w.waitFor(time.Minute, "the boundary", func() bool { return l.k("orders") == by+1 })
		if end := l.queue("orders").TEnd; end != "2000-01-01T01:00:00.000000Z" {
			t.Errorf("the last window ends at %v", end)
		}

		w.broker.push("orders", "p", 1)
		start := time.Now()
		w.waitFor(5*time.Minute, "age", func() bool { return l.k("orders") == by+2 })
		if took := time.Since(start); took < 2*time.Minute || took > 2*time.Minute+6*time.Second {
			t.Errorf("a window of one record closed after %v", took)
		}

		if n := w.audit("orders"); n != 402 {
			t.Errorf("%d records, want 402", n)
		}
		keys := strings.Join(w.s3.Keys(), "\n")
		if !strings.Contains(keys, "hour=00/") || !strings.Contains(keys, "hour=01/") {
			t.Error(keys)
		}
		l.stop()
	})
}

// After a crash at any of the five points, the next process ends with the same keys and bytes as a
// run without a crash.
func TestCrashPoints(t *testing.T) {
	run := func(t *testing.T, point string) (objects map[string]string) {
		withFixture(t, func(w *fixture) {
			change := func(c *config.Sink) { c.TargetBytes = 16 << 10 }
			for range 40 {
				w.broker.push("orders", "p", 10)
			}
			if point != "never" {
				l := w.start(func(c *config.Sink) { change(c); c.CrashAt = point })
				<-l.ended
				elapse(time.Second)
			}

			l := w.start(change)
			w.waitFor(time.Minute, "all windows", func() bool { return l.k("orders") >= 4 && w.audit("orders") == 400 })
			l.stop()
			objects = w.objects()

			if n := w.logged(`"window committed"`); n != int(l.k("orders")) && point != "after_commit" {
				t.Errorf("%d windows committed in the log, k is %d", n, l.k("orders"))
			}
			if n := w.logged("committing it from its manifest"); (point == "after_upload" ||
				point == "before_commit") != (n == 1) {
				t.Errorf("%s: taken from a manifest %d times", point, n)
			}
		})
		return objects
	}

	clean := run(t, "never")
	for _, point := range []string{"after_intent", "mid_upload", "after_upload", "before_commit", "after_commit"} {
		t.Run(point, func(t *testing.T) {
			got := run(t, point)
			same := 0
			for key, sum := range clean {
				if strings.Contains(key, "/w-0000000004-") || (strings.Contains(key, "windows/") &&
					!strings.HasSuffix(key, "0001.json")) {
					continue // these depend on when they are written, which a crash changes
				}
				if got[key] != sum {
					t.Errorf("%s: %s, a clean run has %s", key, got[key], sum)
				}
				same++
			}
			if same < 4 {
				t.Errorf("only %d objects compared", same)
			}
		})
	}
}

func TestNewQueueIsClaimedWithinASecond(t *testing.T) {
	for name, change := range map[string]func(*config.Sink){
		"named":   func(*config.Sink) {},
		"pattern": func(c *config.Sink) { c.Queues, c.All = nil, true },
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				l := w.start(change)
				elapse(11 * time.Second) // just after a listing, and after a look for the missing queue
				w.broker.push("orders", "p", 1)
				w.waitFor(time.Second, "filling", hasState(l, "orders", "filling"))
				l.stop()
			})
		})
	}
}

func TestMissingQueueAppearsLater(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		w.waitFor(time.Minute, "missing", hasState(l, "orders", "missing"))
		elapse(time.Minute)
		if r := l.report(); !r.OK {
			t.Error("a missing queue is no error of the sink")
		}

		w.broker.push("orders", "p", 5)
		start := time.Now()

		// Fail one KV batch. Its retry must be quick, because the earlier polls for the missing
		// queue do not count as failures.
		blips := 0
		w.broker.kv.Script(func([]sinkapi.Op) committest.Fault {
			blips++
			if blips > 1 {
				return committest.None
			}
			return committest.NotLeader
		})

		w.waitFor(time.Minute, "owned", func() bool { return l.queue("orders").OwnedHere })
		if took := time.Since(start); took > 8*time.Second {
			t.Errorf("found after %v", took)
		}
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		w.audit("orders")
		l.stop()
	})
}

func TestQueueThatIsDeletedWithAnOpenWindowHasNoError(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		defer l.stop()
		l.mirror(1)
		for i := range 10 { // the sink may notice the delete in the list of queues first
			w.broker.push("orders", "p", 1)
			elapse(time.Second + time.Duration(i)*100*time.Millisecond)
			w.broker.drop("orders")
			elapse(3 * time.Second)
			l.mirror(1)
			if q := l.queue("orders"); q.LastError != nil {
				w.t.Fatal(q.LastError)
			}
		}
	})
}
