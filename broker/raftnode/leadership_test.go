package raftnode

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/command"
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

// TestReelectedLeaderRetriesBarrier checks a leader that starts a transfer to an unreachable node.
// While that RPC is pending, the leader loses the leadership to the third node and gets it back.
// raft rejects all commands until the RPC ends, even the barrier that begins the new term. The node
// must retry the barrier and then accept commands. No other node would take over, because the
// others already know a leader.
func TestReelectedLeaderRetriesBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		if err := c.push(leader, "before"); err != nil {
			t.Fatal(err)
		}

		// Let the entry replicate, but wake up before the next tick adds another entry. The
		// transfer then has nothing to replicate, and waits only for its RPC.
		time.Sleep(200 * time.Millisecond)
		offline, third := c.others(leader)[0], c.others(leader)[1]
		c.net.Cut(testMember(leader).Raft, testMember(offline).Raft, true)
		n := c.nodes[leader]
		// The transfer stays pending until its RPC times out.
		n.raft.LeadershipTransferToServer(raft.ServerID(offline), raft.ServerAddress(testMember(offline).Address()))
		synctest.Wait()

		c.sendTimeoutNow(leader, third)
		c.sendTimeoutNow(c.waitForLeader(third), leader)
		if n.raft.State() != raft.Leader || n.IsLeader() {
			t.Fatalf("setup failed: node %s is %s, IsLeader=%v; want a leader waiting for its barrier",
				leader, n.raft.State(), n.IsLeader())
		}

		start := time.Now()
		c.waitForLeader(leader)
		if time.Since(start) > rpcTimeout+time.Second {
			t.Errorf("node %s leads after %s, the call ended after %s", leader, time.Since(start), rpcTimeout)
		}
		for _, id := range []string{leader, third} {
			if err := c.push(id, "after, from "+id); err != nil {
				t.Errorf("node %s: %v", id, err)
			}
		}

		c.net.Cut(testMember(leader).Raft, testMember(offline).Raft, false)
		time.Sleep(2 * rpcTimeout) // let hung RPCs time out
		if err := c.push(offline, "after, from "+offline); err != nil {
			t.Errorf("node %s: %v", offline, err)
		}

		time.Sleep(time.Second)
		c.checkConverged(map[string]bool{
			"before": true, "after, from " + leader: true, "after, from " + third: true, "after, from " + offline: true,
		})
	})
}

// TestLeadershipChangeKeepsOutcomesAccurate checks commands on every node while the leadership
// moves. An acknowledged command is applied once, on all nodes. A rejected command is applied
// nowhere, so it may be sent again. A command with an unknown outcome is applied once or not at
// all.
func TestLeadershipChangeKeepsOutcomesAccurate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		for _, id := range c.ids() {
			c.waitCaughtUp(id)
		}

		blockInbound := func(id string, others []string, on bool) {
			for _, other := range others {
				c.net.Cut(testMember(other).Raft, testMember(id).Raft, on)
			}
		}

		var mu sync.Mutex
		results := map[string]error{}
		var wg sync.WaitGroup
		stop := make(chan struct{})
		for _, id := range c.ids() {
			node := c.nodes[id]
			for w := range 4 {
				wg.Go(func() {
					for i := 0; ; i++ {
						select {
						case <-stop:
							return
						case <-time.After(5 * time.Millisecond):
						}

						text := fmt.Sprintf("%s-%d-%d", id, w, i)
						_, err := node.Propose(t.Context(), command.KindPush, []byte(text))
						mu.Lock()
						results[text] = err
						mu.Unlock()
					}
				})
			}
		}

		for i := range 6 {
			time.Sleep(50 * time.Millisecond)
			if others := c.others(leader); i%3 == 2 { // followers get entries but cannot ack
				blockInbound(leader, others, true)
				next := c.waitForLeader(others...)
				blockInbound(leader, others, false)
				leader = next
			} else {
				c.sendTimeoutNow(leader, others[i%2])
				leader = c.waitForLeader(c.ids()...)
			}
		}

		close(stop)
		wg.Wait()
		time.Sleep(time.Second)
		synctest.Wait()
		c.checkOutcomes(results)
	})
}

// checkOutcomes compares the response to each command with what every node applied.
func (c *testCluster) checkOutcomes(results map[string]error) {
	c.t.Helper()
	done, unknown := 0, 0
	for _, id := range c.ids() {
		times := map[string]int{}
		for _, text := range c.states[id].pushed() {
			times[text]++
		}

		for text, err := range results {
			switch n := times[text]; {
			case err == nil && n == 1:
				done++
			case errors.Is(err, ErrOutcomeUnknown) && n <= 1:
				unknown++
			case errors.Is(err, ErrNoLeader) && n == 0:
			default:
				c.t.Errorf("node %s applied %s %d times, Propose returned %v", id, text, n, err)
			}
		}
	}

	c.t.Logf("%d commands: %d done, %d unknown, on each node", len(results), done/3, unknown/3)
	if done == 0 ||
		unknown == 0 {
		c.t.Error("want both successful and unknown outcomes")
	}
}
