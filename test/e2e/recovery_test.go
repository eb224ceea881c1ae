package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// The tests in this file follow the runbooks of docs/recovery.md.

// pushIDs pushes one record for each transaction ID to partition "p" of the queue "orders". It
// retries during an election.
func pushIDs(t *testing.T, b *harness.Broker, ids ...string) {
	t.Helper()
	for _, id := range ids {
		harness.Eventually(t, 30*time.Second, func() (bool, string) {
			err := b.Push(harness.Item{Queue: "orders", Partition: "p", TxID: id, Payload: fmt.Sprintf("%q", id)})
			return err == nil, fmt.Sprint(err)
		})
	}
}

// waitForIDs waits until the partition that pushIDs writes to has exactly the transaction IDs in
// want.
func waitForIDs(t *testing.T, b *harness.Broker, want ...string) {
	t.Helper()
	harness.Eventually(t, 30*time.Second, func() (bool, string) {
		var got []string
		for _, r := range fetchAll(t, b, "orders", "p") {
			got = append(got, r.TransactionID)
		}
		return slices.Equal(got, want), fmt.Sprintf("got records %q, want %q", got, want)
	})
}

func mustRunCommand(t *testing.T, args ...string) {
	t.Helper()
	if code, out := harness.RunCommand(t, args...); code != 0 {
		t.Fatalf("queen %s: exit code %d: %s", strings.Join(args, " "), code, out)
	}
}

// requireRefusal checks that a node logs the text and exits with code 1.
func requireRefusal(t *testing.T, b *harness.Broker, text string) {
	t.Helper()
	if code, err := b.Wait(30 * time.Second); code != 1 || b.Count(text) == 0 {
		t.Fatalf("exit code %d (%v), want 1 and %q", code, err, text)
	}
}

func requireVoters(t *testing.T, b *harness.Broker, want ...int) {
	t.Helper()
	if got := b.Membership(t).Voters; !slices.Equal(got, want) {
		t.Fatalf("voters are %v, want %v", got, want)
	}
}

func removeDataDir(t *testing.T, dir string) {
	t.Helper()
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
}

// growToThree follows the runbook "Grow to three nodes", starting from node 1. pairs has extra
// settings for the new nodes, as names and values.
func growToThree(t *testing.T, c *harness.Cluster, pairs ...string) {
	t.Helper()
	for _, id := range []int{2, 3} {
		removeDataDir(t, c.Dir(id))
		b := c.Launch(id, append([]string{"QUEEN_RAFT_JOIN", "true"}, pairs...)...)
		if status, out := c.AddLearner(1, id); status != 200 {
			t.Fatalf("add node %d: %d %s", id, status, out)
		}
		b.WaitHealthy(t)
		harness.Eventually(t, 30*time.Second, func() (bool, string) {
			body := fmt.Appendf(nil, `{"ids":[%d]}`, id)
			status, out, err := c.Nodes[1].Do("POST", harness.MembershipPath+"/promote", body)
			return status == 200, fmt.Sprint(status, string(out), err)
		})
	}
	requireVoters(t, c.Nodes[1], 1, 2, 3)
}

// awaitStatus waits until `queen status` prints a text, and returns the output as one line.
func awaitStatus(t *testing.T, b *harness.Broker, want string) (status string) {
	t.Helper()
	harness.Eventually(t, 30*time.Second, func() (bool, string) {
		_, out := harness.RunCommand(t, "status", "--broker", b.URL)
		status = strings.Join(strings.Fields(out), " ")
		return strings.Contains(status, want), out
	})
	return status
}

// addAsTheStatusSays makes nodes 2 and 3 voters, with the commands in the status of node 1.
func addAsTheStatusSays(t *testing.T, c *harness.Cluster) {
	t.Helper()
	status := awaitStatus(t, c.Nodes[1], "queen cluster promote 2 3")
	command := regexp.MustCompile("`queen (cluster (add|promote) [^`]+)`")
	for _, match := range command.FindAllStringSubmatch(status, -1) {
		if match[2] == "promote" {
			c.Nodes[2].WaitHealthy(t)
			c.Nodes[3].WaitHealthy(t)
		}
		mustRunCommand(t, append(strings.Fields(match[1]), "--broker", c.Nodes[1].URL)...)
	}
	requireVoters(t, c.Nodes[1], 1, 2, 3)
}

// The test backs up a follower and restores the backup twice: first to start a new cluster of three
// nodes, and then to start a standalone broker.
func TestRunbookRestoreBackup(t *testing.T) {
	t.Parallel()
	lake := newLakeFixture(t)
	c := harness.StartCluster(t, lake.env)
	pushIDs(t, c.Nodes[1], "a", "b")

	follower := c.Nodes[1].Membership(t).Leader%3 + 1
	backup := filepath.Join(t.TempDir(), "queen.backup")
	mustRunCommand(t, "backup", backup, "--broker", c.Nodes[follower].URL)
	pushIDs(t, c.Nodes[1], "after the backup")
	lake.waitFor("after the backup")
	before := harness.Keys(t, lake.dir)

	for id, b := range c.Nodes {
		b.Kill()
		removeDataDir(t, c.Dir(id))
	}
	mustRunCommand(t, "restore", backup, "--dir", c.Dir(1))

	requireRefusal(t, c.Launch(1, "QUEEN_RAFT_JOIN", "true"), "unset QUEEN_RAFT_JOIN")
	c.Launch(2)
	awaitStatus(t, c.Launch(1), "was restored from a backup, and is waiting for its peers")
	if status, out, err := c.Nodes[1].Do("GET", "/health", nil); status != 503 ||
		!strings.Contains(string(out), "node 3 does not answer") {
		t.Errorf("/health of the restored node: %d %s %v", status, out, err)
	}

	c.Launch(3)
	c.Nodes[1].WaitHealthy(t)
	lake.confirm(c.Nodes[1], before)
	addAsTheStatusSays(t, c)

	pushIDs(t, c.Nodes[3], "b", "c") // b is a duplicate
	for _, b := range c.Nodes {
		waitForIDs(t, b, "a", "b", "c")
	}
	lake.waitFor("a", "b", "after the backup", "c")
	lake.audit(c.Nodes[1], before, 0)

	dir := t.TempDir()
	mustRunCommand(t, "restore", backup, "--dir", dir)
	env := harness.Env{"QUEEN_RAFT_NODE_ID": "7"}
	single := harness.StartBroker(t, dir, env)
	pushIDs(t, single, "d")
	single.Kill()
	waitForIDs(t, harness.StartBroker(t, dir, env), "a", "b", "d")
}

func TestFailedBackupOrRestoreLeavesNothing(t *testing.T) {
	t.Parallel()
	b := harness.StartBroker(t, t.TempDir(), nil)
	pushIDs(t, b, "a record")
	work := t.TempDir()
	backup := filepath.Join(work, "queen.backup")
	mustRunCommand(t, "backup", backup, "--broker", b.URL)
	intact, err := os.ReadFile(backup)
	if err != nil {
		t.Fatal(err)
	}

	mustFail := func(want string, args ...string) {
		t.Helper()
		if code, out := harness.RunCommand(t, args...); code != 1 || !strings.Contains(out, want) {
			t.Errorf("%v: exit code %d, %s; want 1 and %q", args, code, out, want)
		}
		if left, err := os.ReadDir(work); err != nil || len(left) != 1 {
			t.Errorf("%v left %v (%v)", args, left, err)
		}
	}

	mustFail("is not empty", "restore", backup, "--dir", b.Dir)
	waitForIDs(t, b, "a record")

	b.Kill()
	mustFail("connection refused", "backup", backup, "--broker", b.URL)
	if now, err := os.ReadFile(backup); err != nil || !bytes.Equal(now, intact) {
		t.Errorf("a failed backup changed the previous one (%v)", err)
	}

	for want, content := range map[string][]byte{
		"truncated":         intact[:len(intact)-1],
		"checksum mismatch": bytes.Replace(intact, []byte("a record"), []byte("a rekord"), 1),
	} {
		if err := os.WriteFile(backup, content, 0o600); err != nil {
			t.Fatal(err)
		}
		mustFail(want, "restore", backup, "--dir", filepath.Join(work, "data"))
	}
}

// Node 3 loses its disk while node 2 is down, so only node 2 has the last record. Two voters respond,
// but the status must neither promise an election nor advise replacing node 2.
func TestRunbookLostDiskWhileANodeIsDown(t *testing.T) {
	t.Parallel()
	c := harness.StartCluster(t, harness.Env{})
	c.Stop(1)
	pushIDs(t, c.Nodes[2], "a")
	c.Nodes[2].Kill()
	c.Nodes[3].Kill()
	if err := os.RemoveAll(c.Dir(3)); err != nil {
		t.Fatal(err)
	}

	c.Launch(1)
	c.Launch(3)
	expectCommand(t, c.Nodes[1], 1, "status", "lost its quorum", "Node 3 cannot vote", "with their existing disks")
	if _, out := harness.RunCommand(t, "status", "--broker", c.Nodes[1].URL); strings.Contains(out, "replace") {
		t.Errorf("the status advises a replacement:\n%s", out)
	}

	c.Launch(2)
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
		waitForIDs(t, b, "a")
	}
}

// Nodes 2 and 3 are lost, and node 1 lacks their last record. After the recovery,
// QUEEN_RAFT_FORCE_RECOVER stays set on all nodes, which must do no harm.
func TestRunbookLostQuorum(t *testing.T) {
	t.Parallel()
	force := []string{"QUEEN_RAFT_FORCE_RECOVER", "1"}
	lake := newLakeFixture(t)
	c := harness.StartCluster(t, lake.env)
	for _, b := range c.Nodes {
		pushIDs(t, b, "a", "b")
	}
	c.Stop(1)
	requireRefusal(t, c.Launch(1, force...), "the quorum is not lost")
	pushIDs(t, c.Nodes[2], "only on the lost nodes")
	lake.waitFor("only on the lost nodes")
	before := harness.Keys(t, lake.dir)
	c.Nodes[2].Kill()
	c.Nodes[3].Kill()

	c.Launch(1, force...).WaitHealthy(t)
	requireVoters(t, c.Nodes[1], 1)
	pushIDs(t, c.Nodes[1], "c")
	lake.confirm(c.Nodes[1], before)

	// An old member comes back with its data.
	c.Launch(3, force...)
	if _, err := c.Nodes[1].WaitLine("peer belongs to another cluster", 30*time.Second); err != nil {
		t.Fatal(err)
	}
	if status, out := c.AddLearner(1, 3); status != 409 || !strings.Contains(out, "wrong_cluster") {
		t.Errorf("add an old member: %d %s", status, out)
	}
	c.Nodes[3].Kill()

	growToThree(t, c, force...)
	pushIDs(t, c.Nodes[2], "d")
	for _, b := range c.Nodes {
		b.Kill()
	}
	// Node 1 starts alone with the variable still set, but must not force a second recovery.
	requireVoters(t, c.Launch(1, force...), 1, 2, 3)
	c.Launch(2, force...)
	c.Launch(3, force...)
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
		waitForIDs(t, b, "a", "b", "c", "d")
	}
	lake.waitFor("a", "b", "only on the lost nodes", "c", "d")
	lake.audit(c.Nodes[1], before, 0)
}

// The copy first has all settings of production, which keeps running.
func TestRunbookDrill(t *testing.T) {
	t.Parallel()
	lake := newLakeFixture(t)
	production := harness.StartBroker(t, t.TempDir(), lake.env)
	lake.commit(production, 1)
	backup := filepath.Join(t.TempDir(), "queen.backup")
	mustRunCommand(t, "backup", backup, "--broker", production.URL)
	dir := t.TempDir()
	mustRunCommand(t, "restore", backup, "--dir", dir)

	drill := harness.StartBroker(t, dir, lake.env)
	pushIDs(t, drill, "before the answer")
	lake.runAgainst(drill, 1, "wait --through 0s", "queen cluster confirm --copy")
	expectCommand(t, drill, 1, "status", "queen cluster confirm --copy")
	expectCommand(t, production, 1, "cluster confirm --copy", "nothing was changed")
	expectCommand(t, drill, 0, "cluster confirm --copy", "confirmed as a copy")
	pushIDs(t, drill, "after the answer")
	waitForText(t, drill, "/status", `"reason":"original_lake"`)
	drill.Kill()

	drill = harness.StartBroker(t, dir, lake.env.With("QUEEN_S3_PREFIX", "drill", "QUEEN_S3_START", "earliest"))
	expectCommand(t, drill, 0, "sink flush --timeout 1m")
	lake.runAgainst(drill, 0, "verify s3://lake/drill --wait 1m", " 5 records")
	lake.commit(production, 2)
	lake.runAgainst(production, 0, "verify s3://lake/queen --wait 1m", " 6 records")
}
