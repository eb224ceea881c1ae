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
func TestCompleteThroughBesideDiscovery(t *testing.T) {
	w := &world{t: t, mem: newMemory()}
	cfg := settings("http://fakes3.test")
	cfg.MaxWindow = time.Hour
	s, err := New(w.options(&life{w: w}, cfg))
	if err != nil {
		t.Fatal(err)
	}
	w.mem.push("orders", "p", 1)
	w.mem.leap(time.Minute)
	info, _ := w.mem.Find("orders")
	q := s.all()[0]
	q.status.watched = true
	for i := range 5000 {
		at := w.mem.SafeTime().Add(-cfg.SafeGuard)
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
		w.mem.leap(time.Minute)
		w.mem.push("orders", "p", 1)
		w.mem.leap(time.Minute)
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
		if q.status.through > w.mem.last("orders") {
			t.Fatalf("look %d: complete through %s, and the record of %s is in no window",
				i, q.status.through.ISO(), w.mem.last("orders").ISO())
		}
	}
}

// A recreated queue does not inherit completeThrough from the deleted one: its records are not in
// the lake yet.
func TestCompleteThroughOfAQueueMadeAnew(t *testing.T) {
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		l := w.start(func(c *config.Sink) { c.MaxWindow = 30 * time.Second })
		w.until(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
		elapse(21 * time.Second)
		w.mem.drop("orders")
		w.mem.push("orders", "p", 5)
		for l.k("orders") == 1 {
			if w.complete(l, "orders") {
				t.Fatalf("row %v, and the record of %s is not in the lake", l.row("orders"), w.mem.last("orders").ISO())
			}
			elapse(250 * time.Millisecond)
		}
		w.until(time.Minute, "complete", func() bool { return w.complete(l, "orders") })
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
	inWorld(t, func(w *world) {
		w.mem.push("orders", "p", 5)
		l := &life{w: w}
		o := w.options(l, settings(w.s3.Endpoint()))
		log := &lateLog{Log: w.mem}
		o.Log = log
		var err error
		if l.s, err = New(o); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- l.s.Run(w.t.Context()) }()
		w.until(time.Minute, "complete", func() bool { return l.k("orders") == 1 && w.complete(l, "orders") })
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
