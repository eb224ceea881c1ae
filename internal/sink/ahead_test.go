package sink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// startHeldBacklog starts a sink on a backlog of four windows, each with one append. The upload of
// the first window blocks until release is called.
func (w *fixture) startHeldBacklog(memory int64) (l *process, release func()) {
	for range 4 {
		w.broker.push("orders", "p", 50)
	}
	elapse(time.Minute)
	hold := make(chan struct{})
	w.s3.Script(fakes3.Rule{Op: "put", Key: "w-0000000001-*", Times: 1, Hold: hold})
	l = w.start(func(c *config.Sink) { c.TargetBytes, c.MemoryBytes = 1<<10, memory })
	w.waitFor(time.Minute, "the first upload", func() bool { return w.requests("put") == 1 })
	return l, func() { close(hold) }
}

func (w *fixture) intentNumber() uint64 {
	in, _ := sinkapi.ParseIntent(w.broker.kv.Get(intentKey).Value)
	return in.K
}

func TestNextWindowIsEncodedButNotSentDuringAnUpload(t *testing.T) {
	// The next window is encoded early only if there is free memory for it.
	for memory, encoded := range map[int64]int64{512 << 20: 2, 8 << 20: 1} {
		withFixture(t, func(w *fixture) {
			l, release := w.startHeldBacklog(memory)
			elapse(20 * time.Second)
			if n := l.s.shared.chunks.InUse() / stages.ChunkBytes; n != encoded {
				w.t.Errorf("%d MiB: %d windows are encoded, want %d", memory>>20, n, encoded)
			}
			for _, r := range w.s3.Requests() {
				if (strings.Contains(r.Key, "0000000002") && r.Op != "get") || w.intentNumber() != 1 {
					w.t.Errorf("before window 1 is committed: intent %d, %s %s", w.intentNumber(), r.Op, r.Key)
				}
			}

			release()
			w.waitFor(time.Minute, "the backlog", func() bool { return l.k("orders") == 4 })
			w.checkExactlyOnce("orders")
			if report := l.queue("orders"); report.LastError != nil {
				w.t.Errorf("last error: %+v", report.LastError)
			}

			l.stop()
			if used, chunks := l.s.shared.budget.Used(), l.s.shared.chunks.InUse(); used != 0 || chunks != 0 {
				w.t.Errorf("%d bytes are charged, and %d are in chunks", used, chunks)
			}
		})
	}
}

func TestWindowEncodedAheadWaitsForItsIntent(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startHeldBacklog(512 << 20)
		w.broker.mu.Lock()
		w.broker.behind = true // this node does not apply the next intent
		w.broker.mu.Unlock()
		release()
		elapse(20 * time.Second)
		if k, puts := l.k("orders"), w.requests("put"); k != 1 || puts != 2 {
			w.t.Errorf("window 2 was sent before its intent was applied: k is %d after %d uploads", k, puts)
		}
		l.killAndWait()
	})
}

// Window 2 is encoded while window 1 is uploaded, and then retention removes its records. The
// records count as lost. Their encoded bytes are never sent, because a retry could not reproduce
// them.
func TestBytesEncodedAheadAreDiscardedIfTheListingChanges(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startHeldBacklog(512 << 20)
		w.broker.mu.Lock()
		q := w.broker.queue("orders")
		q.lost = append(q.lost, memLost{record.Range{Partition: "p", From: 50, To: 99}, q.appends[1].h.TS})
		q.appends = append(q.appends[:1], q.appends[2:]...)
		w.broker.mu.Unlock()
		release()
		w.waitFor(time.Minute, "the backlog", func() bool { return l.k("orders") == 4 })
		if report := l.queue("orders"); report.Records != 150 || report.RecordsLost != 50 {
			w.t.Errorf("%d records are mirrored and %d are lost, want 150 and 50", report.Records, report.RecordsLost)
		}
		w.checkExactlyOnce("orders")
		l.stop()
	})
}

func TestFailureAheadDoesNotAbortThePreviousWindow(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.failFrom = 50
		l, release := w.startHeldBacklog(512 << 20)
		elapse(10 * time.Second)
		release()
		w.waitFor(time.Minute, "the error of window 2", hasState(l, "orders", "failed"))
		if k, failure := l.k("orders"), fmt.Sprint(l.queue("orders").LastError); k != 1 || w.requests("put") != 2 ||
			!strings.Contains(failure, "encode window 2") {
			w.t.Errorf("%d windows are committed with %d requests: %s", k, w.requests("put"), failure)
		}
		l.stop()
	})
}

func TestWindowEncodedAheadIsNotSentWithoutTheLease(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l, release := w.startHeldBacklog(512 << 20)
		l.stall.begin(true)
		release()
		other := w.start(func(c *config.Sink) { c.Instance = "node-2@h" }) // this node cuts the windows at other points
		w.waitFor(5*time.Minute, "the takeover", func() bool { return other.k("orders") == 2 })
		l.stall.end()
		w.waitFor(time.Minute, "the fence", func() bool { return !l.queue("orders").OwnedHere })
		elapse(time.Minute)
		w.checkExactlyOnce("orders")
		l.stop()
		other.stop()
	})
}
