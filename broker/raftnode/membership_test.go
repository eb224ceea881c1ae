package raftnode

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestQueuedChangeRespectsDeadline checks that a membership change waits no longer than its
// deadline while another change runs. The test sends the change to the leader and to a follower.
func TestQueuedChangeRespectsDeadline(t *testing.T) {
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
