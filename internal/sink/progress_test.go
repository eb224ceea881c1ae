package sink

import (
	"runtime"
	"testing"
	"time"

	"queen/commit"
	"queen/internal/config"
)

// completeThrough never passes a record that is in the open window and not yet in the lake. That
// holds even while discovery is adding records to the window.
func TestCompleteThroughDuringDiscovery(t *testing.T) {
	w := &fixture{t: t, broker: newFakeBroker()}
	cfg := settings("http://fakes3.test")
	cfg.MaxWindow = time.Hour
	s, err := New(w.options(&process{w: w}, cfg))
	if err != nil {
		t.Fatal(err)
	}

	w.broker.push("orders", "p", 1)
	w.broker.advanceClock(time.Minute)
	info, _ := w.broker.Find("orders")
	q := s.queues.all()[0]
	q.status.Claimed()

	for i := range 5000 {
		at := w.broker.SafeTime().Add(-cfg.SafeGuard)
		a, err := newCursor(q.out, info, nil, commit.Position{K: 1, At: at})
		if err != nil {
			t.Fatal(err)
		}
		a.feed = s.discovery.Watch(info.ID, a, func() {})
		a.feed.Done()
		q.mu.Lock()
		q.cursor = a
		q.mu.Unlock()

		w.broker.advanceClock(time.Minute)
		w.broker.push("orders", "p", 1)
		w.broker.advanceClock(time.Minute)

		looked := make(chan error, 1)
		go func() { looked <- s.discovery.Poll(t.Context()) }()
		for done := false; !done; {
			select {
			case err := <-looked:
				done = true
				if err != nil {
					t.Fatal(err)
				}
			default:
				runtime.Gosched() // on one thread, the poll would otherwise wait for a preemption
			}
			q.status.Lag(q.Progress())
		}

		if through := s.Status().Sinks[0].Queues[0].CompleteThrough; string(through) > w.broker.last("orders").ISO() {
			t.Fatalf("poll %d: complete through %s, and the record of %s is in no window",
				i, through, w.broker.last("orders").ISO())
		}
	}
}

// A queue that is deleted and created again does not inherit completeThrough from the old queue,
// because the new records are not in the lake yet.
func TestCompleteThroughOfRecreatedQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.MaxWindow = 30 * time.Second })
		w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		elapse(21 * time.Second)
		w.broker.drop("orders")
		w.broker.push("orders", "p", 5)
		for l.k("orders") == 1 {
			if w.complete(l, "orders") {
				t.Fatalf("status %+v, and the record of %s is not in the lake",
					l.queue("orders"), w.broker.last("orders").ISO())
			}
			elapse(250 * time.Millisecond)
		}
		w.waitFor(time.Minute, "complete", func() bool { return w.complete(l, "orders") })
		l.stop()
	})
}
