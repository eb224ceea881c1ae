package e2e

import (
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/test/harness"
)

// Three nodes with sinks are restarted one after the other, ten times over. Clients of the two
// nodes that stay up see no error, although they never retry, and each push is stored once.
func TestRollingRestartsCauseNoErrors(t *testing.T) {
	g := harness.StartGateway(t, filepath.Join(t.TempDir(), "s3"), "lake")
	c := harness.StartCluster(t, harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_MAX_WINDOW_MS", "1000",
		"QUEEN_S3_SAFE_GUARD_MS", "100", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "100"))

	var pushes atomic.Int64
	leaders := 0
	for i := range 10 * 3 {
		id := i%3 + 1
		if c.Nodes[id].Membership(t).Leader == id {
			leaders++
		}
		restartUnderLoad(t, c, id, &pushes)
	}
	t.Logf("%d pushes; %d of the restarted nodes were the leader", pushes.Load(), leaders)

	for id, b := range c.Nodes {
		pushIDs(t, b, "last") // the node has now applied all earlier pushes
		if got := len(fetchAll(t, b, "orders", "load")); got != int(pushes.Load()) {
			t.Errorf("node %d has %d records of %d pushes", id, got, pushes.Load())
		}
	}
}

// restartUnderLoad restarts one node while clients push to the others, and counts their pushes.
func restartUnderLoad(t *testing.T, c *harness.Cluster, id int, pushes *atomic.Int64) {
	t.Helper()
	var done atomic.Bool
	var clients sync.WaitGroup
	defer clients.Wait()
	defer done.Store(true)

	enough := pushes.Load() + 50
	for i := range 8 {
		b := c.Nodes[(id+i%2)%3+1]
		clients.Go(func() {
			for !done.Load() {
				if err := b.Push(harness.Item{Queue: "orders", Partition: "load", Payload: "1"}); err != nil {
					t.Errorf("while node %d restarts: %v", id, err)
					return
				}
				pushes.Add(1)
			}
		})
	}

	harness.Eventually(t, 30*time.Second, func() (bool, string) { return pushes.Load() >= enough, "no load" })
	c.Stop(id)
	c.Launch(id).WaitHealthy(t)
}
