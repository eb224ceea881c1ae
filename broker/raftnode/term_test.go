package raftnode

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/command"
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
