package placement_test

import (
	"fmt"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
)

// startThree starts nodes a, b and c, with the given time between them.
func (w *testCluster) startThree(between time.Duration) {
	for i, name := range []string{"a", "b", "c"} {
		w.start(name, []float64{0.7, 0.2, 0.4}[i])
		w.run(between)
	}
}

// checkStable runs the nodes for a while, and fails the test if any queue moves meanwhile.
func (w *testCluster) checkStable(d time.Duration) {
	w.t.Helper()
	before, spread := w.moves(), w.assignment()
	w.run(d)
	if n := w.moves() - before; n != 0 || w.assignment() != spread {
		w.t.Errorf("%d claims in %v of nothing new, from %s to %s\n%s", n, d, spread, w.assignment(), w.out.String())
	}
}

func (w *testCluster) hasAssignment(spread string) func() bool {
	return func() bool { return w.assignment() == spread }
}

// When three nodes start one after another, the first node claims all six queues. It hands off four
// queues, one at a time, and the other nodes hand off none.
func TestStaggeredStartRebalancesOneQueueAtATime(t *testing.T) {
	rounds.Slow(t)
	w := newTestCluster(t, 30*time.Second, 6)
	w.startThree(2 * time.Second)
	if w.assignment() != "a=6 b=0 c=0" {
		t.Fatalf("after the start: %s", w.assignment())
	}

	peak := 0
	w.until(3*time.Minute, "two each", func() bool {
		free := 0
		for _, q := range w.names {
			if w.kv.Get("s3:s:"+q+":lease").Version == 0 {
				free++
			}
		}
		peak = max(peak, free)
		return w.assignment() == "a=2 b=2 c=2"
	})
	if peak > 1 {
		t.Errorf("%d queues without an owner at once", peak)
	}

	w.checkStable(20 * 30 * time.Second)
	for name, want := range map[string]int{"a": 4, "b": 0, "c": 0} {
		if n := w.nodes[name].handoffs; n != want {
			t.Errorf("%s gave back %d queues, want %d", name, n, want)
		}
	}
}

// Nodes that start together share the queues from the beginning.
func TestNodesStartedTogetherShareQueues(t *testing.T) {
	for queues, want := range map[int]string{6: "a=2 b=2 c=2", 7: "a=2 b=3 c=2", 2: "a=1 b=1 c=0"} {
		w := newTestCluster(t, 30*time.Second, queues)
		w.startThree(0)
		w.run(10 * time.Second)
		if w.assignment() != want {
			t.Errorf("%d queues: %s, want %s\n%s", queues, w.assignment(), want, w.out.String())
		}
		w.checkStable(3 * 30 * time.Second)
	}
}

// Nodes whose first heartbeats fail also share the queues from the beginning, because no node
// claims a queue before it has counted the other nodes.
func TestStartIntoAFailingStore(t *testing.T) {
	w := newTestCluster(t, 30*time.Second, 6)
	for i, name := range []string{"a", "b", "c"} {
		w.start(name, []float64{0.7, 0.2, 0.4}[i]).nextHeartbeat = time.Second
	}
	w.run(10 * time.Second)
	if w.assignment() != "a=2 b=2 c=2" {
		t.Errorf("%s\n%s", w.assignment(), w.out.String())
	}
}

// A node that joins late gets its share of the queues within 15 s, at a TTL of 3 s. After that, no
// queue moves.
func TestLateNodeGetsItsShare(t *testing.T) {
	w := newTestCluster(t, 3*time.Second, 6)
	w.start("a", 0.7)
	w.start("b", 0.2)
	w.until(5*time.Second, "three each", w.hasAssignment("a=3 b=3"))
	w.checkStable(9 * time.Second)
	w.start("c", 0.4)
	took := w.until(15*time.Second, "two each", w.hasAssignment("a=2 b=2 c=2"))
	if took < 3*time.Second {
		t.Errorf("moved after %v: nothing may within a time to live", took)
	}
	if a, b := w.nodes["a"].handoffs, w.nodes["b"].handoffs; a != 1 || b != 1 {
		t.Errorf("a gave back %d, b %d: want one each", a, b)
	}
	w.checkStable(9 * time.Second)
}

// The queues of a killed node are claimed within 2 s after their leases expire. That holds whenever
// the node died, and even if the other nodes already have their share. When the node returns, it
// gets its share back within two TTLs.
func TestQueuesOfKilledNodeAreClaimedAfterExpiry(t *testing.T) {
	rounds.Slow(t)
	for died := range 8 {
		w := newTestCluster(t, 30*time.Second, 6)
		w.startThree(0)
		w.until(5*time.Second, "two each", w.hasAssignment("a=2 b=2 c=2"))

		w.run(time.Duration(died) * 1300 * time.Millisecond)
		if died%2 == 1 { // make the node's presence entry outlive its leases
			w.nodes["c"].heartbeat()
		}
		w.nodes["c"].kill()
		entries, err := w.kv.Entries(t.Context(), []string{"s3:s:" + w.nodes["c"].holds()[0] + ":lease"})
		if err != nil || len(entries) != 1 {
			t.Fatal(entries, err)
		}

		ends := entries[0].TTL // the time until the leases expire; they were refreshed at most 10 s ago
		took := w.until(ends+2*time.Second, "three each", w.hasAssignment("a=3 b=3"))
		if took < ends {
			t.Errorf("claimed after %v, the lease had %v to live", took, ends)
		}
		w.checkStable(90 * time.Second)

		w.start("c", 0.4)
		w.until(60*time.Second, "its share", w.hasAssignment("a=2 b=2 c=2"))
		if a, b := w.nodes["a"].handoffs, w.nodes["b"].handoffs; a != 1 || b != 1 {
			t.Errorf("a gave back %d, b %d: want one each", a, b)
		}
		w.checkStable(90 * time.Second)
	}
}

// A node cannot refresh its leases for longer than the TTL, so the other nodes treat it as dead. It
// counts as live again when it next writes its presence entry.
func TestSuspectNodeCountsAfterHeartbeat(t *testing.T) {
	w := newTestCluster(t, 30*time.Second, 6)
	w.startThree(0)
	w.until(5*time.Second, "two each", w.hasAssignment("a=2 b=2 c=2"))
	c := w.nodes["c"]
	c.nextHeartbeat = w.now + 32*time.Second // pause c's heartbeats and refreshes for more than a TTL
	w.run(12 * time.Second)
	c.heartbeat()
	w.until(25*time.Second, "three each", func() bool {
		return len(w.nodes["a"].holds()) == 3 && len(w.nodes["b"].holds()) == 3
	})
	w.until(75*time.Second, "its share", w.hasAssignment("a=2 b=2 c=2"))
}

// However many queues a node has, a claim waits at most 1.5 s.
func TestClaimDelayIsBounded(t *testing.T) {
	w := newTestCluster(t, 30*time.Second, 200)
	w.start("a", 0.7)
	w.start("b", 0.2)
	w.until(5*time.Second, "all", w.hasAssignment("a=100 b=100"))
	w.nodes["b"].kill()
	w.until(32*time.Second, "those of the dead one", w.hasAssignment("a=200"))
}

// When a node stops, the other nodes poll its leases at once and take over its queues. They do not
// wait for the regular poll, whose interval is long with many queues.
func TestQueuesOfStoppedNodeAreClaimedAtOnce(t *testing.T) {
	for _, queues := range []int{6, 900} {
		w := newTestCluster(t, 30*time.Second, queues)
		w.startThree(0)
		w.until(8*time.Second, "a third each", w.hasAssignment(fmt.Sprintf("a=%[1]d b=%[1]d c=%[1]d", queues/3)))
		w.run(time.Second)
		w.stop("c")
		w.until(2*time.Second, "half each", w.hasAssignment(fmt.Sprintf("a=%[1]d b=%[1]d", queues/2)))
		if queues < 100 {
			w.checkStable(90 * time.Second)
		}
	}
}

// A node that restarts under its name gets its queues back at once, and no other queue moves.
func TestRestartedNodeKeepsItsQueues(t *testing.T) {
	w := newTestCluster(t, 30*time.Second, 6)
	w.startThree(0)
	w.until(5*time.Second, "two each", w.hasAssignment("a=2 b=2 c=2"))
	w.nodes["c"].kill()
	w.run(9 * time.Second)
	w.start("c", 0.4)
	w.until(100*time.Millisecond, "its own", w.hasAssignment("a=2 b=2 c=2"))
	w.checkStable(90 * time.Second)
}

// A node that exists for only 12 s causes no queue to move, whether it stops or dies.
func TestShortLivedNodeMovesNoQueue(t *testing.T) {
	for _, stops := range []bool{true, false} {
		w := newTestCluster(t, 30*time.Second, 6)
		w.start("a", 0.7)
		w.start("b", 0.2)
		w.until(5*time.Second, "three each", w.hasAssignment("a=3 b=3"))

		w.start("c", 0.4)
		before := w.moves()
		w.run(12 * time.Second)
		if stops {
			w.stop("c")
		} else {
			w.nodes["c"].kill()
		}

		w.run(3 * time.Minute)
		if w.moves() != before || w.nodes["a"].handoffs+w.nodes["b"].handoffs != 0 {
			t.Errorf("stops=%v: %d claims, %s\n%s", stops, w.moves()-before, w.assignment(), w.out.String())
		}
	}
}

// After a handoff, a node does not claim the same queue for two TTLs. The exception is a queue
// whose new owner has died.
func TestReleasedQueueIsNotReclaimedDuringCoolDown(t *testing.T) {
	w := newTestCluster(t, 30*time.Second, 2)
	a := w.start("a", 0.7)
	w.until(5*time.Second, "both", w.hasAssignment("a=2"))
	b := w.start("b", 0.2)
	w.until(time.Minute, "given back", func() bool { return a.handoffs == 1 })
	b.kill()
	b.release(b.holds()...)
	at := w.now
	w.until(65*time.Second, "back", w.hasAssignment("a=2"))
	if took := w.now - at; took < 59*time.Second {
		t.Errorf("claimed again after %v", took)
	}

	w = newTestCluster(t, 30*time.Second, 2)
	w.start("a", 0.7)
	w.until(5*time.Second, "both", w.hasAssignment("a=2"))
	b = w.start("b", 0.2)
	w.until(time.Minute, "one each", w.hasAssignment("a=1 b=1"))
	b.kill()
	w.until(32*time.Second, "the dead one's", w.hasAssignment("a=2"))
}

// A node hands off the queues with the least buffered data.
func TestLeastBufferedQueueIsHandedOff(t *testing.T) {
	w := newTestCluster(t, 30*time.Second, 4)
	a := w.start("a", 0.7)
	w.until(5*time.Second, "all", w.hasAssignment("a=4"))
	a.buffered = map[string]int64{"q1": 500, "q2": 90, "q3": 90, "q4": 70}
	w.start("b", 0.2)
	w.until(time.Minute, "two each", w.hasAssignment("a=2 b=2"))
	if got := fmt.Sprint(a.holds()); got != "[q1 q3]" {
		t.Errorf("a kept %s", got)
	}
}
