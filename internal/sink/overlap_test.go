package sink

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

const (
	// recordsInTwoParts is the number of records in each window of these tests, which is 6 MB.
	recordsInTwoParts = 12
	secondWindowKeys  = "w-0000000002-*"
)

func overlapSettings(c *config.Sink) {
	c.Compression = "none"
	c.TargetBytes = 5 << 20
	c.MemoryBytes = 512 << 20
}

// pushMultipartBacklog pushes three windows.
func (w *fixture) pushMultipartBacklog() {
	w.broker.pad = 500_000
	for range 3 {
		w.broker.push("orders", "p", recordsInTwoParts)
	}
	elapse(time.Minute)
}

// startOverlap starts a sink on a backlog of three windows, and returns when window 2 has begun its
// upload. The manifest of window 1 is not stored before release is called.
func (w *fixture) startOverlap() (l *process, release func()) {
	w.pushMultipartBacklog()
	hold := make(chan struct{})
	w.s3.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Times: 1, Hold: hold})
	l = w.start(overlapSettings)
	w.waitFor(time.Minute, "the upload of window 2", func() bool { return w.sent("multipart_create", 2) == 1 })
	return l, func() { close(hold) }
}

// sent counts the requests of one type for the data objects of window k.
func (w *fixture) sent(op string, k int) (n int) {
	for _, r := range w.s3.Requests() {
		if r.Op == op && strings.Contains(r.Key, fmt.Sprintf("/w-%010d-", k)) {
			n++
		}
	}
	return n
}

// checkNothingHeld checks that a process that has ended has left no upload, memory or chunk.
func (w *fixture) checkNothingHeld(l *process) {
	w.t.Helper()
	uploads, used, chunks := w.s3.OpenUploads(), l.s.shared.budget.Used(), l.s.shared.chunks.InUse()
	if uploads != 0 || used != 0 || chunks != 0 {
		w.t.Errorf("%d uploads are open, %d bytes are charged, and %d are in chunks:\n%s",
			uploads, used, chunks, fakes3.Transcript(w.s3.Requests()))
	}
}

// finishOverlap waits until the backlog is in the lake, stops the sink, and audits the lake.
func (w *fixture) finishOverlap(l *process) {
	w.t.Helper()
	w.waitFor(5*time.Minute, "the backlog", func() bool { return l.k("orders") == 3 })
	l.stop()
	w.checkExactlyOnce("orders")
	w.checkNothingHeld(l)
}

func (w *fixture) setBehind(behind bool) {
	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	w.broker.behind = behind
}

func TestEarlyPartsAreCompletedOnlyAfterTheIntent(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startOverlap()
		check := func(intent uint64) {
			elapse(10 * time.Second)
			if w.sent("multipart_complete", 2) > 0 {
				w.t.Error("window 2 was completed before its intent was applied")
			}
			if parts := w.sent("multipart_part", 2); parts != 2 || w.intentNumber() != intent {
				w.t.Errorf("window 2 has sent %d parts at intent %d, want 2 at %d", parts, w.intentNumber(), intent)
			}
			if w.sent("multipart_create", 3) > 0 {
				w.t.Error("three windows overlap")
			}
		}

		check(1)
		w.setBehind(true)
		release()
		check(2)
		w.setBehind(false)
		w.finishOverlap(l)
		if parts := w.requests("multipart_part"); parts != 6 {
			w.t.Errorf("three windows took %d parts, want 6", parts)
		}
	})
}

func TestEarlyPartsAreAbortedIfTheListingChanges(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startOverlap()
		w.broker.mu.Lock()
		q := w.broker.queue("orders")
		removed := record.Range{Partition: "p", From: recordsInTwoParts, To: 2*recordsInTwoParts - 1}
		q.lost = append(q.lost, memLost{removed, q.appends[1].h.TS})
		q.appends = append(q.appends[:1], q.appends[2:]...)
		w.broker.mu.Unlock()
		release()
		w.finishOverlap(l)
		completed, aborted := w.sent("multipart_complete", 2), w.sent("multipart_abort", 2)
		if completed != 0 || aborted != 1 {
			w.t.Errorf("window 2 was completed %d times and aborted %d times", completed, aborted)
		}
	})
}

func TestEarlyPartsDoNotOverwriteAnExistingLake(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startOverlap()
		w.s3.Put(upload.ManifestKey("queen", record.DefaultTenant, "orders", 2), []byte("of another broker"))
		release()
		w.waitFor(time.Minute, "the queue stops", hasState(l, "orders", "failed"))
		if k, completed := w.intentNumber(), w.sent("multipart_complete", 2); k != 1 || completed != 0 {
			w.t.Errorf("the intent is of window %d, and window 2 was completed %d times", k, completed)
		}
		l.stop()
		w.checkNothingHeld(l)
	})
}

// The creation fails while chunks still arrive. The last part fails after the last chunk.
func TestFailedEarlyPartsDoNotAbortThePreviousWindow(t *testing.T) {
	rounds.Slow(t)
	for _, rule := range []fakes3.Rule{{Op: "multipart_create"}, {Op: "multipart_part", Part: 2}} {
		withFixture(t, func(w *fixture) {
			rule.Key, rule.Status, rule.Code, rule.Times = secondWindowKeys, 400, "InvalidArgument", 1
			w.s3.Script(rule)
			l, release := w.startOverlap()
			elapse(10 * time.Second)
			if failure := l.queue("orders").LastError; failure != nil {
				w.t.Errorf("%s: window 1 was interrupted: %+v", rule.Op, failure)
			}

			release()
			w.waitFor(time.Minute, "an error", func() bool { return l.queue("orders").LastError != nil })
			failure := fmt.Sprint(l.queue("orders").LastError)
			if l.k("orders") == 0 || !strings.Contains(failure, "upload window 2") {
				w.t.Errorf("%s: %d windows are committed: %s", rule.Op, l.k("orders"), failure)
			}

			w.finishOverlap(l)
			if n := w.sent("multipart_create", 1); n != 1 {
				w.t.Errorf("%s: window 1 was uploaded %d times", rule.Op, n)
			}
		})
	}
}

// Another sink waits for memory while the early parts hang. The pipeline is cancelled for that, but
// only after the previous window is committed.
func TestHungEarlyPartsStallOnlyTheirOwnWindow(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.pushMultipartBacklog()
		var mayCommit atomic.Bool
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if !mayCommit.Load() && ops[len(ops)-1].Key == committedKey {
				return committest.NotLeader
			}
			return committest.None
		})
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Key: secondWindowKeys, Times: 2, Hold: make(chan struct{})})
		l := w.start(overlapSettings)
		w.waitFor(time.Minute, "the parts of window 2", func() bool { return w.sent("multipart_part", 2) == 2 })

		ctx, cancel := context.WithTimeout(w.t.Context(), 20*time.Second) // less than a request may take
		defer cancel()
		time.AfterFunc(3*stallTimeout, func() { mayCommit.Store(true) })
		other := l.s.shared.budget.NewAccount()
		granted, err := other.Acquire(ctx, l.s.shared.budget.Limit())
		if err != nil || l.k("orders") != 1 {
			w.t.Errorf("the other sink got its memory after %d windows, want 1; error %v", l.k("orders"), err)
		}
		other.Release(granted)
		w.finishOverlap(l)
	})
}

// Window 2 has more parts than the sink has connections, and all of them hang. The store also throttles
// window 1, which leaves that window a single request at a time.
func TestHungEarlyPartsLeaveConnectionsToThePreviousWindow(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.maxConns = 4
		w.broker.pad = 500_000
		for range 3 {
			w.broker.push("orders", "p", 5*recordsInTwoParts)
		}
		elapse(time.Minute)
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Key: secondWindowKeys, Hold: make(chan struct{})})
		w.s3.Script(fakes3.Rule{Op: "multipart_complete", Times: 1, Delay: time.Second, Status: 503})
		l := w.start(func(c *config.Sink) {
			overlapSettings(c)
			c.TargetBytes *= 5
		})
		w.waitFor(time.Minute, "the parts of window 2", func() bool { return w.sent("multipart_part", 2) >= 1 })
		w.waitFor(10*time.Second, "window 1", func() bool { return l.k("orders") == 1 })
		l.killAndWait()
	})
}

// The budget allows more parts in flight than there are connections.
func TestHungPartsLeaveConnectionsToAnotherQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.maxConns = 8
		w.broker.pad = 1 << 20
		w.broker.push("orders", "p", 30)
		w.broker.push("orders", "p", 30)
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Stall: make(chan struct{})})
		elapse(time.Minute)

		l := w.start(func(c *config.Sink) {
			overlapSettings(c)
			c.MemoryBytes = 2 << 30
			c.TargetBytes = 30 << 20
			c.Queues = []string{"orders", "clicks"}
		})
		defer l.killAndWait()
		elapse(10 * time.Second)

		w.broker.pad = 0
		w.broker.push("clicks", "p", 1)
		w.waitFor(30*time.Second, "the window of clicks", func() bool { return l.k("clicks") == 1 })
	})
}

func TestHungObjectsOfManyPartitionsLeaveConnectionsToAnotherQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.maxConns = 8
		for _, partition := range names(16) {
			w.broker.push("orders", partition, 1)
		}
		w.s3.Script(fakes3.Rule{Op: "put", Key: "queen/*/queue=orders/*/*/*", Stall: make(chan struct{})})

		l := w.start(func(c *config.Sink) {
			overlapSettings(c)
			c.Layout = "per-partition"
			c.Queues = []string{"orders", "clicks"}
		})
		defer l.killAndWait()
		elapse(20 * time.Second)

		w.broker.push("clicks", "p", 1)
		w.waitFor(30*time.Second, "the window of clicks", func() bool { return l.k("clicks") == 1 })
		if l.k("orders") != 0 {
			w.t.Error("the objects of orders do not hang")
		}
	})
}

func TestHungPartsDoNotLimitThePartsOfAnotherQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.pad = 500_000
		w.broker.push("orders", "p", 2*recordsInTwoParts)
		w.broker.push("clicks", "p", 1)
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Key: "w-0000000001-*", Stall: make(chan struct{})})
		l := w.start(func(c *config.Sink) {
			overlapSettings(c)
			c.Queues = []string{"orders", "clicks"}
		})
		defer l.killAndWait()
		elapse(150 * time.Second) // the parts of orders have timed out once
		w.broker.push("clicks", "p", recordsInTwoParts)
		w.waitFor(20*time.Second, "window 2 of clicks", func() bool { return l.k("clicks") == 2 })
	})
}

// After a 503, the requests of window 2 wait for its intent. That wait is not the bucket's fault.
func TestEarlyRequestThatIsHeldBackIsNoStall(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.pushMultipartBacklog()
		w.s3.Script(fakes3.Rule{Op: "multipart_create", Key: "w-0000000001-*", Times: 1, Status: 503})
		w.s3.Script(fakes3.Rule{Delay: 600 * time.Millisecond})
		l := w.start(overlapSettings)
		w.waitFor(time.Minute, "window 1", func() bool { return w.sent("multipart_complete", 1) > 0 })
		other := l.s.shared.budget.NewAccount()
		granted, err := other.Acquire(w.t.Context(), l.s.shared.budget.Limit())
		if err != nil || l.s.output.Slow() {
			w.t.Errorf("the sink counts as slow, or the other sink has failed: %v", err)
		}
		other.Release(granted)
		w.finishOverlap(l)
	})
}

func TestDrainFinishesTheWindowWithEarlyParts(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startOverlap()
		time.AfterFunc(time.Second, release)
		l.stop()
		if k := l.k("orders"); k < 2 || w.intentNumber() != k {
			w.t.Errorf("%d windows are committed, and the intent is of window %d", k, w.intentNumber())
		}
		w.checkNothingHeld(l)
	})
}

func TestExpiredDrainAbortsEarlyParts(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, _ := w.startOverlap()
		if err := l.s.Drain(w.t.Context()); err != nil {
			w.t.Error(err)
		}
		l.killAndWait()
		w.checkNothingHeld(l)
		w.finishOverlap(w.start(overlapSettings))
	})
}

// The clock of the paused process stops, so the process still trusts its lease when it continues.
func TestFencedNodeAbortsItsEarlyParts(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startOverlap()
		l.stall.begin(true)
		release()
		other := w.start(func(c *config.Sink) { // this node puts the rest of the backlog into window 2
			overlapSettings(c)
			c.Instance, c.TargetBytes = "node-2@h", 64<<20
		})
		w.waitFor(5*time.Minute, "the takeover", func() bool { return other.k("orders") == 2 })
		l.stall.end()
		w.waitFor(time.Minute, "the fence", func() bool { return !l.queue("orders").OwnedHere })
		l.stop()
		other.stop()
		w.checkExactlyOnce("orders")
		w.checkNothingHeld(l)
	})
}

// A window with several objects sends the parts of its first object early, and then waits.
func TestOnlyTheFirstObjectOfAWindowIsSentEarly(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.pad = 500_000
		for range 3 {
			w.broker.push("orders", "c", 1)
			w.broker.push("orders", "b", 1)
			w.broker.push("orders", "a", recordsInTwoParts)
		}
		elapse(time.Minute)

		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "put", Key: "0000000001.json", Hold: hold})
		l := w.start(func(c *config.Sink) {
			overlapSettings(c)
			c.Layout, c.MultipartThreshold = "per-partition", 5<<20
		})

		elapse(20 * time.Second)
		parts, completed := w.sent("multipart_part", 2), w.sent("multipart_complete", 2)+w.sent("put", 2)
		if parts != 2 || completed != 0 {
			w.t.Errorf("before its intent, window 2 has sent %d parts and %d objects, want 2 and 0", parts, completed)
		}

		close(hold)
		w.finishOverlap(l)
	})
}

// The requests of both windows wait for the same connection, and an upload that waits for its
// intent must not keep that connection.
func TestOverlapNeedsOnlyOneConnection(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		w.maxConns = 1
		w.pushMultipartBacklog()
		w.s3.Script(fakes3.Rule{Delay: 50 * time.Millisecond})
		w.finishOverlap(w.start(overlapSettings))
	})
}

func TestPartBuffersFollowTheBudget(t *testing.T) {
	rounds.Slow(t)
	for memory, want := range map[int64]int{512: 8, 1024: 18} { // MiB, and parts in flight
		withFixture(t, func(w *fixture) {
			w.maxConns = 128 // the default follows `ulimit -n`, and a window may use a quarter
			w.broker.pad = 1 << 20
			w.broker.push("orders", "p", 5*(want+2))
			w.s3.Script(fakes3.Rule{Op: "multipart_part", Delay: time.Hour})
			l := w.start(func(c *config.Sink) {
				overlapSettings(c)
				c.MemoryBytes = memory << 20
			})

			elapse(20 * time.Second)
			if parts := w.requests("multipart_part"); parts != want {
				w.t.Errorf("%d MiB: %d parts are in flight, want %d", memory, parts, want)
			}
			if used := l.s.shared.budget.Used(); used < int64(want+1)*upload.MinPart {
				w.t.Errorf("%d MiB: only %d MiB are reserved", memory, used>>20)
			}
			l.killAndWait()
		})
	}
}
