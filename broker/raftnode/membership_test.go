package raftnode

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/protocol"
	"queen/broker/raftnode/peer"
	"queen/internal/testutil/rounds"
)

// TestQueuedChangeRespectsDeadline checks that a membership change waits no longer than its
// deadline while another change runs. The test sends the change to the leader and to a follower.
func TestQueuedChangeRespectsDeadline(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		c.waitCaughtUp(c.others(leader)[0])

		if !c.nodes[leader].membershipLock.TryAcquire(1) { // simulate a change in progress
			t.Fatal("a change is already in progress")
		}
		req := Change{Op: OpAdd, IDs: []int{4}, Raft: "raft-4:1", HTTP: "http-4:1"}
		for _, id := range []string{leader, c.others(leader)[0]} {
			for _, limit := range []time.Duration{time.Second, 100 * time.Second} {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				start := time.Now()
				_, err := c.nodes[id].ChangeMembership(ctx, req)
				cancel()

				var changeErr *ChangeError
				if took := time.Since(start); took < limit || took > limit+time.Millisecond ||
					!errors.As(err, &changeErr) {
					t.Errorf("node %s, %s: %v after %s", id, limit, err, took)
					continue
				}
				if id == leader && changeErr.Code != "in_flight" {
					t.Errorf("node %s, %s: %v", id, limit, changeErr)
				}
			}
		}

		time.Sleep(time.Second) // let the forwarded requests expire on the leader
		c.nodes[leader].membershipLock.Release(1)
		for _, id := range []string{c.others(leader)[0], leader} {
			if m, err := c.nodes[id].ChangeMembership(t.Context(), req); err != nil || len(m.Learners) != 1 {
				t.Errorf("node %s: %+v, %v", id, m, err)
			}
		}
	})
}

// Node 1 leads and node 3 is down. If the voters were demoted in the order of their IDs, the first
// demotion would either end the leadership or leave the cluster without a quorum.
func TestSetVotersCompletesAllDemotions(t *testing.T) {
	for _, keep := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3)
			defer c.stopAll()
			for id := c.waitForLeader(c.ids()...); id != "1"; id = c.waitForLeader(c.ids()...) {
				c.nodes[id].raft.LeadershipTransferToServer("1", serverAddress(testMember("1")))
				time.Sleep(transferTimeout)
			}
			c.stop("3")
			time.Sleep(2 * livenessTimeout)
			m, err := c.nodes["1"].ChangeMembership(t.Context(), Change{Op: OpVoters, IDs: []int{keep}})
			if err != nil || !slices.Equal(m.Voters, []int{keep}) {
				t.Errorf("keep node %d: voters %v, %v", keep, m.Voters, err)
			}
		})
	}
}

func TestMovedFollowerReturnsWithItsVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		id := c.others(leader)[0]

		moved := peer.Member{ID: id, Raft: "new:7400", HTTP: "new:6632"}
		move := func() (protocol.Membership, error) {
			return c.nodes[leader].ChangeMembership(t.Context(),
				Change{Op: OpAdd, IDs: []int{numericID(raft.ServerID(id))}, Raft: moved.Raft, HTTP: moved.HTTP})
		}
		wantRejected := func(reason string) {
			t.Helper()
			_, err := move()
			if e, ok := errors.AsType[*ChangeError](err); !ok || e.Code != "address_mismatch" ||
				!strings.Contains(e.Message, reason) {
				t.Fatalf("got %v, want address_mismatch with %q", err, reason)
			}
		}

		wantRejected("and responds there")
		c.stop(id)
		wantRejected("first start it at the new address")

		c.moved = map[string]peer.Member{id: moved}
		c.start(id, false)
		time.Sleep(time.Minute)
		if c.nodes[id].Status().CaughtUp {
			t.Fatal("the cluster took the new address without being asked to")
		}

		if m, err := move(); err != nil || len(m.Voters) != 3 {
			t.Fatalf("%+v, %v", m, err)
		}
		c.waitCaughtUp(id)

		moved.HTTP = "corrected:6632"
		if m, err := move(); err != nil || m.Members[numericID(raft.ServerID(id))-1].HTTP != moved.HTTP {
			t.Fatalf("%+v, %v", m, err)
		}

		c.stop(leader)
		if err := c.push(c.waitForLeader(c.ids()...), "needs the moved node"); err != nil {
			t.Error(err)
		}
	})
}

// The other nodes could never learn the correction, because they would no longer reach the node.
func TestLeaderDoesNotStoreItsMistypedAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.waitForLeader(c.ids()...)
		c.stop("1")
		c.configure = func(_ string, _ *peer.Options, o *Options) { o.Cluster.Self.Raft = "typo" }
		c.start("1", false)
		c.waitCaughtUp("1")
		for id := c.waitForLeader(c.ids()...); id != "1"; id = c.waitForLeader(c.ids()...) {
			c.nodes[id].raft.LeadershipTransferToServer("1", serverAddress(testMember("1")))
			time.Sleep(transferTimeout)
		}
		time.Sleep(rpcTimeout)
		if got := c.nodes["2"].Membership().Members[0].Raft; got != testMember("1").Raft {
			t.Errorf("node 1 is now at %q", got)
		}
	})
}

func TestRemovedNodeIsNotCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		for _, id := range []string{c.others(leader)[0], leader} {
			c.waitCaughtUp(id)
			remove := Change{Op: OpRemove, IDs: []int{numericID(raft.ServerID(id))}}
			if _, err := c.nodes[leader].ChangeMembership(t.Context(), remove); err != nil {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
			if c.nodes[id].Status().CaughtUp {
				t.Errorf("node %s was removed, and still counts as caught up (the leader was node %s)", id, leader)
			}
		}
	})
}

// Two voters need each other's votes, also after the leader has restarted.
func TestPromotedLearnerCanVoteAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		defer c.stopAll()
		c.waitForLeader("1")

		c.moved = map[string]peer.Member{"2": {ID: "2", Raft: "new:7400", HTTP: "new:6632"}}
		c.start("2", true)
		add := Change{Op: OpAdd, IDs: []int{2}, Raft: "new:7400", HTTP: "new:6632"}
		if _, err := c.nodes["1"].ChangeMembership(t.Context(), add); err != nil {
			t.Fatal(err)
		}

		waitFor(t, func() bool {
			_, err := c.nodes["1"].ChangeMembership(t.Context(), Change{Op: OpPromote, IDs: []int{2}})
			return err == nil
		})
		if c.nodes["2"].voteGate.isClosed() {
			t.Error("node 2 is a voter, but cannot vote")
		}
	})
}

// The suspended node would be the only voter, and could not even undo the change.
func TestLeaderIsNotRemovedInFavourOfASuspendedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := startSettledCluster(t, 2, nil)
		other := c.others(leader)[0]
		c.stop(other)
		c.configure = func(_ string, _ *peer.Options, o *Options) { o.Suspended = true }
		c.start(other, false)
		time.Sleep(15 * time.Second)
		remove := Change{Op: OpRemove, IDs: []int{numericID(raft.ServerID(leader))}}
		_, err := c.nodes[leader].ChangeMembership(t.Context(), remove)
		if err == nil || !strings.Contains(err.Error(), "only 0 could lead") {
			t.Errorf("got %v, want a refusal", err)
		}
	})
}
