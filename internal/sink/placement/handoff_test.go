package placement_test

import (
	"testing"
	"time"

	"queen/internal/testutil/rounds"
)

// TestHandoffsBackOffIfNoNodeAccepts checks a live node that never takes a queue, because it lacks
// the encryption key or is far behind. The others offer it queues less and less often and take them
// back, so few queues move and hardly any lacks an owner.
func TestHandoffsBackOffIfNoNodeAccepts(t *testing.T) {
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
		t.Logf("%v: %s; in %d hours %d claims, %.3f of 6 queues free", names, w.assignment(), hours, moves, mean)
		if moves > 8*hours || mean > 0.05 {
			t.Errorf("%v: %d claims in %d hours, %.3f of 6 queues free", names, moves, hours, mean)
		}
	}
}
