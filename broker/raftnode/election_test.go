package raftnode

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/internal/testutil/pipenet"
)

// withoutAddress configures a node without an address of its own, like a node that waits to be
// added.
func withoutAddress(id string, p *peer.Options, o *Options) {
	p.Self = peer.Member{ID: id}
	o.Cluster.Self = p.Self
}

// TestOneVotePerTerm checks that a node votes for only one node per term, even if the candidates
// have no addresses of their own.
func TestOneVotePerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWith(t, 3, withoutAddress)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		voter := c.others(leader)[0]
		time.Sleep(time.Second) // until every node can vote

		var granted []string
		for _, id := range c.others(voter) {
			transport := c.nodes[id].transport
			req := &raft.RequestVoteRequest{
				RPCHeader: raft.RPCHeader{
					ProtocolVersion: 3,
					ID:              []byte(id),
					Addr:            transport.EncodePeer(raft.ServerID(id), transport.LocalAddr()),
				},
				Term:               1000,
				LastLogIndex:       1 << 30,
				LastLogTerm:        999,
				LeadershipTransfer: true,
			}

			var resp raft.RequestVoteResponse
			if err := transport.RequestVote(raft.ServerID(voter), raft.ServerAddress(testMember(voter).Address()), req,
				&resp); err != nil {
				t.Fatal(err)
			}
			if resp.Term == 1000 && resp.Granted {
				granted = append(granted, id)
			}
		}

		if len(granted) != 1 {
			t.Errorf("node %s voted for %q in one term, want exactly one vote", voter, granted)
		}
	})
}

// slowConn is a connection on which each write takes a while.
type slowConn struct{ net.Conn }

func (l slowConn) Write(b []byte) (int, error) {
	pipenet.Delay(l.Conn, 30*time.Millisecond)
	return l.Conn.Write(b)
}

func withLatency(p *peer.Options) {
	dial := p.Dial
	p.Dial = func(ctx context.Context, to string) (net.Conn, error) {
		c, err := dial(ctx, to)
		if err != nil {
			return nil, err
		}
		return slowConn{c}, nil
	}
}

// leaderHistory records which nodes lead in which term.
type leaderHistory struct {
	mu     sync.Mutex
	byTerm map[uint64]map[string]bool
}

// watch records each new leader. raft calls the observer at the moment of the election.
func (r *leaderHistory) watch(c *testCluster) {
	for id, n := range c.nodes {
		n.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
			if state, ok := o.Data.(raft.RaftState); ok && state == raft.Leader {
				r.record(c.t, o.Raft.CurrentTerm(), id)
			}
			return false
		}))
	}
}

func (r *leaderHistory) record(t *testing.T, term uint64, id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byTerm[term] == nil {
		r.byTerm[term] = map[string]bool{}
	}
	r.byTerm[term][id] = true
	if len(r.byTerm[term]) > 1 { // fail immediately: the consequences may end the test first
		t.Errorf("term %d has the leaders %v", term, r.byTerm[term])
	}
}

// pushAll pushes from every node until ctx ends, and returns what was acknowledged.
func (c *testCluster) pushAll(ctx context.Context) map[string]bool {
	var mu sync.Mutex
	acked := map[string]bool{}
	var work sync.WaitGroup

	for _, id := range c.ids() {
		work.Go(func() {
			for k := 0; ctx.Err() == nil; k++ {
				text := fmt.Sprintf("%s-%d", id, k)
				one, cancel := context.WithTimeout(ctx, 2*time.Second)
				if _, err := c.nodes[id].Propose(one, command.KindPush, []byte(text)); err == nil {
					mu.Lock()
					acked[text] = true
					mu.Unlock()
				} else {
					time.Sleep(5 * time.Millisecond)
				}
				cancel()
			}
		})
	}
	work.Wait()
	return acked
}

// TestOneLeaderPerTerm checks that a term has at most one leader. Two nodes without addresses of
// their own repeatedly start elections at the same moment, under load and on a slow network. All
// nodes must apply the acknowledged commands, in the same order.
func TestOneLeaderPerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWith(t, 3, func(id string, p *peer.Options, o *Options) {
			withoutAddress(id, p, o)
			withLatency(p)
		})
		defer c.stopAll()
		c.waitForLeader(c.ids()...)
		time.Sleep(2 * time.Second)

		r := &leaderHistory{byTerm: map[uint64]map[string]bool{}}
		ctx, stop := context.WithCancel(t.Context())
		var work sync.WaitGroup
		defer func() { stop(); work.Wait() }() // before the nodes stop, even if the test ends early
		var acked map[string]bool
		r.watch(c)
		work.Go(func() { acked = c.pushAll(ctx) })

		const elections = 10
		for range elections {
			leader := c.waitForLeader(c.ids()...)
			for _, id := range c.others(leader) {
				work.Go(func() {
					if err := c.nodes[leader].transport.TimeoutNow(raft.ServerID(id),
						raft.ServerAddress(testMember(id).Address()),
						&raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3}},
						&raft.TimeoutNowResponse{}); err != nil {
						t.Error(err)
					}
				})
			}
			time.Sleep(3 * time.Second)
		}

		stop()
		work.Wait()
		time.Sleep(5 * time.Second)
		synctest.Wait()
		if len(r.byTerm) <= elections/2 || len(acked) < 100 {
			t.Errorf("%d terms with a leader, %d pushes acknowledged: too few to be meaningful",
				len(r.byTerm), len(acked))
		}
		c.checkConverged(acked)
	})
}

// checkConverged checks that every node applied the same commands in the same order, including all
// acknowledged ones.
func (c *testCluster) checkConverged(acked map[string]bool) {
	c.t.Helper()
	want := c.states[c.ids()[0]].pushed()
	for _, id := range c.ids() {
		got := c.states[id].pushed()
		if !slices.Equal(got, want) {
			c.t.Errorf("node %s applied %d commands, node %s %d, not the same", id, len(got), c.ids()[0], len(want))
		}
		have := map[string]bool{}
		for _, text := range got {
			have[text] = true
		}
		for text := range acked {
			if !have[text] {
				c.t.Errorf("%s was acknowledged and is not applied on node %s", text, id)
			}
		}
	}
}

// A suspended node neither applies nor leads, even if it has the longest log or is asked to. It still
// votes and stores entries, so the cluster goes on without its leader.
func TestSuspendedNodeOnlyVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		time.Sleep(time.Second)

		id, third := c.others(leader)[0], c.others(leader)[1]
		c.stop(id)
		c.configure = func(_ string, _ *peer.Options, o *Options) { o.Suspended = true }
		c.start(id, false)
		time.Sleep(2 * time.Second)

		if err := c.nodes[leader].raft.LeadershipTransferToServer(raft.ServerID(id),
			raft.ServerAddress(testMember(id).Address())).Error(); err == nil {
			t.Error("the suspended node has accepted the leadership")
		}

		c.partition(leader, c.others(leader), true)
		if next := c.waitForLeader(id, third); next != third || c.push(next, "after") != nil {
			t.Errorf("node %s leads, and node %s should accept a push", next, third)
		}
		time.Sleep(time.Second)
		if got := c.states[id].pushed(); len(got) > 0 || c.nodes[id].Status().CaughtUp {
			t.Errorf("the suspended node has applied %q, or counts as caught up", got)
		}
	})
}

// TestMemberRejectsLogOfAnotherNode checks that a node does not start on the log of another node.
// Otherwise it could vote a second time in the same term.
func TestMemberRejectsLogOfAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.waitForLeader(c.ids()...)
		c.stop("2")

		for _, join := range []bool{false, true} {
			var mux *peer.Mux
			l, err := c.net.Listen(testMember("3").Raft + "'")
			if err == nil {
				mux, err = peer.New(peer.Options{
					Self:     testMember("3"),
					Token:    "secret",
					Listener: l,
					ClusterID: func() [16]byte {
						return [16]byte{}
					},
					Now: time.Now,
					Log: zerolog.Nop(),
				})
			}
			if err != nil {
				t.Fatal(err)
			}

			o := Options{
				Dir:          "node-2",
				NodeID:       "3",
				Now:          time.Now,
				Log:          zerolog.Nop(),
				Fatal:        func(err error) { t.Error("fatal:", err) },
				NeedSnapshot: func() {},
				Cluster:      &Cluster{Mux: mux, Self: testMember("3"), InitialVoters: c.initialVoters},
			}
			if join {
				o.Cluster.InitialVoters = nil
			}
			withStore(c.stores["2"])(&o)

			n, err := Open(t.Context(), o, c.states["2"])
			if err == nil {
				t.Errorf("node 3 runs on the log of node 2: %v", n.Close())
			} else if !strings.Contains(err.Error(), "belongs to node 2, but this is node 3") {
				t.Errorf("join %v: %v", join, err)
			}
			if err := mux.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}
