package sink

import (
	"net/http"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// outage keeps one process from using the bucket, until repair is called.
type outage func(l *process) (repair func())

func breakLink(l *process, fault *link) (repair func()) {
	l.link.Store(fault)
	return func() { l.link.Store(nil) }
}

// respondWith lets a process talk to a copy of the bucket that follows the rules.
func respondWith(rules ...fakes3.Rule) outage {
	return func(l *process) func() {
		server := fakes3.New(fakes3.Options{Bucket: "lake"})
		l.w.t.Cleanup(server.Close)
		for _, key := range l.w.s3.Keys() {
			data, _ := l.w.s3.Object(key)
			server.Put(key, data)
		}
		server.Script(rules...)
		return breakLink(l, &link{server: server})
	}
}

// forEachOutage runs a test once for each kind of outage.
func forEachOutage(t *testing.T, test func(w *fixture, begin outage)) {
	for name, begin := range map[string]outage{
		"refused": func(l *process) func() { return breakLink(l, &link{refuses: true}) },
		"hangs":   func(l *process) func() { return breakLink(l, &link{hangs: true}) },
		"unavailable": respondWith(
			fakes3.Rule{Status: 503, Code: "ServiceUnavailable", Header: http.Header{"Retry-After": {"60"}}}),
		"read-only key": respondWith(
			fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"},
			fakes3.Rule{Op: "multipart_create", Status: 403, Code: "AccessDenied"}),
		"wrong secret": func(l *process) func() {
			l.s.output.client.SetKeys("key", "wrong")
			return func() { l.s.output.client.SetKeys("key", testSecret) }
		},
	} {
		t.Run(name, func(t *testing.T) { withFixture(t, func(w *fixture) { test(w, begin) }) })
	}
}

func (w *fixture) claims() int { return w.logged("this node owns the queue") }

func TestQueuesLeaveNodeThatCannotUseTheBucket(t *testing.T) {
	rounds.Slow(t)
	forEachOutage(t, func(w *fixture, begin outage) {
		queues := names(6)
		quiet := w.pushPeriodically(queues)
		a, b, c := w.node(1, queues, shortWindows), w.node(2, queues, shortWindows), w.node(3, queues, shortWindows)
		w.waitFor(ttl, "two each", holds(2, 2, 2)(a, b, c))
		elapse(3 * time.Second)

		// The next probe starts within a TTL. If the bucket hangs, that probe times out after a minute.
		reportBy := time.Now().Add(ttl + time.Minute)
		repair := begin(a)
		w.waitFor(3*ttl, "the queues have moved", holds(0, 3, 3)(a, b, c))
		quiet()
		claims := w.claims()
		elapse(rounds.Of(20*ttl, 8*ttl))
		if n := w.claims() - claims; n != 0 || claims != 8 {
			w.t.Errorf("%d claims until the queues had moved, and %d more during the fault; want 8 and 0", claims, n)
		}
		w.waitFor(time.Until(reportBy), "the node reports its fault", func() bool {
			return reachableIs(a.report().Bucket, false)
		})
		repair()
		w.waitFor(5*ttl, "two each again", holds(2, 2, 2)(a, b, c))
		w.stopAndAudit(queues, a, b, c)
	})
}

// A queue that has just been claimed first looks at the lake, outside its pipeline.
func TestQueueLeavesNodeWhoseLakeCheckHangs(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(1)
		a := w.node(1, queues, nil)
		elapse(time.Second)
		breakLink(a, &link{hangs: true})
		w.broker.push("q1", "p", 5)
		w.waitFor(ttl, "claimed", holds(1)(a))
		b := w.node(2, queues, nil)
		w.waitFor(3*ttl, "the queue has moved", holds(0, 1)(a, b))
		w.stopAndAudit(queues, a, b)
	})
}

// One of the nodes has no queue, so no upload tells that node about the outage.
func TestQueuesStayWhileNoNodeCanUseTheBucket(t *testing.T) {
	rounds.Slow(t)
	forEachOutage(t, func(w *fixture, begin outage) {
		queues := names(2)
		quiet := w.pushPeriodically(queues)
		a, b := w.node(1, queues, shortWindows), w.node(2, queues, shortWindows)
		w.waitFor(ttl, "one each", holds(1, 1)(a, b))
		idle := w.node(3, queues, shortWindows)
		elapse(3 * time.Second)

		repairs := []func(){begin(a), begin(b), begin(idle)}
		elapse(ttl)
		quiet()
		elapse(rounds.Of(20*ttl, 8*ttl))
		if !holds(1, 1, 0)(a, b, idle)() || w.claims() != 2 || a.report().OK || b.report().OK {
			w.t.Errorf("%d claims, want 2 and two owners that report the fault:\n%s", w.claims(), w.logs.String())
		}

		// The queue of a node that stops still gets an owner.
		b.killAndWait()
		w.waitFor(2*ttl, "an owner for each queue", holds(1, 1)(a, idle))

		for _, repair := range repairs {
			repair()
		}
		elapse(5 * ttl)
		if n := w.claims(); n != 3 {
			w.t.Errorf("%d claims, want 3: the end of the outage has moved a queue", n)
		}
		w.stopAndAudit(queues, a, idle)
	})
}

// The outages have several lengths, so that they end at different points of any backoff.
func TestMirroringResumesSoonAfterOutage(t *testing.T) {
	rounds.Slow(t)
	forEachOutage(t, func(w *fixture, begin outage) {
		l := w.start(func(c *config.Sink) { shortWindows(c); withIceberg(c) })
		l.mirror(1)

		records := int64(1)
		lengths := []time.Duration{13 * time.Second, 40 * time.Second, 71 * time.Second, 7 * time.Minute}
		for _, length := range rounds.Every(3, lengths) {
			repair := begin(l) // the table has yet to publish the last window
			w.broker.push("orders", "p", 1)
			records++
			elapse(length)
			repair()
			w.waitFor(10*time.Second, "the table, after an outage of "+length.String(), func() bool {
				return l.table().Records == records && l.report().OK
			})
			l.mirror(1)
			records++
		}

		l.waitForTable(records)
		l.stop()
	})
}

func TestSinkStartsSoonAfterOutage(t *testing.T) {
	for name, rule := range map[string]fakes3.Rule{
		"down":  {Disconnect: fakes3.BeforeBody},
		"hangs": {Delay: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				w.broker.push("orders", "p", 5)
				w.s3.Script(rule)
				l := w.start(nil)
				elapse(5 * time.Minute)
				w.s3.ClearRules()
				w.waitFor(10*time.Second, "window 1", func() bool { return l.k("orders") == 1 })
				l.stop()
			})
		})
	}
}

// While the bucket is down, only the probes are frequent.
func TestQueuesBackOffDuringOutage(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		queues := names(20)
		l := w.start(func(c *config.Sink) { c.Queues, c.MemoryBytes = queues, 512<<20 })
		elapse(time.Second)

		w.s3.Script(fakes3.Rule{Status: 500})
		for _, q := range queues {
			w.broker.push(q, "p", 1)
		}
		elapse(4 * time.Minute)

		before := len(w.s3.Requests())
		elapse(2 * time.Minute)
		if n, most := len(w.s3.Requests())-before, 40+12*len(queues); n > most {
			t.Errorf("%d requests in two minutes, want at most %d: 40 probes, and 12 for each queue", n, most)
		}

		w.s3.ClearRules()
		w.waitFor(10*time.Second, "all queues", func() bool { return w.complete(l, queues...) })
		l.stop()
	})
}

// A bucket that takes longer than probeTimeout for every request still gets its windows.
func TestVerySlowBucketGetsItsWindows(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(2)
		w.s3.Script(fakes3.Rule{Delay: 7 * time.Second})
		for _, q := range queues {
			w.broker.push(q, "p", 5)
		}
		a, b := w.node(1, queues, nil), w.node(2, queues, nil)
		w.waitFor(3*time.Minute, "both windows", func() bool {
			return a.k("q1")+b.k("q1") > 0 && a.k("q2")+b.k("q2") > 0
		})
		if n := w.claims(); n != 2 {
			t.Errorf("%d claims, want 2", n)
		}
		w.s3.ClearRules()
		w.stopAndAudit(queues, a, b)
	})
}
