package harness

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
)

// MembershipPath is the route of the members of a cluster.
const MembershipPath = "/api/v1/system/raft/membership"

// Cluster runs nodes with fixed raft addresses and data directories. Nodes 1 to 3 are the initial
// voters. Only the goroutine of the test may use it.
type Cluster struct {
	Nodes map[int]*Broker // the latest process of each node

	t     testing.TB
	env   Env
	work  string
	ports map[int]int
}

// NewCluster returns a cluster without running nodes. All nodes get env.
func NewCluster(t testing.TB, env Env) *Cluster {
	return &Cluster{Nodes: map[int]*Broker{}, t: t, env: env, work: t.TempDir(), ports: map[int]int{}}
}

// StartCluster starts three nodes and waits until they are healthy.
func StartCluster(t testing.TB, env Env) *Cluster {
	t.Helper()
	c := NewCluster(t, env)
	for id := 1; id <= 3; id++ {
		c.Launch(id)
	}
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
	}
	return c
}

// Dir returns the data directory of a node.
func (c *Cluster) Dir(id int) string { return filepath.Join(c.work, fmt.Sprint("node-", id)) }

func (c *Cluster) raftAddress(id int) string {
	if c.ports[id] == 0 {
		c.ports[id] = freeport.Reserve(c.t)
	}
	return fmt.Sprint("127.0.0.1:", c.ports[id])
}

// Peers returns a value for QUEEN_RAFT_PEERS. Nodes do not use the HTTP addresses in it.
func (c *Cluster) Peers(ids ...int) string {
	var peers []string
	for _, id := range ids {
		peers = append(peers, fmt.Sprintf("%d=%s/127.0.0.1:%d", id, c.raftAddress(id), id))
	}
	return strings.Join(peers, ",")
}

// Env returns the usual settings of a node.
func (c *Cluster) Env(id int) Env {
	return c.env.With("QUEEN_RAFT_NODE_ID", fmt.Sprint(id), "QUEEN_RAFT_PEERS", c.Peers(1, 2, 3),
		"QUEEN_RAFT_LISTEN", c.raftAddress(id), "QUEEN_RAFT_TOKEN", "a-token-of-the-test")
}

// Launch starts a node and does not wait for it. pairs overrides the node's usual settings, as in
// Env.With.
func (c *Cluster) Launch(id int, pairs ...string) *Broker {
	c.t.Helper()
	c.Nodes[id] = LaunchBroker(c.t, c.Dir(id), c.Env(id).With(pairs...))
	return c.Nodes[id]
}

// Stop shuts a node down with SIGTERM, and fails the test unless it exits with code 0.
func (c *Cluster) Stop(id int) {
	c.t.Helper()
	c.Nodes[id].Signal(syscall.SIGTERM)
	if code, err := c.Nodes[id].Wait(time.Minute); code != 0 || err != nil {
		c.t.Fatalf("node %d ended with code %d: %v", id, code, err)
	}
}

// AddLearner adds node id as a learner, and returns the response. The request goes to the node
// whose ID is via.
func (c *Cluster) AddLearner(via, id int) (status int, body string) {
	c.t.Helper()
	status, out, err := c.Nodes[via].Do("POST", MembershipPath+"/learners",
		fmt.Appendf(nil, `{"id":%d,"raft":%q,"http":"127.0.0.1:%d"}`, id, c.raftAddress(id), id))
	if err != nil {
		c.t.Fatal(err)
	}
	return status, string(out)
}

// Membership is what a node knows of the members.
type Membership struct {
	Leader           int // 0: none
	Voters, Learners []int
}

// Membership returns the members as the node knows them. It waits until the node responds.
func (b *Broker) Membership(t testing.TB) Membership {
	t.Helper()
	var resp struct{ Membership Membership }
	Eventually(t, 30*time.Second, func() (bool, string) {
		status, out, err := b.Do("GET", MembershipPath, nil)
		return status == 200 && json.Unmarshal(out, &resp) == nil, fmt.Sprint(status, string(out), err)
	})
	return resp.Membership
}

// RunCommand runs queen with these arguments, and returns its exit code and its output.
func RunCommand(t testing.TB, args ...string) (code int, output string) {
	t.Helper()
	bins, err := Build()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(bins.Queen, args...)
	out, err := cmd.CombinedOutput()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), string(out)
}
