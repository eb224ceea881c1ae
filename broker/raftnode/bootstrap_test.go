package raftnode

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
	"queen/internal/testutil/rounds"
)

// journal records the writes of all nodes in order. Each prefix is what a power loss could leave.
type journal struct {
	mu     sync.Mutex
	writes []func(stores map[string]*memStore) error
}

type journaledStore struct {
	*memStore
	id      string
	journal *journal
}

func (s journaledStore) write(do func(*memStore) error) error {
	s.journal.mu.Lock()
	defer s.journal.mu.Unlock()
	s.journal.writes = append(s.journal.writes, func(stores map[string]*memStore) error { return do(stores[s.id]) })
	return do(s.memStore)
}

func (s journaledStore) Set(key, value []byte) error {
	return s.write(func(m *memStore) error { return m.Set(key, value) })
}

func (s journaledStore) SetUint64(key []byte, value uint64) error {
	return s.write(func(m *memStore) error { return m.SetUint64(key, value) })
}

func (s journaledStore) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

func (s journaledStore) StoreLogs(entries []*raft.Log) error {
	entries = slices.Clone(entries)
	return s.write(func(m *memStore) error { return m.StoreLogs(entries) })
}

// stoppedCluster returns three empty nodes that are not started yet.
func stoppedCluster(t *testing.T) *testCluster {
	c := newCluster(t, 0)
	for _, id := range []string{"1", "2", "3"} {
		c.initialVoters = append(c.initialVoters, testMember(id))
		c.stores[id], c.states[id] = newMemStore(), &fakeState{}
	}
	return c
}

func (c *testCluster) startAll() {
	for _, m := range c.initialVoters {
		c.start(m.ID, false)
	}
}

// requireOneCluster checks that all nodes have the same entry 1, and apply a push.
func (c *testCluster) requireOneCluster() {
	c.t.Helper()
	leader := c.waitForLeader(c.ids()...)
	if err := c.push(leader, "first"); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Second)
	c.checkConverged(map[string]bool{"first": true})
	for _, id := range c.others(leader) {
		var want, got raft.Log
		if c.stores[leader].GetLog(1, &want) != nil || c.stores[id].GetLog(1, &got) != nil ||
			!bytes.Equal(got.Data, want.Data) {
			c.t.Fatalf("node %s has another entry 1 than the leader: %v", id, c.nodes[id].Members())
		}
	}
}

// wipeNodeWithOldList follows the advice for a node that has campaigned before its list was corrected.
func (c *testCluster) wipeNodeWithOldList() {
	for range 100 { // long enough for an election, if a majority has the old list
		if slices.ContainsFunc(c.ids(), func(id string) bool { return c.nodes[id].IsLeader() }) {
			return
		}
		time.Sleep(200 * time.Millisecond)
	}
	if f := c.nodes["1"].waitingFor(); strings.Contains(f.Summary, "on an empty data directory") {
		c.replace(strconv.Itoa(f.Nodes[0]))
	}
}

// All nodes lose power after each write of a cluster's formation. They restart with the same list of peers,
// or with a corrected one.
func TestFormationSurvivesPowerLossAtEachStep(t *testing.T) {
	rounds.Slow(t)
	var j journal
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()
		c.configure = func(id string, _ *peer.Options, o *Options) {
			store := journaledStore{memStore: c.stores[id], id: id, journal: &j}
			o.OpenStore = func(string) (raftlog.Store, error) { return store, nil }
		}
		c.startAll()
		c.waitForLeader(c.ids()...)
	})

	for step := range len(j.writes) {
		for _, corrected := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				t.Logf("after write %d; corrected list: %v", step, corrected)
				c := stoppedCluster(t)
				defer c.stopAll()
				for _, write := range j.writes[:step+1] {
					if err := write(c.stores); err != nil {
						t.Fatal(err)
					}
				}

				if corrected {
					c.initialVoters[0].HTTP = "corrected"
				}
				c.startAll()
				if corrected {
					c.wipeNodeWithOldList()
				}
				c.requireOneCluster()
			})
		}
	}
}

// All nodes have a typo in the address of node 1. So only node 1 reaches all its peers, and writes entry 1.
func TestCorrectedListReplacesEntryOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()
		c.initialVoters[0].Raft = "typo"
		c.startAll()
		time.Sleep(10 * time.Second)
		if s := c.nodes["1"].Status(); s.LastLog != 1 || !strings.Contains(s.Waiting, "node 2 still waits for a peer") {
			t.Fatalf("node 1: %+v", s)
		}
		c.stopAll()
		c.initialVoters[0] = testMember("1")
		c.startAll()
		c.requireOneCluster()
	})
}

// Node 1 may vote already, so with one more node it could elect a leader beside the restored node 3.
func TestRestoredNodeWaitsForAPeerThatHasBootstrapped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()
		c.configure = func(id string, p *peer.Options, _ *Options) {
			if id != "1" {
				p.Dial = func(context.Context, string) (net.Conn, error) { return nil, errors.New("no route") }
			}
		}

		c.startAll()
		time.Sleep(5 * time.Second)

		c.stop("3")
		c.configure = nil
		if err := MarkRestored(c.stores["3"]); err != nil {
			t.Fatal(err)
		}

		c.start("3", false)
		time.Sleep(5 * time.Second)
		if got := c.nodes["3"].Status().Waiting; got != "node 1 has begun another cluster" {
			t.Errorf("the restored node waits for %q", got)
		}
	})
}

// replace starts a node again on an empty disk.
func (c *testCluster) replace(id string) {
	c.stop(id)
	delete(c.stores, id)
	c.start(id, false)
}

// holdCommands keeps the nodes from storing commands until the returned function is called.
func (c *testCluster) holdCommands(ids ...string) (release func()) {
	gate := make(chan struct{})
	for _, id := range ids {
		c.stores[id].gate.Store(&gate)
	}
	release = sync.OnceFunc(func() { close(gate) })
	c.t.Cleanup(release)
	return release
}

// A cluster can be without a leader for days, while it waits for the only node that has all entries. Running
// through those days would take too long, so the test looks at raft's timer.
func TestNodeThatCannotVoteNeverCampaigns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		c.start("1", false)
		defer c.stopAll()
		timeout := c.nodes["1"].raft.ReloadableConfig().HeartbeatTimeout
		if timeout < 50*365*24*time.Hour || 2*timeout < 0 { // raft adds up to 100 %
			t.Errorf("the node campaigns after %s", timeout)
		}
	})
}

// An entry is on the leader and on one of four followers, which then loses its disk. raft commits the entry
// as soon as one more follower has it, so the replaced node must not vote without it.
func TestReplacedNodeDoesNotVoteWithoutAnEntryThatItAcknowledged(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c, leader := startSettledCluster(t, 5, nil)
		replaced := c.others(leader)[0]

		releaseOthers := c.holdCommands(c.others(leader)[1:]...)
		pushed := make(chan error, 1)
		go func(n *Node) {
			// So large an entry gets a request of its own.
			_, err := n.Propose(t.Context(), command.KindPush, make([]byte, maxAppendBytes))
			pushed <- err
		}(c.nodes[leader])
		time.Sleep(100 * time.Millisecond)
		entry := c.nodes[replaced].raft.LastIndex()

		c.stop(replaced)
		c.stores[replaced], c.states[replaced] = newMemStore(), &fakeState{}
		hold := make(chan struct{})
		release := sync.OnceFunc(func() { close(hold) })
		defer release()
		c.configure = func(id string, _ *peer.Options, o *Options) {
			o.OpenStore = func(string) (raftlog.Store, error) { return holdingStore{c.stores[id], hold}, nil }
		}

		c.start(replaced, false)
		time.Sleep(maxElectionTime + time.Second)
		releaseOthers()
		if err := <-pushed; err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		if n := c.nodes[replaced]; n.raft.LastIndex() >= entry || n.raft.LastIndex() <= BootstrapEntries {
			t.Fatalf("the node has %d entries, want it to wait for entry %d", n.raft.LastIndex(), entry)
		}
		if !c.nodes[replaced].voteGate.isClosed() {
			t.Error("the node votes without the entry")
		}

		release()
		c.waitForLeader(c.ids()...)
	})
}

// holdingStore stores an entry of maxAppendBytes only once the channel is closed.
type holdingStore struct {
	*memStore
	hold <-chan struct{}
}

func (s holdingStore) StoreLogs(entries []*raft.Log) error {
	if slices.ContainsFunc(entries, func(e *raft.Log) bool { return len(e.Data) >= maxAppendBytes }) {
		<-s.hold
	}
	return s.memStore.StoreLogs(entries)
}

// The leader's write hangs, so its commit index stays behind. It can leave only once both others may vote.
func TestReplacedNodeGetsItsVoteWhileTheLeadersDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := startSettledCluster(t, 3, nil)
		id := c.others(leader)[0]
		c.stop(id)
		delete(c.stores, id)
		defer c.holdCommands(leader)()
		go func(n *Node) { _, _ = n.Propose(t.Context(), command.KindPush, []byte("hangs")) }(c.nodes[leader])
		time.Sleep(100 * time.Millisecond)
		c.start(id, false)
		time.Sleep(time.Second)
		if c.nodes[id].voteGate.isClosed() {
			t.Error("the node cannot vote")
		}
	})
}

func TestLeaderDoesNotLeaveTheClusterToANodeThatCannotVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := startSettledCluster(t, 3, nil)
		id := c.others(leader)[0]
		// A real gate is closed for only a moment after the log has caught up.
		gate := &c.nodes[id].voteGate
		gate.mu.Lock()
		gate.closed = true
		gate.mu.Unlock()

		if c.nodes[leader].transferTo(id) {
			t.Error("the transfer has succeeded")
		}

		number := func(id string) int { return numericID(raft.ServerID(id)) }
		for _, change := range []Change{
			{Op: OpRemove, IDs: []int{number(leader)}},
			{Op: OpVoters, IDs: []int{number(id), number(c.others(leader)[1])}},
		} {
			_, err := c.nodes[leader].ChangeMembership(t.Context(), change)
			if err == nil || !strings.Contains(err.Error(), "only 1 could lead") {
				t.Errorf("%+v: got %v, want a refusal", change, err)
			}
		}
		c.expectSteadyLeader(leader, 5*time.Second, c.ids()...)
	})
}

// The link to the replaced node is a little slower than the pushes, so it never has the leader's latest entry.
func TestReplacedNodeThatTrailsABusyLeaderGetsItsVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slowAddress atomic.Value
		var rate atomic.Int64
		c, leader := startSettledCluster(t, 3, func(_ string, p *peer.Options, _ *Options) {
			dial := p.Dial
			p.Dial = func(ctx context.Context, to string) (net.Conn, error) {
				conn, err := dial(ctx, to)
				if err != nil || slowAddress.Load() != to {
					return conn, err
				}
				return throttledConn{Conn: conn, rate: &rate}, nil
			}
		})

		const pushBytes, pushInterval = 128 << 10, 100 * time.Millisecond
		for range 20 {
			if err := c.push(leader, strings.Repeat("x", pushBytes)); err != nil {
				t.Fatal(err)
			}
		}

		id := c.others(leader)[0]
		slowAddress.Store(testMember(id).Raft)
		rate.Store(int64(pushBytes*time.Second/pushInterval) * 9 / 10)
		defer rate.Store(0)
		c.replace(id)

		for start := time.Now(); c.nodes[id].voteGate.isClosed(); time.Sleep(pushInterval) {
			if time.Since(start) > 15*time.Second {
				t.Fatal("the node cannot vote")
			}
			if err := c.push(leader, strings.Repeat("x", pushBytes)); err != nil {
				t.Fatal(err)
			}
		}
		if has, all := c.nodes[id].raft.LastIndex(), c.nodes[leader].raft.LastIndex(); has+5 > all {
			t.Errorf("the node has %d of %d entries, so it does not trail", has, all)
		}
	})
}
