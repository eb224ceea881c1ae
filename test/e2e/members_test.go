package e2e

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// waitForProblem waits until `queen status` on a node has a text, and returns the output with single spaces.
func waitForProblem(t *testing.T, b *harness.Broker, text string) (out string) {
	t.Helper()
	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, out = harness.RunCommand(t, "status", "--broker", b.URL)
		out = strings.Join(strings.Fields(out), " ")
		return strings.Contains(out, text), out
	})
	return out
}

// runAdvice runs the `queen cluster` command that a status has advised.
func runAdvice(t *testing.T, via *harness.Broker, status string) {
	t.Helper()
	command := regexp.MustCompile("`queen (cluster [^`]*)`").FindStringSubmatch(status)
	if command == nil {
		t.Fatal("no command in", status)
	}
	if code, out := harness.RunCommand(t, append(strings.Fields(command[1]), "--broker", via.URL)...); code != 0 {
		t.Fatalf("queen %s: %s", command[1], out)
	}
}

func TestStatusLeadsThroughChangesOfMembers(t *testing.T) {
	t.Parallel()
	c := harness.StartCluster(t, nil)

	c.Stop(3)
	waitForProblem(t, c.Nodes[1], "A node is down")
	address := freeport.Address(t)
	peers := c.Peers(1, 2) + ",3=" + address + "/127.0.0.1:3"
	moved := []string{"QUEEN_RAFT_LISTEN", address, "QUEEN_RAFT_PEERS", peers}
	status := waitForProblem(t, c.Launch(3, moved...), "the settings of node 3 say "+address)
	runAdvice(t, c.Nodes[1], status)
	c.Nodes[3].WaitHealthy(t)
	waitForProblem(t, c.Nodes[1], "Healthy")

	// A node that is down during its removal never gets the entry that removes it.
	c.Stop(3)
	waitForProblem(t, c.Nodes[1], "A node is down")
	if code, out := harness.RunCommand(t, "cluster", "remove", "3", "--yes", "--broker", c.Nodes[1].URL); code != 0 {
		t.Fatal(out)
	}
	waitForProblem(t, c.Nodes[1], "either of its two voters")
	waitForProblem(t, c.Launch(3), "not a member")

	if code, body := c.AddLearner(1, 3); code != 200 {
		t.Fatal(code, body)
	}
	runAdvice(t, c.Nodes[1], waitForProblem(t, c.Nodes[1], "has no vote"))
	waitForProblem(t, c.Nodes[1], "Healthy")
}
