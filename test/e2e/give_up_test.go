package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// This test follows "Rebuild a node from its raft log" in docs/reference/operations.md.
func TestOperatorRebuildsANode(t *testing.T) {
	t.Parallel()
	c := harness.StartCluster(t, harness.Env{}.With("QUEEN_SCRUB_INTERVAL_SECONDS", "3"))
	ids := []string{"first-order", "second-order", "third-order"}
	pushIDs(t, c.Nodes[1], ids...)
	for _, b := range c.Nodes {
		waitForIDs(t, b, ids...)
	}
	for _, b := range c.Nodes { // otherwise a node could repair its file from one that is not damaged yet
		b.Signal(syscall.SIGSTOP)
	}
	for _, b := range c.Nodes {
		b.DamagePayload(t, "second-order")
	}
	for _, b := range c.Nodes {
		b.Signal(syscall.SIGCONT)
	}
	expectCommand(t, c.Nodes[1], 1, "status", "node 1 still has the records in its raft log")

	c.Stop(1)
	removeDataDir(t, filepath.Join(c.Dir(1), "state"))
	c.Launch(1).WaitHealthy(t)
	for _, id := range []int{2, 3} {
		harness.Eventually(t, time.Minute, func() (bool, string) {
			return c.Nodes[id].Count("damaged file repaired") > 0, fmt.Sprintf("node %d has not repaired its file", id)
		})
	}
	pushIDs(t, c.Nodes[2], "fourth-order")
	for _, b := range c.Nodes {
		waitForIDs(t, b, append(ids, "fourth-order")...)
	}
}

// This test follows "Records that no node can read" in docs/reference/operations.md. It waits two
// minutes for late requests.
func TestOperatorGivesUpRecordsThatNoNodeCanRead(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	lake := g.Lake("lake")
	env := harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_LEASE_TTL_MS", "3000")
	b := harness.StartBroker(t, t.TempDir(), env)

	push := func(names ...string) {
		t.Helper()
		for _, name := range names {
			if err := b.Push(harness.Item{Queue: "orders", Partition: "p", Payload: `"order-` + name + `"`}); err != nil {
				t.Fatal(err)
			}
		}
	}

	push("a", "b")
	waitForCounts(t, lake, "orders", 2, 0)
	expectCommand(t, b, 0, "queue give-up orders", "no record to give up")

	push("c", "d", "e", "f")
	for _, name := range []string{"b", "d", "f"} { // the lake already has b
		b.DamagePayload(t, "order-"+name)
	}
	harness.Eventually(t, time.Minute, func() (bool, string) {
		status, err := b.QueueStatus("orders")
		return status.LastError != nil, fmt.Sprintf("the sink is not stuck: %+v, %v", status, err)
	})

	expectCommand(t, b, 1, "status", "their only good copy is in a node's raft log")
	expectCommand(t, b, 1, "queue give-up orders --yes", "nothing was given up", "rebuild that node", "--force")
	expectCommand(t, b, 64, "queue give-up orders --force", "PARTITION", "add --yes to give up 3 records")
	expectCommand(t, b, 0, "queue give-up orders --force --dry-run", "would give up 3 records")
	expectCommand(t, b, 0, "queue give-up orders --force --yes", "gave up 3 records")
	expectCommand(t, b, 1, "status", `Records missing from sink "default": 2`)

	for _, want := range []string{"order-a", "order-c", "order-e"} {
		var popped struct{ Messages []struct{ Data string } }
		out := requestOK(t, b, "GET", "/api/v1/pop/queue/orders?batch=10&autoAck=true", "")
		if json.Unmarshal([]byte(out), &popped) != nil || len(popped.Messages) != 1 || popped.Messages[0].Data != want {
			t.Fatalf("popped %s, want %s", out, want)
		}
	}
	expectCommand(t, b, 0, "tail orders --from start", "order-a", "order-e")

	b.WaitWindows(t, "orders", 2, 4*time.Minute)
	waitForCounts(t, lake, "orders", 4, 2)
	expectCommand(t, b, 0, "lake verify "+lake, "ok")

	_, status := harness.RunCommand(t, "status", "--broker", b.URL)
	expectCommand(t, b, 0, regexp.MustCompile("sink acknowledge [^`]+").FindString(status))
	expectCommand(t, b, 0, "status", "1 warning", "has missed messages")

	b.Kill()
	b = harness.StartBroker(t, b.Dir, env)
	push("g")
	waitForCounts(t, lake, "orders", 5, 2)
	expectCommand(t, b, 0, "lake verify "+lake, "ok")

	backup := filepath.Join(t.TempDir(), "backup")
	expectCommand(t, b, 0, "backup "+backup)
	if code, out := harness.RunCommand(t, "restore", backup, "--dir", t.TempDir()); code != 0 {
		t.Errorf("restore: exit code %d: %s", code, out)
	}
}
