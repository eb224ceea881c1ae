package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

// clusterTTL is the TTL of the sink leases. It is long enough for a slow machine to renew them in
// time. It also lets the test tell a handover from an expired lease, because an expiry takes at
// least two thirds of the TTL.
const clusterTTL = 10 * time.Second

// testCluster is three brokers with their sinks on one bucket, and clients that push to all of
// them.
type testCluster struct {
	t      *testing.T
	proxy  *harness.Proxy
	peers  string
	work   string
	mu     sync.Mutex
	nodes  [3]*harness.Broker // nil = not running
	pushes atomic.Int64
}

func (c *testCluster) start(i int) {
	c.t.Helper()
	env := harness.SinkEnv(c.proxy.URL, "lake").With("QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "1000",
		"QUEEN_S3_SAFE_GUARD_MS", "100", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "100",
		"QUEEN_S3_LEASE_TTL_MS", fmt.Sprint(clusterTTL.Milliseconds()), "QUEEN_RAFT_NODE_ID", fmt.Sprint(i+1),
		"QUEEN_RAFT_PEERS", c.peers, "QUEEN_RAFT_TOKEN", "a-token-of-the-test")
	b := harness.LaunchBroker(c.t, filepath.Join(c.work, fmt.Sprint("node-", i+1)), env)
	c.mu.Lock()
	c.nodes[i] = b
	c.mu.Unlock()
}

func (c *testCluster) broker(i int) *harness.Broker {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[i]
}

// detach stops the clients from pushing to node i, and returns that node.
func (c *testCluster) detach(i int) *harness.Broker {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.nodes[i]
	c.nodes[i] = nil
	return b
}

// load pushes to six queues through any running node, until stop is called.
func (c *testCluster) load() (stop func()) {
	done := make(chan struct{})
	var work sync.WaitGroup
	for q := range 6 {
		work.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-done:
					return
				case <-time.After(50 * time.Millisecond): // the rate of the load
				}

				if b := c.broker(n % 3); b != nil {
					item := harness.Item{
						Queue: fmt.Sprint("q", q), Partition: "p",
						TxID: fmt.Sprintf("%d-%d", q, n), Payload: fmt.Sprintf(`{"n":%d}`, n),
					}
					if b.TryPush(item) == nil { // times out if the node is paused
						c.pushes.Add(1)
					}
				}
			}
		})
	}
	return func() { close(done); work.Wait() }
}

// owned returns the queues that a node runs, with the number of windows of each.
func (c *testCluster) owned(i int) map[string]int64 {
	b := c.broker(i)
	out := map[string]int64{}
	if b == nil {
		return out
	}

	_, text, err := b.Do("GET", "/status", nil)
	if err != nil {
		return out
	}

	var s struct {
		S3 struct {
			Sinks []struct {
				Queues []struct {
					Name      string
					OwnedHere bool
					K         int64
				}
			}
		}
	}
	if json.Unmarshal(text, &s) != nil || len(s.S3.Sinks) == 0 {
		return out
	}

	for _, q := range s.S3.Sinks[0].Queues {
		if q.OwnedHere {
			out[q.Name] = q.K
		}
	}
	return out
}

func (c *testCluster) assignment() string {
	var parts []string
	for i := range c.nodes {
		names := []string{}
		for name := range c.owned(i) {
			names = append(names, name)
		}
		slices.Sort(names)
		parts = append(parts, strings.Join(names, "+"))
	}
	return strings.Join(parts, " | ")
}

// waitShares waits until each queue has exactly one owner, and the nodes own the numbers of queues
// in want, in any order. It returns how long that took.
func (c *testCluster) waitShares(limit time.Duration, want ...int) time.Duration {
	c.t.Helper()
	start := time.Now()
	slices.Sort(want)
	harness.Eventually(c.t, limit, func() (bool, string) {
		var have []int
		all := map[string]int{}
		for i := range c.nodes {
			mine := c.owned(i)
			have = append(have, len(mine))
			for name := range mine {
				all[name]++
			}
		}
		slices.Sort(have)
		return slices.Equal(have, want) && len(all) == 6, c.assignment()
	})
	return time.Since(start)
}

// TestCluster checks three nodes that share six queues. A node that starts late gets its share, and
// no queue moves without a reason. When a node is killed, stopped or paused, the other nodes take
// over its queues in time. In the end the lake equals the log.
func TestCluster(t *testing.T) {
	t.Parallel()
	work := t.TempDir()
	g := harness.StartGateway(t, filepath.Join(work, "s3"), "lake")
	c := &testCluster{t: t, proxy: harness.StartProxy(t, g.URL), work: work}

	var peers []string
	for i := range 3 {
		peers = append(peers, fmt.Sprintf("%d=127.0.0.1:%d/127.0.0.1:%d", i+1, freeport.Reserve(t), 6632+i))
	}
	c.peers = strings.Join(peers, ",")

	for i := range 3 { // a cluster forms only with all its nodes
		c.start(i)
	}
	for i := range 3 {
		c.broker(i).WaitHealthy(t)
	}

	c.detach(2).Kill()
	stop := sync.OnceFunc(c.load())
	defer stop()
	c.waitShares(60*time.Second, 0, 3, 3)

	c.start(2)
	c.broker(2).WaitHealthy(t)
	t.Logf("a late node has its share after %s", c.waitSharesWithin(3*clusterTTL, 2, 2, 2))

	c.checkStable(3 * clusterTTL)

	victim := c.detach(1)
	victim.Kill()
	t.Logf("a killed node's queues are run by others after %s", c.waitSharesWithin(2*clusterTTL, 0, 3, 3))
	c.waitForNewWindows()

	c.start(1)
	c.broker(1).WaitHealthy(t)
	c.waitShares(60*time.Second, 2, 2, 2)

	leaving := c.detach(2)
	stopped := time.Now()
	leaving.Signal(syscall.SIGTERM)
	if code, err := leaving.Wait(30 * time.Second); code != 0 || err != nil {
		t.Errorf("a stop ended with %d, %v", code, err)
	}
	c.checkNoLeaseOf("node-3@")
	c.waitSharesWithin(clusterTTL*6/10-time.Since(stopped), 0, 3, 3)
	t.Logf("a stopped node's queues are run by others after %s", time.Since(stopped))

	c.start(2)
	c.broker(2).WaitHealthy(t)
	c.waitShares(60*time.Second, 2, 2, 2)

	c.pauseInUpload()
	c.waitShares(60*time.Second, 2, 2, 2)

	stop()
	c.drainAll()
	harness.MustBeClean(t, g.Lake("lake"), c.broker(0).URL)
	t.Logf("%d pushes were acknowledged", c.pushes.Load())
}

// checkNoLeaseOf checks that an instance has released its leases rather than left them to expire.
func (c *testCluster) checkNoLeaseOf(instance string) {
	c.t.Helper()
	held := 0
	for q := range 6 {
		harness.Eventually(c.t, time.Minute, func() (bool, string) { // an election may be in progress
			status, lease, err := c.broker(0).Do("GET", fmt.Sprintf("/api/v1/kv/queen-s3/s3:default:q%d:lease", q), nil)
			if strings.Contains(string(lease), instance) {
				c.t.Errorf("the lease of q%d was not released: %s", q, lease)
			}
			held += strings.Count(string(lease), `"node-`)
			return err == nil && status < 500, fmt.Sprint(status, err)
		})
	}
	if held == 0 {
		c.t.Error("found no lease of any node")
	}
}

// checkStable checks that each node keeps its queues for some time.
func (c *testCluster) checkStable(duration time.Duration) {
	c.t.Helper()
	before := c.assignment()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	over := time.After(duration)
	for {
		select {
		case <-tick.C:
		case <-over:
			return
		}
		if now := c.assignment(); now != before {
			c.t.Fatalf("queues moved without a reason: %s, then %s", before, now)
		}
	}
}

// waitSharesWithin is waitShares with a time limit. The limit depends on the machine, so it does
// not apply by default; package sink checks the exact times in simulated time.
func (c *testCluster) waitSharesWithin(limit time.Duration, want ...int) time.Duration {
	c.t.Helper()
	took := c.waitShares(2*time.Minute, want...)
	if took > limit && rounds.Long() {
		c.t.Errorf("%v after %s, want %s", want, took, limit)
	}
	return took
}

// waitForNewWindows waits until each queue has committed new windows.
func (c *testCluster) waitForNewWindows() {
	c.t.Helper()
	first := map[string]int64{}
	harness.Eventually(c.t, 30*time.Second, func() (bool, string) {
		more := 0
		for i := range c.nodes {
			for name, k := range c.owned(i) {
				if was, ok := first[name]; !ok {
					first[name] = k
				} else if k > was+1 {
					more++
				}
			}
		}
		return more == 6, fmt.Sprint(more, " of 6 queues committed new windows; at first ", first, ", now ", c.owned(0),
			c.owned(1), c.owned(2))
	})
}

// pauseInUpload pauses a node with SIGSTOP while it uploads an object, until others have taken its
// queues, and then lets it continue.
func (c *testCluster) pauseInUpload() {
	t := c.t
	t.Helper()
	mine := c.owned(0)
	hit, release := make(chan struct{}), make(chan struct{})
	var once sync.Once
	c.proxy.Hold(func(r harness.Request) <-chan struct{} {
		for name := range mine {
			if r.Data && strings.Contains(r.Key, "queue="+name+"/") {
				first := false
				once.Do(func() { first = true; close(hit) })
				if first {
					return release
				}
			}
		}
		return nil
	})

	select {
	case <-hit:
	case <-time.After(30 * time.Second):
		t.Fatal("no object within 30 s")
	}

	paused := c.detach(0)
	paused.Signal(syscall.SIGSTOP)
	defer paused.Signal(syscall.SIGCONT) // also after a failure, because clients wait for the node
	c.waitShares(60*time.Second, 0, 3, 3)
	c.waitForNewWindows()

	close(release)
	c.proxy.Hold(nil)
	paused.Signal(syscall.SIGCONT)
	c.mu.Lock()
	c.nodes[0] = paused
	c.mu.Unlock()

	// The node's clock kept running during the pause. So the node knows that its sink leases have
	// expired, and does not try to move a commit pointer.
	harness.Eventually(t, 30*time.Second, func() (bool, string) {
		return paused.Count("queue fenced") >= 2, fmt.Sprint(paused.Count("queue fenced"), " of its queues are fenced")
	})
}

// drainAll waits until no queue has committed a window for 40 polls in a row. Windows close by age,
// so the last records reach the lake without further pushes.
func (c *testCluster) drainAll() {
	c.t.Helper()
	last := map[string]int64{}
	same := 0
	harness.Eventually(c.t, 60*time.Second, func() (bool, string) {
		now := map[string]int64{}
		for i := range c.nodes {
			for name, k := range c.owned(i) {
				now[name] = k
			}
		}

		if fmt.Sprint(now) == fmt.Sprint(last) && len(now) == 6 {
			same++
		} else {
			same = 0
		}
		last = now
		return same >= 40, fmt.Sprint(now)
	})
}
