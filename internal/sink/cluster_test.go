package sink

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/sinkapi"
)

// The tests in this file run several nodes: whole sinks that share one KV store and one bucket.
// Package placement tests its rules separately.

// ttl is the TTL of the sink leases in these tests.
const ttl = 6 * time.Second

// node starts the sink of node n.
func (w *fixture) node(n int, queues []string, change func(*config.Sink)) *process {
	w.t.Helper()
	return w.start(func(c *config.Sink) {
		// With this much memory, a window that hangs holds up no other window.
		c.Instance, c.Queues, c.LeaseTTL, c.MemoryBytes = fmt.Sprintf("node-%d@h", n), queues, ttl, 512<<20
		if change != nil {
			change(c)
		}
	})
}

// pushPeriodically pushes a record into each queue at once and then every 500 ms, until stop is
// called.
func (w *fixture) pushPeriodically(queues []string) (stop func()) {
	for _, q := range queues {
		w.broker.push(q, "p", 1)
	}

	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(500 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
			case <-done:
				return
			}
			for _, q := range queues {
				w.broker.push(q, "p", 1)
			}
		}
	}()

	return func() { close(done); <-ended }
}

func placementOf(l *process) status.Placement { return l.report().Placement }

func held(l *process) int { return placementOf(l).Held }

func holds(n ...int) func(...*process) func() bool {
	return func(procs ...*process) func() bool {
		return func() bool {
			for i, l := range procs {
				if held(l) != n[i] {
					return false
				}
			}
			return true
		}
	}
}

func names(n int) (queues []string) {
	for i := range n {
		queues = append(queues, fmt.Sprintf("q%d", i+1))
	}
	return queues
}

// stopAndAudit waits until all pushed records are committed, stops the sinks and audits all queues.
func (w *fixture) stopAndAudit(queues []string, procs ...*process) {
	w.t.Helper()
	w.waitFor(10*time.Minute, "everything is committed", func() bool {
		for _, q := range queues {
			p, err := sinkapi.ParsePointer(w.broker.kv.Get("s3:default:" + q + ":committed").Value)
			if err != nil || p.End <= w.broker.last(q) {
				return false
			}
		}
		return true
	})

	for _, l := range procs {
		l.stop()
	}
	for _, q := range queues {
		w.checkExactlyOnce(q)
	}

	if keys := strings.Join(w.broker.kv.Keys(), " "); strings.Contains(keys, ":lease") ||
		strings.Contains(keys, ":node=") {
		w.t.Errorf("left behind: %s", keys)
	}
}

// Three nodes share six queues while records are pushed. When a node is killed, restarted or
// stopped, the queues move to their new owners in time, and every record is in the lake once.
func TestQueuesMoveWhenNodesComeAndGo(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(6)
		quiet := w.pushPeriodically(queues)
		a, b, c := w.node(1, queues, nil), w.node(2, queues, nil), w.node(3, queues, nil)
		w.waitFor(5*time.Second, "two each", holds(2, 2, 2)(a, b, c))
		elapse(time.Second)

		for _, q := range queues {
			owners, others := 0, 0
			for i, l := range []*process{a, b, c} {
				if st := l.queue(q); st.OwnedHere {
					owners++
				} else if st.State == "held" && st.HeldBy != "" &&
					string(st.HeldBy) != fmt.Sprintf("node-%d@h", i+1) {
					others++
				}
			}
			if owners != 1 || others != 2 {
				t.Errorf("%s: %d owners, %d who know them", q, owners, others)
			}
		}

		if got := placementOf(a); got != (status.Placement{Held: 2, Nodes: 3, Queues: 6, Share: 2}) {
			t.Error(got)
		}
		w.checkStable(3*ttl, a, b, c)

		c.killAndWait()
		start := time.Now()
		w.waitFor(ttl+2*time.Second, "three each", holds(3, 3)(a, b))
		if took := time.Since(start); took < ttl/2 {
			t.Errorf("the queues of a node that was killed are claimed after %v", took)
		}

		c = w.node(3, queues, nil)
		w.waitFor(2*ttl+5*time.Second, "its share", holds(2, 2, 2)(a, b, c))
		for _, l := range []*process{a, b} {
			if text := metricsText(t, l.s); !strings.Contains(text, "queen_s3_queues_given_back_total 1") {
				t.Error(text)
			}
		}
		w.checkStable(3*ttl, a, b, c)

		c.killAndWait()
		elapse(time.Second)
		c = w.node(3, queues, nil) // the node is back before its leases expire
		w.waitFor(time.Second, "its own", holds(2, 2, 2)(a, b, c))

		b.stop()
		w.waitFor(time.Second, "those of the one that stopped", holds(3, 3)(a, c))

		quiet()
		w.stopAndAudit(queues, a, c)
		if n := w.logged("queue fenced"); n != 0 {
			t.Errorf("%d fences: nobody took a queue from anybody", n)
		}
	})
}

// checkStable lets time pass, and fails the test if any queue moves to another node meanwhile.
func (w *fixture) checkStable(d time.Duration, procs ...*process) {
	w.t.Helper()
	claims := w.logged("this node owns the queue")
	elapse(d)
	if n := w.logged("this node owns the queue") - claims; n != 0 {
		w.t.Errorf("%d queues moved in %v of nothing new", n, d)
	}
}

// A node that holds more than its share of the queues finishes one queue's window, releases the
// sink lease and logs the handoff. Afterwards its status shows the queue as held by the other node.
func TestNodeAboveItsShareHandsOffAQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(2)
		change := func(c *config.Sink) { c.MaxWindow, c.TargetBytes = time.Hour, 64<<20 }

		// q1 gets over 1 MiB, so its window is finished before a handoff. q2 gets even more, so q1
		// is the queue that is handed off.
		for range 900 {
			w.broker.push("q1", "p", 10)
		}
		for range 1000 {
			w.broker.push("q2", "p", 20)
		}

		a := w.node(1, queues, change)
		w.waitFor(5*time.Second, "both", holds(2)(a))
		elapse(5 * time.Second)

		b := w.node(2, queues, change)
		w.waitFor(ttl+time.Second, "released", func() bool {
			return a.queue("q1").State == "released" || a.queue("q1").State == "held"
		})
		w.waitFor(2*time.Second, "one each", holds(1, 1)(a, b))
		w.waitFor(time.Second, "known", hasState(a, "q1", "held"))
		if st := a.queue("q1"); st.HeldBy != "node-2@h" || st.K != 1 || a.k("q2") != 0 {
			t.Errorf("status %+v, other %v", st, a.queue("q2"))
		}

		for line, n := range map[string]int{
			`"held":2,"share":1,"nodes":2,"queues":2,"message":"this node holds more than its share: giving one queue back"`: 1,
			`"closing":true,"state":"filling","message":"giving the queue back: stopping the reads"`:                         1,
			`"owner":"node-2@h","message":"the queue given back is held by another node"`:                                    1,
			"shutting down": 0,
		} {
			if w.logged(line) != n {
				t.Errorf("%d times %s\n%s", w.logged(line), line, w.logs.String())
			}
		}

		w.waitFor(time.Second, "over", func() bool { return placementOf(a).GivingBack == "" })
		w.checkStable(3*ttl, a, b)
		b.stop()
		a.stop()
		a = w.node(1, queues, func(c *config.Sink) { c.TargetBytes = 64 << 20 })
		w.stopAndAudit(queues, a)
	})
}

// A queue is handed off while its uploads fail. After the grace period, the queue is released
// anyway, and the next owner redoes its window.
func TestHandoffAbandonsWindowAfterGracePeriod(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(2)
		grace := func(c *config.Sink) { c.ShutdownGrace = 20 * time.Second }
		for i, rule := range []fakes3.Rule{
			{Status: 403, Code: "AccessDenied"}, {Hold: make(chan struct{})}, {Status: 503},
		} {
			name := []string{"rejected", "hanging", "failing"}[i]
			rule.Op, rule.Key = "put", "queen/tenant=*/queue=q1/*/*/*"
			w.s3.Script(rule)
			for _, q := range queues {
				w.broker.push(q, "p", 3)
			}

			a := w.node(1, queues, grace)
			w.waitFor(5*time.Second, "both", holds(2)(a))
			w.waitFor(time.Minute, "the upload", hasState(a, "q1", "upload", "failed"))
			w.waitFor(time.Minute, "the other's window", hasState(a, "q2", "filling"))

			for range 20 {
				w.broker.push("q2", "p", 3) // q2 now has more data, so q1 is handed off
			}
			elapse(time.Second)
			b := w.node(2, queues, grace)
			w.waitFor(ttl+23*time.Second, name+": released", func() bool {
				return held(a) == 1 && b.queue("q1").OwnedHere
			})
			w.waitFor(time.Second, "to be redone", func() bool { return b.queue("q1").Redo })
			w.checkStable(3*ttl, a, b)

			w.s3.ClearRules()
			w.waitFor(3*time.Minute, "the window", func() bool { return b.k("q1") > a.k("q1") })
			if text := metricsText(t, a.s); !strings.Contains(text, "queen_s3_queues_given_back_total 1") {
				t.Errorf("%s: %s", name, text)
			}
			w.stopAndAudit(queues, b, a)
		}
	})
}

// An owner is paused during an upload, and its clock stops too, so it cannot know that its sink
// lease has expired. Another node takes the queue, and writes this window and the next. When the
// old owner continues, its late PUT has the same bytes, and its commit is rejected.
func TestPausedOwnerIsFenced(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := []string{"orders"}
		w.broker.push("orders", "p", 5)
		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: hold})
		a := w.node(1, queues, nil)
		w.waitFor(time.Minute, "the upload", func() bool { return w.requests("put") == 1 })
		b := w.node(2, queues, nil)
		elapse(time.Second)

		a.stall.begin(true)
		w.failRefreshes(1)
		w.waitFor(ttl+2*time.Second, "taken", holds(1)(b))
		w.broker.push("orders", "p", 5)
		w.waitFor(time.Minute, "two windows", func() bool { return b.k("orders") == 2 })
		before := w.objects()

		a.stall.end()
		close(hold)
		w.waitFor(2*time.Second, "rejected", hasState(a, "orders", "fenced"))
		if text := metricsText(t, a.s); !strings.Contains(text, "queen_s3_commit_precondition_lost_total 1") {
			t.Error(text)
		}
		for key, sum := range w.objects() {
			if before[key] != sum {
				t.Errorf("%s has changed", key)
			}
		}

		elapse(ttl - time.Second)
		if st := a.queue("orders"); st.State != "fenced" || st.HeldBy != "node-2@h" {
			t.Errorf("within a TTL: %v", st)
		}

		w.broker.kv.Script(nil)
		w.waitFor(2*time.Second, "held", hasState(a, "orders", "held"))
		w.stopAndAudit(queues, a, b)
	})
}

// A paused owner whose clock continues, as after SIGSTOP, sends nothing more once its lease has
// expired.
func TestPausedOwnerSendsNothing(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := []string{"orders"}
		change := pushMultipartWindow(w)
		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "multipart_part", Part: 2, Times: 1, Hold: hold})
		a := w.node(1, queues, change)
		w.waitFor(time.Minute, "two parts", func() bool { return w.requests("multipart_part") >= 2 })
		b := w.node(2, queues, change)
		elapse(time.Second)

		a.stall.begin(false)
		w.failRefreshes(1)
		w.waitFor(ttl+2*time.Second, "taken", holds(1)(b))
		w.waitFor(time.Minute, "the window", func() bool { return b.k("orders") == 1 })

		sends := func() int {
			return w.requests("put") + w.requests("multipart_part") + w.requests("multipart_complete")
		}
		before := sends()

		a.stall.end()
		close(hold)
		elapse(ttl)
		w.broker.kv.Script(nil)
		w.waitFor(ttl, "noticed", hasState(a, "orders", "fenced", "held"))

		if n := sends() - before; n != 0 {
			t.Errorf("%d requests after the lease's TTL", n)
		}
		if n := w.s3.OpenUploads(); n != 0 {
			t.Errorf("%d uploads are left open", n)
		}
		w.stopAndAudit(queues, a, b)
	})
}

// failRefreshes makes the lease refreshes of a node fail. Otherwise, when the paused node
// continues, a refresh could detect the lost lease before the code under test does.
func (w *fixture) failRefreshes(node int) {
	name := fmt.Sprintf("node-%d@h", node)
	w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
		if op := ops[0]; op.Kind == sinkapi.OpPut && !op.Required && strings.HasSuffix(op.Key, ":lease") &&
			strings.Contains(string(op.Value), name) {
			return committest.NotLeader
		}
		return committest.None
	})
}

// Nodes whose first KV batches fail still end up with equal shares of the queues.
func TestFirstBatchesFail(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(6)
		for _, q := range queues {
			w.broker.push(q, "p", 1)
		}
		bad := time.Now().Add(400 * time.Millisecond)
		w.broker.kv.Script(func([]sinkapi.Op) committest.Fault {
			if time.Now().Before(bad) {
				return committest.NotLeader
			}
			return committest.None
		})
		a, b, c := w.node(1, queues, nil), w.node(2, queues, nil), w.node(3, queues, nil)
		w.waitFor(5*time.Second, "two each", holds(2, 2, 2)(a, b, c))
		w.stopAndAudit(queues, a, b, c)
	})
}

// Nodes are killed, stopped, paused and restarted at random while records are pushed. No record is
// lost or duplicated, and no key has two contents.
func TestClusterSurvivesRandomFaults(t *testing.T) {
	rounds.Slow(t)
	for seed := range uint64(rounds.Of(4, 1)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				r := rand.New(rand.NewPCG(seed, 7))
				queues := names(4)
				quiet := w.pushPeriodically(queues)
				procs := make([]*process, 3)

				for range 60 {
					elapse(time.Duration(r.IntN(4000)) * time.Millisecond)
					w.injectFault(r, procs, queues)
				}

				quiet()
				for i, l := range procs {
					if l == nil {
						procs[i] = w.node(i+1, queues, nil)
					}
				}
				w.stopAndAudit(queues, procs...)
			})
		})
	}
}

func (w *fixture) injectFault(r *rand.Rand, procs []*process, queues []string) {
	i := r.IntN(len(procs))
	l := procs[i]
	if l == nil {
		procs[i] = w.node(i+1, queues, func(c *config.Sink) { c.MaxWindow = 3 * time.Second })
		return
	}

	switch r.IntN(4) {
	case 0:
		l.killAndWait()
		procs[i] = nil
	case 1:
		l.stop()
		procs[i] = nil
	default:
		l.stall.begin(r.IntN(2) == 0)
		elapse(time.Duration(r.IntN(int(2 * ttl))))
		l.stall.end()
	}
}
