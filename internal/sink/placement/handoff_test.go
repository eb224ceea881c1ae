package placement_test

import (
	"testing"
	"time"

	"queen/internal/testutil/rounds"
)

// TestHandoffsBackOffIfNoNodeAccepts has a live node that never takes a queue, as if it lacked the
// encryption key or were far behind. The other nodes take back each queue that this node ignores,
// and wait longer before the next offer. The test allows 8 claims per hour, and an average of 0.05
// queues without an owner.
func TestHandoffsBackOffIfNoNodeAccepts(t *testing.T) {
	rounds.Slow(t)
	for _, names := range [][]string{{"a", "b", "c"}, {"a", "b"}}[:rounds.Of(2, 1)] {
		w := newTestCluster(t, 30*time.Second, 6)
		for i, name := range names {
			m := w.start(name, []float64{0.7, 0.2, 0.4}[i])
			if name == "b" {
				for _, q := range w.names {
					m.planner.Drop(q)
				}
			}
		}
		w.run(20 * time.Minute)

		before, free, samples := w.moves(), 0, 0
		hours := rounds.Of(3, 1)
		for range hours * 3600 * 2 {
			w.run(500 * time.Millisecond)
			for _, q := range w.names {
				samples++
				if w.kv.Get("s3:s:"+q+":lease").Version == 0 {
					free++
				}
			}
		}

		moves, mean := w.moves()-before, 6*float64(free)/float64(samples)
		t.Logf("nodes %v: %s; %d hours, %d claims; on average %.3f queues had no owner",
			names, w.assignment(), hours, moves, mean)
		if moves > 8*hours || mean > 0.05 {
			t.Errorf("nodes %v: %d claims in %d hours, want at most 8 per hour; "+
				"on average %.3f queues had no owner, want at most 0.05", names, moves, hours, mean)
		}
	}
}
