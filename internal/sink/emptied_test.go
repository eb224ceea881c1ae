package sink

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

// emptied returns what the sink has stored about the lost windows of a queue.
func (w *fixture) emptied(queue string) (e sinkstate.Emptied) {
	_ = json.Unmarshal(w.broker.kv.Get(sinkstate.EmptiedKey("default", queue)).Value, &e) // the entry may be missing
	return e
}

func (w *fixture) emptyBucket() {
	for _, key := range w.s3.Keys() {
		w.s3.Delete(key)
	}
}

// commitWindow pushes to the queues, and waits until each has committed one more window.
func (w *fixture) commitWindow(l *process, queues ...string) {
	k := l.k(queues[0])
	for _, queue := range queues {
		w.broker.push(queue, "p", 5)
	}
	w.waitFor(5*time.Minute, "a window", func() bool {
		return !slices.ContainsFunc(queues, func(queue string) bool { return l.k(queue) <= k })
	})
}

// looksForCommitted returns the requests that have read a manifest after its upload.
func (w *fixture) looksForCommitted() (looks []fakes3.Request) {
	uploaded := map[string]bool{}
	for _, r := range w.s3.Requests() {
		if r.Op == "get" && uploaded[r.Key] {
			looks = append(looks, r)
		}
		if r.Op == "put" && strings.HasSuffix(r.Key, ".json") {
			uploaded[r.Key] = true
		}
	}
	return looks
}

func TestStoreThatReturnsEmptyIsNoticedByBusyAndIdleQueues(t *testing.T) {
	rounds.Slow(t)
	forEachOutage(t, func(w *fixture, begin outage) {
		queues := names(2)
		busy, idle := queues[0], queues[1]
		l := w.node(1, queues, shortWindows)
		defer l.stop()
		w.commitWindow(l, queues...)
		w.commitWindow(l, queues...)

		repair := begin(l)
		w.broker.push(busy, "p", 5)
		elapse(20 * time.Second)
		w.emptyBucket()
		repair()

		w.waitFor(2*time.Minute, "mirroring goes on", func() bool { return l.k(busy) == 3 })
		if e := w.emptied(busy); e.K != 2 || e.Windows != 2 {
			w.t.Errorf("a window was committed, and the loss is %+v", e)
		}
		w.waitFor(time.Minute, "the idle queue has noticed", func() bool { return w.emptied(idle).K == 2 })
	})
}

func TestEachLossOfWindowsIsStoredOnce(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		w.commitWindow(l, "orders")
		restart := func() {
			l.stop()
			l = w.start(nil)
			elapse(time.Minute)
		}

		w.emptyBucket()
		restart()
		first := w.broker.kv.Get(sinkstate.EmptiedKey("default", "orders")).Version
		restart()
		if again := w.broker.kv.Get(sinkstate.EmptiedKey("default", "orders")).Version; first == 0 || again != first {
			w.t.Errorf("the entry had version %d, and now has %d", first, again)
		}

		w.commitWindow(l, "orders")
		w.commitWindow(l, "orders")
		w.emptyBucket()
		restart()
		if e := w.emptied("orders"); e.K != 3 || e.Windows != 3 {
			w.t.Errorf("after the second loss: %+v", e)
		}
		l.stop()
	})
}

func TestOnlyTheStoresOwn404MeansThatAWindowIsLost(t *testing.T) {
	for name, rule := range map[string]fakes3.Rule{
		"403 for a missing object": {Status: 403, Code: "AccessDenied"},
		"archived":                 {Status: 403, Code: "InvalidObjectState"},
		"404 of a proxy":           {Status: 404, Body: "404 page not found", Times: 1},
		"no bucket for a moment":   {Status: 404, Code: "NoSuchBucket", Times: 1},
		"503 for a while":          {Status: 503, Code: "SlowDown", Times: 12},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				l := w.start(nil)
				w.commitWindow(l, "orders")
				l.stop()

				rule.Op = "get"
				rule.Key = upload.ManifestKey("queen", record.DefaultTenant, "orders", 1)
				w.s3.Script(rule)
				l = w.start(nil)
				defer l.stop()
				w.broker.push("orders", "p", 5)
				w.waitFor(5*time.Minute, "mirroring goes on", func() bool { return l.k("orders") == 2 })
				if e := w.emptied("orders"); e.K != 0 || len(w.looksForCommitted()) == 0 {
					w.t.Errorf("the loss is %+v, after %d requests", e, len(w.looksForCommitted()))
				}
			})
		})
	}
}

func TestThe404OfAProxyHidesNoLossOfWindows(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		w.commitWindow(l, "orders")
		l.stop()
		w.emptyBucket()

		key := upload.ManifestKey("queen", record.DefaultTenant, "orders", 1)
		w.s3.Script(fakes3.Rule{Op: "get", Key: key, Times: 1, Status: 404, Body: "404 page not found"})
		l = w.start(nil)
		defer l.stop()
		w.waitFor(5*time.Minute, "the loss is stored", func() bool { return w.emptied("orders").K == 1 })
	})
}

func TestOutageCostsOneRequestPerQueueAndWindowsCostNone(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		queues := names(5 * maxOutageChecks)
		l := w.node(1, queues, shortWindows)
		defer l.stop()
		w.commitWindow(l, queues...)
		w.commitWindow(l, queues...)
		if n := len(w.looksForCommitted()); n != 0 {
			w.t.Fatalf("%d requests without an outage", n)
		}

		repair := breakLink(l, &link{refuses: true})
		elapse(2 * time.Minute)
		const latency = time.Second
		w.s3.Script(fakes3.Rule{Op: "get", Delay: latency})
		repair()
		elapse(time.Minute)
		w.s3.ClearRules()
		w.commitWindow(l, queues...)

		looks := w.looksForCommitted()
		if len(looks) != len(queues) {
			w.t.Fatalf("%d requests for %d queues", len(looks), len(queues))
		}
		for i, r := range looks[maxOutageChecks:] {
			if r.Arrived.Sub(looks[i].Arrived) < latency {
				w.t.Fatalf("more than %d requests at once", maxOutageChecks)
			}
		}
		if e := w.emptied(queues[0]); e.K != 0 {
			w.t.Errorf("nothing is lost, but the sink has stored %+v", e)
		}
	})
}

// hideManifest makes the store answer the reads of a manifest of "orders" with NoSuchKey.
func (w *fixture) hideManifest(k uint64) {
	key := upload.ManifestKey("queen", record.DefaultTenant, "orders", k)
	w.s3.Script(fakes3.Rule{Op: "get", Key: key, Status: 404, Code: "NoSuchKey"})
}

func TestWindowThatIsShownLateIsNoLoss(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(nil)
		w.commitWindow(l, "orders")
		l.stop()

		w.hideManifest(1)
		for range 2 {
			l = w.start(nil)
			elapse(time.Second)
			l.stop()
		}
		l = w.start(nil)
		defer l.stop()
		elapse(2 * time.Second)
		w.s3.ClearRules()
		w.commitWindow(l, "orders")
		elapse(time.Minute)
		if e, q := w.emptied("orders"), l.queue("orders"); e.K != 0 || q.LastError != nil {
			w.t.Errorf("the loss is %+v, and the error is %v", e, q.LastError)
		}
	})
}

func TestWindowThatIsShownLateJoinsItsTable(t *testing.T) {
	withFixture(t, func(w *fixture) {
		l := w.start(withIceberg)
		defer l.stop()
		l.mirror(1)
		l.waitForTable(1)
		elapse(time.Minute)

		w.hideManifest(2)
		l.mirror(2)
		elapse(2 * time.Second)
		w.s3.ClearRules()
		l.waitForTable(3)
	})
}

func TestSecondReadDelaysOnlyItsQueueAndHidesNoLoss(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := []string{"healthy", "orders"}
		l := w.node(1, queues, shortWindows)
		w.commitWindow(l, queues...)
		l.stop()
		w.s3.Delete(upload.ManifestKey("queen", record.DefaultTenant, "orders", 1))
		for _, queue := range queues {
			w.broker.push(queue, "p", 5)
		}
		elapse(time.Minute)

		l = w.node(1, queues, shortWindows)
		w.waitFor(time.Minute, "the first read", func() bool {
			return slices.ContainsFunc(w.looksForCommitted(), func(r fakes3.Request) bool { return r.Status == 404 })
		})
		elapse(3 * time.Second)
		if l.k("healthy") != 2 {
			w.t.Error("the healthy queue waits too")
		}
		if k, e := l.k("orders"), w.emptied("orders"); k > 1 || e.K != 0 {
			w.t.Errorf("before the second read, the queue is at window %d, and the loss is %+v", k, e)
		}
		l.stop()

		l = w.node(1, queues, shortWindows)
		defer l.stop()
		w.waitFor(time.Minute, "mirroring goes on", func() bool { return l.k("orders") == 2 })
		if e := w.emptied("orders"); e.K != 1 {
			w.t.Errorf("the loss is %+v", e)
		}
	})
}
