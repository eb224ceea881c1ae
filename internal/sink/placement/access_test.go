package placement_test

import (
	"testing"
	"time"

	"queen/internal/sink/placement"
)

// A node that has not probed the bucket may be failing too, and so gets no queues.
func TestFailingNodeKeepsQueuesUntilAnotherNodeWorks(t *testing.T) {
	w := newTestCluster(t, 6*time.Second, 4)
	a, b := w.start("a", 0.1), w.start("b", 0.5)
	w.run(w.ttl)
	a.access = placement.AccessFailing
	w.run(10 * w.ttl)
	if got := w.assignment(); got != "a=2 b=2" || !b.planner.ShouldProbe() {
		t.Fatalf("%s, b probes: %v", got, b.planner.ShouldProbe())
	}
	b.access = placement.AccessWorking
	w.until(2*w.ttl, "b has all queues", func() bool { return w.assignment() == "a=0 b=4" })
	b.access = placement.AccessUnknown
	moves := w.moves()
	w.run(10 * w.ttl)
	if w.moves() != moves || b.planner.ShouldProbe() {
		t.Errorf("%s, b probes: %v", w.assignment(), b.planner.ShouldProbe())
	}
}

// The working node takes no queue, as if it lacked the encryption key.
func TestFailingNodeBacksOffIfNoNodeTakesItsQueues(t *testing.T) {
	w := newTestCluster(t, 6*time.Second, 1)
	a, b := w.start("a", 0.1), w.start("b", 0.5)
	b.planner.Drop("q1")
	a.access = placement.AccessFailing
	b.access = placement.AccessWorking
	w.run(100 * w.ttl)
	if got := w.assignment(); got != "a=1 b=0" || w.moves() > 7 {
		t.Errorf("%s after %d claims, want a=1 after at most 7", got, w.moves())
	}
}
