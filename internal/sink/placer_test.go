package sink

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/sinkapi"
)

// If a node cannot write its presence entry, it retries after 1 s. The wait then doubles, up to a
// third of the TTL. Meanwhile the node uses the last list of nodes that it has read.
func TestHeartbeatBacksOff(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(4)
		for _, q := range queues {
			w.broker.push(q, "p", 1)
		}

		long := func(c *config.Sink) { c.LeaseTTL = 30 * time.Second }
		a := w.node(1, queues, long)
		b := w.node(2, queues, long)
		w.waitFor(time.Minute, "all", func() bool { return held(a)+held(b) == 4 })
		w.waitFor(time.Minute, "two nodes", func() bool { return placementOf(a).Nodes == 2 })

		var beats []time.Time
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if strings.HasSuffix(ops[0].Key, ":node=node-1%40h") {
				beats = append(beats, time.Now())
				return committest.NotLeader
			}
			return committest.None
		})

		fewest := 2
		// Check often: the next poll of the local KV state would soon hide a wrong count.
		for start := time.Now(); time.Since(start) < 70*time.Second; elapse(50 * time.Millisecond) {
			fewest = min(fewest, placementOf(a).Nodes)
		}

		var waits []string
		for i := range beats[1:] {
			waits = append(waits, fmt.Sprint(beats[i+1].Sub(beats[i])))
		}
		if got := strings.Join(waits, " "); !strings.HasPrefix(got, "1s 2s 4s 8s 10s 10s") {
			t.Errorf("waits %s", got)
		}
		if fewest != 2 {
			t.Errorf("%d nodes, 2 were read last", fewest)
		}

		w.broker.kv.Script(nil)
		w.stopAndAudit(queues, a, b)
	})
}

// Each node watches the other nodes' sink leases in its own copy of the KV store. It reads nothing
// through the raft log.
func TestWatchingReadsNoLog(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(4)
		quiet := w.pushPeriodically(queues)
		a, b := w.node(1, queues, nil), w.node(2, queues, nil)
		w.waitFor(5*time.Second, "two each", holds(2, 2)(a, b))
		elapse(time.Second)
		reads := 0
		w.broker.kv.Trace(func(line string) { reads += strings.Count(line, "kv get") })
		w.checkStable(3*ttl, a, b)
		w.broker.kv.Trace(nil)
		if reads != 0 {
			t.Errorf("%d reads by two nodes in three times to live", reads)
		}
		quiet()
		w.stopAndAudit(queues, a, b)
	})
}

// An idle node writes only its sink leases and its presence entry. With 300 queues, that takes
// three KV batches every 10 s: two for the leases (a batch holds 256), and one for the presence
// entry.
func TestIdleNodeOnlyRefreshesLeasesAndPresence(t *testing.T) {
	rounds.Slow(t)
	withFixture(t, func(w *fixture) {
		queues := names(300)
		for _, q := range queues {
			w.broker.push(q, "p", 1)
		}
		a := w.start(func(c *config.Sink) { c.Queues = queues })
		w.waitFor(time.Minute, "all", holds(300)(a))
		elapse(time.Minute)

		kinds := map[string]int{}
		w.broker.kv.Trace(func(line string) {
			kinds[strings.Fields(line)[1]+" "+strings.SplitN(strings.Fields(line)[2], "=", 2)[0]]++
		})
		elapse(100 * time.Second)
		if got := fmt.Sprint(kinds); got != "map[put lease:20 put node:10]" {
			t.Errorf("batches in 100 s: %s", got)
		}

		w.broker.kv.Trace(nil)
		a.stop()
	})
}

// The load of a process counts the queues of all its running sinks.
func TestLoadOfAProcess(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 1)
		w.broker.push("other", "p", 1)
		w.shared = NewShared(SharedOptions{Memory: 64 << 20, Threads: 1})
		l, other := w.start(nil), w.start(func(c *config.Sink) {
			c.Name, c.Queues, c.Prefix = "second", []string{"other"}, "second"
		})
		w.waitFor(5*time.Second, "both", func() bool { return held(l) == 1 && held(other) == 1 })
		w.waitFor(time.Minute, "counted", func() bool { return w.shared.load.Load() == 2 })
		other.stop()
		if n := w.shared.load.Load(); n != 1 {
			t.Errorf("%d after one sink has ended", n)
		}
		l.stop()
	})
}

// A sink that stops keeps its presence entry until it has finished and released its queues. The
// presence entry is the last entry that the sink deletes.
func TestPresenceGoesLast(t *testing.T) {
	withFixture(t, func(w *fixture) {
		hold := make(chan struct{})
		w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: hold})
		w.broker.push("orders", "p", 5)
		l := w.node(1, []string{"orders"}, nil)
		w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))

		var deletes []string
		w.broker.kv.Trace(func(line string) {
			if f := strings.Fields(line); f[1] == "delete" {
				deletes = append(deletes, f[2])
			}
		})

		go func() {
			elapse(2 * ttl) // longer than the entry lives without a heartbeat
			if entry := w.broker.kv.Get("s3:default:node=node-1%40h"); entry.Version == 0 {
				t.Error("no presence entry while the sink drains")
			}
			close(hold)
		}()

		l.stop()
		if got := strings.Join(deletes, " "); got != "lease node=node-1%40h" {
			t.Errorf("deleted: %s", got)
		}
		w.checkExactlyOnce("orders")
	})
}

// A queue that is being handed off when the sink stops is drained like any other queue.
func TestShutdownDuringHandoffDrainsQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		queues := names(2)
		hold := make(chan struct{})
		for _, q := range queues {
			w.broker.push(q, "p", 3)
		}
		w.s3.Script(fakes3.Rule{Op: "put", Key: "queen/tenant=*/queue=q1/*/*/*", Times: 1, Hold: hold})

		a := w.node(1, queues, nil)
		w.waitFor(time.Minute, "the upload", hasState(a, "q1", "upload"))
		w.waitFor(time.Minute, "the other's window", hasState(a, "q2", "filling"))

		for range 20 {
			w.broker.push("q2", "p", 3) // q2 now has more data, so q1 is handed off
		}
		b := w.node(2, queues, nil)
		w.waitFor(ttl+2*time.Second, "giving back", func() bool { return placementOf(a).GivingBack == "q1" })

		go func() {
			elapse(time.Second)
			close(hold)
		}()
		a.stop()
		if st := a.queue("q1"); st.State != "drained" || a.k("q1") != 1 {
			t.Errorf("status %+v", st)
		}

		w.waitFor(2*time.Second, "both", holds(2)(b))
		w.stopAndAudit(queues, b)
	})
}

// unreadable is a local KV state that cannot be read. It counts the attempts to read it.
type unreadable struct {
	sinkstate.LocalKV
	asked atomic.Int64
}

func (u *unreadable) Prefix(context.Context, string) ([]sinkstate.LiveEntry, error) {
	u.asked.Add(1)
	return nil, errors.New("the state cannot be read")
}

// If a node cannot read its local KV state, all its polls stay overdue. It must still retry at its
// usual pace, and not a thousand times a second.
func TestFailedPollKeepsItsInterval(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.push("orders", "p", 1)
		l, blind := &process{w: w}, &unreadable{}
		o := w.options(l, settings(w.s3.Endpoint()))
		o.Applied = blind
		s, err := New(o)
		if err != nil {
			t.Fatal(err)
		}

		ended := make(chan error, 1)
		go func() { ended <- s.Run(w.t.Context()) }()
		elapse(10 * time.Second)
		if n := blind.asked.Load(); n < 10 || n > 50 {
			t.Errorf("it polled %d times in 10 s", n)
		}

		if err := s.Drain(w.t.Context()); err != nil || <-ended != nil {
			t.Error(err)
		}
	})
}
