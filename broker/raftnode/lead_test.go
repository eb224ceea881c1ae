package raftnode

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// sendTimeoutNow makes one node ask another to take the leadership, as raft does in a transfer, and
// waits for the immediate effects.
func (c *testCluster) sendTimeoutNow(from, to string) {
	c.t.Helper()
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3}}
	if err := c.nodes[from].transport.TimeoutNow(raft.ServerID(to), raft.ServerAddress(testMember(to).Address()), req,
		&raft.TimeoutNowResponse{}); err != nil {
		c.t.Fatal(err)
	}
	synctest.Wait()
}

// TestReelectedLeaderRetriesBarrier checks a leader that starts a transfer to a node it cannot
// reach, loses the leadership to a third one and gets it back, all before the call to the first
// ends. Until then raft refuses all commands, even the barrier of the new term. Afterwards the node
// must lead: nobody else would, because the others know a leader.
func TestReelectedLeaderRetriesBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		if err := c.push(leader, "before"); err != nil {
			t.Fatal(err)
		}
		// all have it, and the leader's clock does not tick yet: the transfer only waits for its
		// call
		time.Sleep(200 * time.Millisecond)
		offline, third := c.others(leader)[0], c.others(leader)[1]
		c.net.Cut(testMember(leader).Raft, testMember(offline).Raft, true)
		n := c.nodes[leader]
		// ends when the call does
		n.raft.LeadershipTransferToServer(raft.ServerID(offline), raft.ServerAddress(testMember(offline).Address()))
		synctest.Wait()
		c.sendTimeoutNow(leader, third)
		c.sendTimeoutNow(c.waitForLeader(third), leader)
		if n.raft.State() != raft.Leader || n.IsLeader() {
			t.Fatalf("node %s is %s and leads: %v; the test does not test", leader, n.raft.State(), n.IsLeader())
		}
		start := time.Now()
		if c.waitForLeader(leader); time.Since(start) > rpcTimeout+time.Second {
			t.Errorf("node %s leads after %s, the call ended after %s", leader, time.Since(start), rpcTimeout)
		}
		for _, id := range []string{leader, third} {
			if err := c.push(id, "after, from "+id); err != nil {
				t.Errorf("node %s: %v", id, err)
			}
		}
		c.net.Cut(testMember(leader).Raft, testMember(offline).Raft, false)
		time.Sleep(2 * rpcTimeout) // whatever hung has ended
		if err := c.push(offline, "after, from "+offline); err != nil {
			t.Errorf("node %s: %v", offline, err)
		}
		time.Sleep(time.Second)
		c.checkConverged(map[string]bool{
			"before": true, "after, from " + leader: true, "after, from " + third: true, "after, from " + offline: true,
		})
	})
}
