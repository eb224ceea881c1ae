package raftnode

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/internal/testutil/rounds"
)

// A leader whose disk hangs does not notice that it was cut off. The majority elects another leader and commits
// a push. Then one of its nodes loses its disk, and returns on the side of the old leader.
func TestReplacedNodeDoesNotFollowADeposedLeader(t *testing.T) {
	rounds.Slow(t)
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, old := startSettledCluster(t, size, nil)
				majority := c.others(old)[:size/2+1]
				minority := append(c.others(old)[size/2+1:], old)
				release := c.holdCommands(old)
				go func(n *Node) { _, _ = n.Propose(t.Context(), command.KindPush, []byte("hangs")) }(c.nodes[old])
				time.Sleep(100 * time.Millisecond)
				for _, id := range minority {
					c.partition(id, majority, true)
				}
				if err := c.push(c.waitForLeader(majority...), "committed"); err != nil {
					t.Fatal(err)
				}

				replaced, rest := majority[0], majority[1:]
				c.stop(replaced)
				delete(c.stores, replaced)
				c.partition(replaced, rest, true)
				c.partition(replaced, minority, false)
				c.start(replaced, false)
				time.Sleep(30 * time.Second)
				if !c.nodes[old].isRaftLeader() {
					t.Fatal("the old leader has stepped down, so the test shows nothing")
				}
				if !c.nodes[replaced].voteGate.isClosed() {
					t.Error("the replaced node may vote without the committed push")
				}
				release()
				if err := c.push(old, "second history"); err == nil {
					t.Fatal("the old leader has acknowledged a push")
				}

				for _, id := range rest {
					c.partition(id, c.others(id), false)
				}
				time.Sleep(30 * time.Second)
				c.waitForLeader(c.ids()...)
				for _, id := range c.ids() {
					if got := c.states[id].pushed(); !slices.Contains(got, "committed") {
						t.Errorf("node %s has applied %q", id, got)
					}
				}
			})
		})
	}
}

func TestReplacedNodeNeedsOnlyAMajorityAndALinkToTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := startSettledCluster(t, 5, nil)
		followers := c.others(leader)
		c.stop(followers[0])
		c.partition(followers[1], followers[2:], true)
		c.replace(followers[1])
		time.Sleep(2 * heartbeatTimeout)
		if term := c.nodes[followers[1]].raft.CurrentTerm(); term > 0 {
			t.Errorf("the node is in term %d, while the missing node could still count the lost disk's vote", term)
		}
		c.waitCaughtUp(followers[1])
	})
}

// A confirmation says nothing about the elections after it, so it must not work after another disk loss.
func TestConfirmationIsValidForOneStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()
		c.start("1", false)
		c.start("2", false)

		send := func(challenge []byte) error {
			req := &raft.AppendEntriesRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("1"), Addr: []byte("1")},
				Term:      2,
				Leader:    challenge, //nolint:staticcheck // see addPrevChecksum
			}
			to := peerAddress("2", serverAddress(testMember("2")))
			c.nodes["1"].transport.CloseStreams()
			return c.nodes["1"].transport.NetworkTransport.AppendEntries("2", to, req, &raft.AppendEntriesResponse{})
		}

		first := challengeOf(send(nil))
		c.replace("2")
		second := challengeOf(send(first))
		if first == nil || second == nil {
			t.Fatalf("got the challenges %q and %q, want two", first, second)
		}
		if err := send(second); err != nil {
			t.Error(err)
		}
	})
}

// A candidate can stall between two requests, because raft stores its own vote in between.
func TestLateVoteDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := startSettledCluster(t, 5, nil)
		candidate, voters := c.others(leader)[0], c.others(leader)[1:3]
		for _, id := range voters {
			c.partition(id, slices.DeleteFunc(c.others(id), func(o string) bool { return o == candidate }), true)
		}

		ask := func(id string) bool {
			name := []byte(candidate)
			req := &raft.RequestVoteRequest{
				RPCHeader:          raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: name, Addr: name},
				Term:               100,
				LastLogTerm:        99,
				LeadershipTransfer: true,
			}

			var resp raft.RequestVoteResponse
			to := serverAddress(testMember(id))
			if err := c.nodes[candidate].transport.RequestVote(raft.ServerID(id), to, req, &resp); err != nil {
				t.Fatal(err)
			}
			return resp.Granted
		}

		if !ask(voters[0]) {
			t.Error("the first vote does not count")
		}
		time.Sleep(maxElectionTime)
		if ask(voters[1]) {
			t.Error("the late vote counts")
		}
	})
}

// A candidate asks a voter for its vote. The voter grants it, and then wins the next term itself. Its first
// heartbeat overtakes the vote, which must not make the candidate a second leader of that term.
func TestVoteThatAHeartbeatOvertakesElectsNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := startSettledCluster(t, 3, nil)
		candidate, voter := c.others(leader)[0], c.others(leader)[1]
		c.partition(leader, c.others(leader), true)
		c.stop(voter)
		c.nodes[candidate].transport.CloseStreams() // those to the stopped node
		script := c.scriptedPeer(voter)
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(voter), Addr: []byte(voter)}

		preVote := <-script.Consumer()
		term := preVote.Command.(*raft.RequestPreVoteRequest).Term
		preVote.Respond(&raft.RequestPreVoteResponse{RPCHeader: header, Term: term, Granted: true}, nil)
		vote := <-script.Consumer()
		if got := vote.Command.(*raft.RequestVoteRequest).Term; got != term {
			t.Fatalf("the candidate asks for term %d, want %d", got, term)
		}
		synctest.Wait() // the candidate has counted its own vote

		var resp raft.AppendEntriesResponse
		to := peerAddress(raft.ServerID(candidate), serverAddress(testMember(candidate)))
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: header, Term: term + 1}
		if err := script.AppendEntries(raft.ServerID(candidate), to, heartbeat, &resp); err != nil || !resp.Success {
			t.Fatalf("the heartbeat got %+v, %v", resp, err)
		}
		vote.Respond(&raft.RequestVoteResponse{RPCHeader: header, Term: term, Granted: true}, nil)
		synctest.Wait()

		r := c.nodes[candidate].raft
		if _, follows := r.LeaderWithID(); r.State() != raft.Follower || string(follows) != voter {
			t.Errorf("the node is %s in term %d, which node %s has won", r.State(), r.CurrentTerm(), voter)
		}
	})
}

// scriptedPeer returns raft's transport at the address of a stopped node. The test answers its requests.
func (c *testCluster) scriptedPeer(id string) *raft.NetworkTransport {
	c.t.Helper()
	self := testMember(id)
	l, err := c.net.Listen(self.Raft)
	if err != nil {
		c.t.Fatal(err)
	}
	mux, err := peer.New(peer.Options{
		Self:      self,
		Token:     "secret",
		Listener:  l,
		Dial:      c.net.Dialer(self.Raft),
		ClusterID: func() [16]byte { return [16]byte{} },
		Now:       time.Now,
		Log:       zerolog.Nop(),
	})
	if err != nil {
		c.t.Fatal(err)
	}

	conns := &connSet{}
	stream := streamLayer{Listener: mux.Listener(peer.Raft), mux: mux, conns: conns}
	transport := raft.NewNetworkTransport(stream, 1, rpcTimeout, io.Discard)
	c.t.Cleanup(func() {
		conns.close()
		if err := errors.Join(transport.Close(), mux.Close()); err != nil {
			c.t.Error(err)
		}
	})
	return transport
}
