package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

const (
	nodes         = 3
	smallDiskNode = 3 // the node with the small disk
	leaseTTL      = 3 * time.Second
	settleLimit   = 60 * time.Second // time for all nodes to respond again after a fault
)

// cluster is everything that runs: the nodes, their network, and the store behind its proxy.
type cluster struct {
	t        testing.TB
	profile  profile
	nodes    []*node
	net      *network
	bucket   *bucket
	lake     string // the bucket's directory
	kept     string // a directory; see keepCompactedFiles
	clients  *httpClients
	monitor  *monitor
	erasures *erasures // nil in the soak

	operators sync.RWMutex // each operator holds a read lock during a round; see slowDownDisk

	mu       sync.Mutex
	injected map[string]int // how often each kind of fault was injected and healed
}

// profile has what differs between TestChaos and TestSoak: the settings, and the pace of the clients
// and the faults.
type profile struct {
	settings  []string // names and values that replace the usual settings of a node
	retention bool     // the logs may have lost their oldest records
	pastDays  int      // how far the clocks are behind at the start

	pushers, kvClients int
	pushEvery          time.Duration // for each pusher, and for the Kafka clients
	consumerPause      time.Duration // see consumetest.Options.Pause
	watchEvery         time.Duration // how often the monitor asks each node

	nodeGap                span // between two faults of nodes
	bucketFault, bucketGap span // how long a fault of the bucket lasts, and the time until the next
}

// span is a range from which a duration is picked at random.
type span struct{ low, high time.Duration }

func (s span) pick(r *rand.Rand) time.Duration { return between(r, s.low, s.high) }

// httpClients are HTTP clients with different timeouts.
type httpClients struct{ quick, slow *http.Client }

func newCluster(t testing.TB, work string, p profile) *cluster {
	t.Helper()
	c := &cluster{
		t: t, profile: p, net: newNetwork(t, nodes), injected: map[string]int{}, clients: &httpClients{
			client(500 * time.Millisecond), client(20 * time.Second),
		},
	}

	gate := harness.StartGateway(t, filepath.Join(work, "s3"), "lake")
	c.lake = gate.Lake("lake")
	c.kept = filepath.Join(work, "s3", "kept")
	c.bucket = newBucket(t, gate.URL)
	l, err := net.Listen("tcp", hub+":0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = c.bucket.server.Serve(l) }() // returns when the server is closed
	t.Cleanup(func() { c.bucket.server.Close() })

	env := harness.SinkEnv("http://"+l.Addr().String(), "lake").With(
		"QUEEN_S3_QUEUES", strings.Join(mirroredQueues(), ","),
		"QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true",
		"QUEEN_S3_AUTO_COLUMNS", "true",
		"QUEEN_S3_ICEBERG_INTERVAL_MS", "3000", // paced, but with enough versions for the faults to meet
		"QUEEN_S3_SAFE_GUARD_MS", "200", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "200", "QUEEN_S3_LEASE_TTL_MS",
		fmt.Sprint(leaseTTL.Milliseconds()),
		"QUEEN_S3_TARGET_MB", "1", "QUEEN_S3_MEMORY_MB", "64", "QUEEN_S3_SHUTDOWN_GRACE_MS", "5000",
		"QUEEN_SCRUB_INTERVAL_SECONDS", "10").With(p.settings...)

	for id := 1; id <= nodes; id++ {
		n := newNode(t, id, nodes, work, env)
		if id == smallDiskNode {
			n.disk = newDisk(t, n.dir)
		}
		if err := n.setClock(-p.pastDays * 24 * 3600); err != nil {
			t.Fatal(err)
		}
		c.nodes = append(c.nodes, n)
		n.start()
	}

	if err := c.waitHealthy(); err != nil {
		t.Fatal(err)
	}
	c.monitor = newMonitor(c)
	return c
}

// createQueues creates the queues of the pushers and the Kafka topic, with options in JSON.
func (c *cluster) createQueues(options string) error {
	if err := createKafkaTopic(c.t.Context(), kafkaTopic); err != nil {
		return err
	}
	return c.configure(options, append(queues(), kafkaTopic)...)
}

func (c *cluster) configure(options string, queues ...string) error {
	for _, q := range queues {
		body := fmt.Sprintf(`{"queue":%q,"options":%s}`, q, options)
		status, out, err := post(c.clients.slow, c.nodes[0].url+"/api/v1/configure", []byte(body))
		if err != nil {
			return fmt.Errorf("configure %s: %w", q, err)
		}
		if status/100 != 2 {
			return fmt.Errorf("configure %s: %d %s", q, status, out)
		}
	}
	return nil
}

// postToAny sends req as JSON to a random node, and decodes a response with the status 200 into resp.
func (c *cluster) postToAny(route string, req, resp any) error {
	body, _ := json.Marshal(req)
	status, text, err := post(c.clients.slow, c.nodes[rand.IntN(nodes)].url+route, body)
	if err != nil || status != http.StatusOK {
		return errors.Join(err, fmt.Errorf("%s %s: %d %s", route, body, status, text))
	}
	return json.Unmarshal(text, resp)
}

// count records a fault that was injected and healed.
func (c *cluster) count(kind string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.injected[kind]++
}

// pendingKinds returns the kinds of faults that were not injected and healed yet.
func (c *cluster) pendingKinds() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(kinds(), func(kind string) bool { return c.injected[kind] > 0 })
}

// pause waits for d, and meanwhile restarts any node that exits. It returns an error if a node
// exits unexpectedly.
func (c *cluster) pause(ctx context.Context, d time.Duration) error {
	until := time.NewTimer(d)
	defer until.Stop()
	poll := time.NewTicker(50 * time.Millisecond)
	defer poll.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil // the run is over, which is not an error
		case <-until.C:
			return nil
		case <-poll.C:
			if err := c.restartExited(); err != nil {
				return err
			}
		}
	}
}

// restartExited restarts each node that has exited. Like a supervisor, it waits a second first.
func (c *cluster) restartExited() error {
	var errs []error
	for _, n := range c.nodes {
		if !n.exited() {
			continue
		}
		if n.expectedExit == "" {
			code, _ := n.process().Wait(time.Second) // it has exited already
			errs = append(errs,
				fmt.Errorf("node %d exited unexpectedly with code %d:\n%s", n.id, code, n.lastLines(25)))
		}
		<-time.After(time.Second)
		n.start()
	}
	return errors.Join(errs...)
}

// waitHealthy waits until every node is healthy. It then notes the highest commit index, and waits
// until every node has applied that index.
func (c *cluster) waitHealthy() error {
	deadline := time.Now().Add(settleLimit)
	for need := uint64(0); ; {
		reason := ""
		var commit uint64
		for _, n := range c.nodes {
			h, err := n.health(c.clients.quick)
			switch {
			case err != nil:
				reason = fmt.Sprintf("node %d: %v", n.id, err)
			case !h.ok || !h.Raft.StorageReady:
				reason = fmt.Sprintf("node %d is not healthy: %+v", n.id, h)
			case h.Raft.Applied < need:
				reason = fmt.Sprintf("node %d has applied %d of %d", n.id, h.Raft.Applied, need)
			}
			commit = max(commit, h.Raft.Commit)
		}

		if reason == "" && need > 0 {
			return nil
		}
		if reason == "" {
			need = commit
		}

		if time.Now().After(deadline) {
			for _, n := range c.nodes {
				reason += fmt.Sprintf("\nnode %d:\n%s", n.id, n.lastLines(12))
			}
			return fmt.Errorf("not healthy %s after the fault: %s", settleLimit, reason)
		}

		if err := c.restartExited(); err != nil {
			return err
		}
		<-time.After(100 * time.Millisecond)
	}
}

// leader returns the leader. It waits for an election if necessary.
func (c *cluster) leader() (*node, error) {
	for range 100 {
		var best *node
		var term uint64
		for _, n := range c.nodes {
			if h, err := n.health(c.clients.quick); err == nil && h.isLeader() && h.Raft.Term >= term {
				best, term = n, h.Raft.Term
			}
		}
		if best != nil {
			return best, nil
		}
		<-time.After(100 * time.Millisecond)
	}
	return nil, errors.New("no leader within 10 s")
}

// follower returns a node that is not the leader.
func (c *cluster) follower(r *rand.Rand) (*node, error) {
	l, err := c.leader()
	if err != nil {
		return nil, err
	}
	return c.others(l)[r.IntN(nodes-1)], nil
}

// owner returns a node whose sink owns a queue.
func (c *cluster) owner(r *rand.Rand) (*node, error) {
	for range 200 {
		var own []*node
		for _, n := range c.nodes {
			if c.monitor.owns(n.id) > 0 {
				own = append(own, n)
			}
		}
		if len(own) > 0 {
			return own[r.IntN(len(own))], nil
		}
		<-time.After(100 * time.Millisecond)
	}
	return nil, errors.New("no node owns a queue within 20 s")
}

func (c *cluster) others(except *node) (out []*node) {
	for _, n := range c.nodes {
		if n != except {
			out = append(out, n)
		}
	}
	return out
}

// tracer is an strace process that injects faults into a node's fsync calls.
type tracer struct{ p *harness.Process }

func (c *cluster) trace(n *node, inject string) *tracer {
	return &tracer{
		harness.Attach(c.t, n.process(), "strace", "-f", "-qq", "-e", "trace=fsync,fdatasync", "-o", "/dev/null",
			"-e", "inject=fsync,fdatasync:"+inject, "-p", fmt.Sprint(n.process().Pid())),
	}
}

// detach ends strace. The node keeps running.
func (t *tracer) detach() error {
	t.p.Signal(syscall.SIGINT)
	if _, err := t.p.Wait(10 * time.Second); err != nil {
		return fmt.Errorf("strace: %w", err)
	}
	return nil
}

// missingTools returns the tools that the suite needs and this machine lacks.
func missingTools() (names []string) {
	for _, tool := range []string{"ip", "tc", "strace"} {
		if _, err := exec.LookPath(tool); err != nil {
			names = append(names, tool)
		}
	}
	return names
}
