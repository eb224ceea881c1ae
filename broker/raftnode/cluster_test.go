package raftnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
	"queen/internal/testutil/pipenet"
	"queen/stages/record"
)

// testCluster is a cluster on an in-memory network, for use in a synctest bubble.
type testCluster struct {
	t             *testing.T
	net           pipenet.Net
	stores        map[string]*memStore
	states        map[string]*fakeState
	nodes         map[string]*Node
	initialVoters []peer.Member
	// configure, if set, adjusts a node's options each time it starts.
	configure func(id string, p *peer.Options, o *Options)
	moved     map[string]peer.Member // the nodes that start at another address than testMember's
}

func testMember(id string) peer.Member {
	return peer.Member{ID: id, Raft: "raft-" + id, HTTP: "http-" + id}
}

func newCluster(t *testing.T, n int) *testCluster { return newClusterWith(t, n, nil) }

func newClusterWith(t *testing.T, n int, configure func(string, *peer.Options, *Options)) *testCluster {
	c := &testCluster{
		t:         t,
		stores:    map[string]*memStore{},
		states:    map[string]*fakeState{},
		nodes:     map[string]*Node{},
		configure: configure,
	}
	for i := range n {
		c.initialVoters = append(c.initialVoters, testMember(fmt.Sprint(i+1)))
	}
	for _, m := range c.initialVoters {
		c.start(m.ID, false)
	}
	return c
}

// start opens a node with the log and the state machine that it had, if any.
func (c *testCluster) start(id string, join bool) {
	c.t.Helper()
	if c.stores[id] == nil {
		c.stores[id], c.states[id] = newMemStore(), &fakeState{}
	}

	self := cmp.Or(c.moved[id], testMember(id))
	l, err := c.net.Listen(self.Raft)
	if err != nil {
		c.t.Fatal(err)
	}

	p := peer.Options{
		Self:      self,
		Token:     "secret",
		Listener:  l,
		Dial:      c.net.Dialer(self.Raft),
		ClusterID: func() [16]byte { return [16]byte{} },
		Now:       time.Now,
		Log:       zerolog.Nop(),
	}
	o := Options{
		Dir:    "node-" + id,
		NodeID: id,
		Now:    time.Now,
		OpenStore: func(string) (raftlog.Store, error) {
			return c.stores[id], nil
		},
		Log:          zerolog.Nop(),
		Fatal:        func(err error) { c.t.Errorf("node %s: fatal: %v", id, err) },
		Cluster:      &Cluster{Self: self, InitialVoters: c.initialVoters},
		NeedSnapshot: sync.OnceFunc(func() { c.t.Errorf("node %s needs a snapshot", id) }),
	}
	if join {
		o.Cluster.InitialVoters = nil
	}
	if c.configure != nil {
		c.configure(id, &p, &o)
	}

	if o.Cluster.Mux, err = peer.New(p); err != nil {
		c.t.Fatal(err)
	}
	n, err := Open(c.t.Context(), o, c.states[id])
	if err != nil {
		c.t.Fatal(err)
	}
	c.nodes[id] = n
}

func (c *testCluster) stop(id string) {
	c.t.Helper()
	if err := c.nodes[id].Close(); err != nil {
		c.t.Errorf("close node %s: %v", id, err)
	}
	delete(c.nodes, id)
}

func (c *testCluster) stopAll() {
	for _, id := range c.ids() {
		c.stop(id)
	}
}

func (c *testCluster) ids() []string {
	var ids []string
	for id := range c.nodes {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// waitForLeader waits until the given nodes agree on a leader, and have all joined the cluster: they can
// vote, and have an entry from a leader. In a new cluster, a node may know the leader before that. With
// five nodes, its first entry can take maxElectionTime (see confirmTerm). Such a node is not ready yet.
func (c *testCluster) waitForLeader(among ...string) string {
	c.t.Helper()
	for range 2000 {
		at := slices.IndexFunc(among, func(id string) bool { return c.nodes[id].IsLeader() })
		if at >= 0 && !slices.ContainsFunc(among, func(id string) bool {
			n := c.nodes[id]
			_, known := n.raft.LeaderWithID()
			return string(known) != among[at] || n.voteGate.isClosed() || n.raft.LastIndex() <= BootstrapEntries
		}) {
			return among[at]
		}
		time.Sleep(10 * time.Millisecond)
	}
	c.t.Fatal("no leader within 20 s")
	return ""
}

// others returns the running nodes except one.
func (c *testCluster) others(id string) []string {
	return slices.DeleteFunc(c.ids(), func(other string) bool { return other == id })
}

// partition cuts a node off from others, or reconnects it.
func (c *testCluster) partition(id string, from []string, on bool) {
	for _, other := range from {
		c.net.Cut(testMember(id).Raft, testMember(other).Raft, on)
		c.net.Cut(testMember(other).Raft, testMember(id).Raft, on)
	}
}

// push proposes a text and waits for at most 5 s.
func (c *testCluster) push(id, text string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
	defer cancel()
	_, err := c.nodes[id].Propose(ctx, command.KindPush, []byte(text))
	return err
}

func (c *testCluster) waitCaughtUp(id string) {
	c.t.Helper()
	select {
	case <-c.nodes[id].CaughtUp():
	case <-time.After(20 * time.Second):
		c.t.Fatalf("node %s did not catch up within 20 s", id)
	}
}

// A command proposed on any node is applied on all of them, in the same order and with the same
// timestamp.
func TestAllNodesApplyInSameOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.waitForLeader(c.ids()...)

		var wg sync.WaitGroup
		for _, id := range c.ids() {
			c.waitCaughtUp(id)
			for i := range 20 {
				wg.Go(func() {
					text := fmt.Sprintf("%s-%d", id, i)
					timestamp, err := c.nodes[id].Propose(t.Context(), command.KindPush, []byte(text))
					if err != nil {
						t.Errorf("%s: %v", text, err)
						return
					}

					own := c.states[id]
					own.mu.Lock()
					defer own.mu.Unlock()
					if at := slices.Index(own.bodies, text); at < 0 || own.timestamps[at] != timestamp.(record.Micros) {
						t.Errorf("%s returned timestamp %v, which node %s did not apply", text, timestamp, id)
					}
				})
			}
		}
		wg.Wait()

		time.Sleep(time.Second)
		synctest.Wait()
		for _, id := range c.ids()[1:] {
			if a, b := c.states["1"], c.states[id]; !slices.Equal(a.bodies, b.bodies) ||
				!slices.Equal(a.timestamps, b.timestamps) || len(a.bodies) != 60 {
				t.Errorf("node %s applied %d commands, node 1 %d, not the same", id, len(b.bodies), len(a.bodies))
			}
		}
	})
}

// TestClusterSurvivesLeaderLoss checks that the remaining nodes keep everything that was
// acknowledged, and continue within 4 s. The old leader catches up when it returns.
func TestClusterSurvivesLeaderLoss(t *testing.T) {
	for _, partitioned := range []bool{false, true} {
		t.Run(fmt.Sprintf("partitioned=%v", partitioned), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				defer c.stopAll()
				old := c.waitForLeader(c.ids()...)
				if err := c.push(old, "before"); err != nil {
					t.Fatal(err)
				}

				others := c.others(old)
				start := time.Now()
				if partitioned {
					c.partition(old, others, true)
				} else {
					c.stop(old)
				}
				next := c.waitForLeader(others...)
				if took := time.Since(start); took > 4*time.Second {
					t.Errorf("failover took %s, want at most 4 s", took)
				}

				for _, id := range others {
					if err := c.push(id, "meanwhile "+id); err != nil {
						t.Errorf("node %s: %v", id, err)
					}
				}

				if partitioned {
					if err := c.push(old, "nowhere"); !errors.Is(err, ErrNoLeader) &&
						!errors.Is(err, ErrOutcomeUnknown) {
						t.Errorf("push without a quorum returned %v", err)
					}
					c.partition(old, others, false)
				} else {
					c.start(old, false)
				}

				time.Sleep(30 * time.Second)
				synctest.Wait()
				want := c.states[next].pushed()
				if got := c.states[old].pushed(); !slices.Equal(got, want) || !slices.Contains(want, "before") ||
					!slices.Contains(want, "meanwhile "+others[0]) {
					t.Errorf("the old leader applied %q, the others %q", got, want)
				}
			})
		})
	}
}
