package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/test/harness"
)

// oldRevision is a git commit from before Queen had cluster versions.
const oldRevision = "5cb5f37"

// oldBinary returns the program that QUEEN_TEST_OLD_BINARY names, or else builds oldRevision.
func oldBinary(t *testing.T) string {
	t.Helper()
	if path := os.Getenv("QUEEN_TEST_OLD_BINARY"); path != "" {
		return path
	}
	return buildRevision(t, oldRevision)
}

// buildRevision builds the program as it was at an earlier commit.
func buildRevision(t *testing.T, revision string) string {
	t.Helper()
	dir := t.TempDir()
	archive := filepath.Join(dir, "source.tar")
	if out, err := exec.Command("git", "-C", "../..", "archive", "-o", archive, revision).
		CombinedOutput(); err != nil {
		t.Skipf("needs commit %s: %v: %s", revision, err, out)
	}
	build := exec.Command("sh", "-c", "tar xf source.tar && go build -buildvcs=false -o queen ./cmd/queen")
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v: %s", revision, err, out)
	}
	return filepath.Join(dir, "queen")
}

func waitForClusterVersion(t *testing.T, b *harness.Broker, version int) {
	t.Helper()
	harness.Eventually(t, 30*time.Second, func() (bool, string) {
		_, out, err := b.Do("GET", "/health", nil)
		return strings.Contains(string(out), fmt.Sprintf(`"clusterVersion":%d,`, version)), fmt.Sprint(string(out), err)
	})
}

// The cluster version is not raised while any member runs the old build. Once the version is
// raised, the old build cannot join the cluster again.
func TestUpgradeFromOldBuild(t *testing.T) {
	old := oldBinary(t)
	c := harness.NewCluster(t, harness.Env{"QUEEN_RAFT_CLUSTER_VERSION_MS": "100"})
	launchOld := func(id int, pairs ...string) *harness.Broker {
		c.Nodes[id] = harness.LaunchBroker(t, c.Dir(id), c.Env(id).With(pairs...), "sh", "-c", `exec "$0"`, old)
		return c.Nodes[id]
	}
	waitForLine := func(id int, text string) {
		t.Helper()
		if _, err := c.Nodes[id].WaitLine(text, 30*time.Second); err != nil {
			t.Fatal(err)
		}
	}

	// A node with the new build follows a leader with the old build.
	launchOld(2)
	launchOld(3).WaitHealthy(t)
	c.Launch(1).WaitHealthy(t)
	pushIDs(t, c.Nodes[1], "a")
	waitForClusterVersion(t, c.Nodes[1], 1)
	c.Stop(2)
	c.Launch(2).WaitHealthy(t)

	// Node 1 goes back to the old build, and follows a leader with the new build.
	c.Stop(1)
	c.Stop(3)
	c.Launch(3).WaitHealthy(t)
	launchOld(1).WaitHealthy(t)
	waitForLine(1, "a stream of kind 11") // the leader has asked for the next version
	pushIDs(t, c.Nodes[1], "b")
	waitForIDs(t, c.Nodes[2], "a", "b")
	waitForClusterVersion(t, c.Nodes[2], 1)
	if status, out, _ := c.Nodes[2].Do("GET", "/api/v1/pop/queue/orders", nil); status != 503 {
		t.Errorf("a pop before all nodes are upgraded: %d %s", status, out)
	}

	c.Stop(1)
	c.Launch(1)
	for _, b := range c.Nodes {
		waitForClusterVersion(t, b, 8)
	}

	launchOld(4, "QUEEN_RAFT_JOIN", "true").Membership(t)
	if status, out := c.AddLearner(1, 4); status != 409 || !strings.Contains(out, "version_too_old") {
		t.Errorf("add an old node: %d %s", status, out)
	}
	c.Stop(1)
	requireRefusal(t, launchOld(1), "version")
	removeDataDir(t, c.Dir(1))
	launchOld(1)
	// The kinds 57 to 59 require version 8. The old build logs only the stream that arrives first.
	waitForLine(1, "a stream of kind 5")
	pushIDs(t, c.Nodes[2], "c")
	if m := c.Nodes[1].Membership(t); m.Leader != 0 || len(m.Voters) > 0 {
		t.Errorf("an old node has taken the place of a member: %+v", m)
	}
	c.Stop(1)
	c.Launch(1).WaitHealthy(t)
	pushIDs(t, c.Nodes[1], "d")
	waitForIDs(t, c.Nodes[1], "a", "b", "c", "d")
}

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
