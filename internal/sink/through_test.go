package sink

import (
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/window"
)

// Status never shows a queue as complete beyond a record that only the open window holds, even
// while discovery fills that window.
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
	q := s.all()[0]
	q.status.watched = true
	for i := range 5000 {
		at := w.broker.SafeTime().Add(-cfg.SafeGuard)
		a := &adopted{q: q, info: info}
		a.at.At = at
		if a.cutter, err = window.New(s.rules(1), at, 1, nil); err != nil {
			t.Fatal(err)
		}
		a.feed = s.discovery.Watch(info.ID, a, func() {})
		a.feed.Done()
		q.mu.Lock()
		q.adopted, q.status.through = a, record.Beginning
		q.mu.Unlock()
		w.broker.advanceClock(time.Minute)
		w.broker.push("orders", "p", 1)
		w.broker.advanceClock(time.Minute)
		looked := make(chan error, 1)
		go func() { looked <- s.discovery.Look(t.Context()) }()
		for done := false; !done; {
			select {
			case err := <-looked:
				if done = true; err != nil {
					t.Fatal(err)
				}
			default:
			}
			q.mu.Lock()
			q.lag()
			q.mu.Unlock()
		}
		if q.status.through > w.broker.last("orders") {
			t.Fatalf("look %d: complete through %s, and the record of %s is in no window",
				i, q.status.through.ISO(), w.broker.last("orders").ISO())
		}
	}
}

// A recreated queue does not inherit completeThrough from the deleted one: its records are not in
// the lake yet.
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
				t.Fatalf("row %v, and the record of %s is not in the lake", l.queue("orders"), w.broker.last("orders").ISO())
			}
			elapse(250 * time.Millisecond)
		}
		w.waitFor(time.Minute, "complete", func() bool { return w.complete(l, "orders") })
		l.stop()
	})
}

// lateLog is a log that can delay one caller of Safe after it has the answer.
type lateLog struct {
	sinkapi.Log
	up atomic.Pointer[func()]
}

func (h *lateLog) SafeTime() record.Micros {
	safe := h.Log.SafeTime()
	if up := h.up.Swap(nil); up != nil {
		(*up)()
	}
	return safe
}

// Status never shows a queue as complete beyond the safe time next to it, however long the
// goroutine that asks for it is delayed.
func TestCompleteThroughIsBelowTheSafeTime(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 5)
		l := &process{w: w}
		o := w.options(l, settings(w.s3.Endpoint()))
		log := &lateLog{Log: w.broker}
		o.Log = log
		var err error
		if l.s, err = New(o); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- l.s.Run(w.t.Context()) }()
		w.waitFor(time.Minute, "complete", func() bool { return l.k("orders") == 1 && w.complete(l, "orders") })
		q := l.s.all()[0]
		var up func()
		up = func() {
			free := q.mu.TryLock()
			if free {
				q.mu.Unlock()
			}
			if free = free && q.status.mu.TryLock(); !free { // only delay a caller that holds neither lock
				log.up.Store(&up)
				return
			}
			q.status.mu.Unlock()
			elapse(time.Minute)
			q.stale() // as a scrape of the metrics does meanwhile
		}
		log.up.Store(&up)
		row, _ := q.report()
		if through, safe := row["completeThrough"].(string), row["safeTime"].(string); through > safe {
			t.Errorf("complete through %s at a safe time of %s", through, safe)
		}
		if err := l.s.Drain(w.t.Context()); err != nil || <-ended != nil {
			t.Error(err)
		}
	})
}
