package broker

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/raftnode"
)

// startGrownCluster returns a three-node cluster that grew from one node, so node 1 lists only
// itself as an initial voter.
func startGrownCluster(t *testing.T) *testCluster {
	c := startCluster(t, 1)
	c.waitReady(1)
	c.addVoter(2)
	c.addVoter(3)
	return c
}

// addVoter adds a new node as a voter.
func (c *testCluster) addVoter(id int) {
	c.t.Helper()
	c.start(id, true)
	c.changeMembers(1, raftnode.Change{
		Op: raftnode.OpAdd, IDs: []int{id}, Raft: testMember(id).Raft, HTTP: testMember(id).HTTP,
	})
	c.waitReady(id)
	time.Sleep(2 * time.Second)
	c.changeMembers(1, raftnode.Change{Op: raftnode.OpPromote, IDs: []int{id}})
}

// changeMembers applies a membership change, and retries while the leader changes.
func (c *testCluster) changeMembers(by int, ch raftnode.Change) {
	c.t.Helper()
	for range 100 {
		_, err := c.nodes[by].Node().Change(c.t.Context(), ch)
		var changeErr *raftnode.ChangeError
		if err == nil {
			return
		}
		if !errors.As(err, &changeErr) || changeErr.Code != "leader_changed" && changeErr.Code != "leader_unreachable" {
			c.t.Fatalf("%+v: %v", ch, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
	c.t.Fatalf("%+v: no leader", ch)
}

// Node 1 lists only itself as an initial voter. After losing its disk, it must not bootstrap a new
// cluster, whose pushes no other node would have. It receives the data of the others, even if it
// can only accept connections.
func TestWipedSoleInitialVoterRejoins(t *testing.T) {
	for _, dialFails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := startGrownCluster(t)
			defer c.stopAll()
			for n := range 10 {
				c.push(1+n%3, "p", uint64(n), 1, 10)
			}
			c.waitSameAppends(10, 1, 2, 3)
			clusterID, _ := c.nodes[2].State().Seed()
			c.stop(1)
			delete(c.disks, 1)
			delete(c.wals, 1)
			time.Sleep(10 * time.Second)
			if dialFails {
				c.configure = func(_ int, o *Options) {
					o.Cluster.Dial = func(context.Context, string) (net.Conn, error) {
						return nil, errors.New("connection refused")
					}
				}
			}
			c.start(1, false)
			c.waitReady(1)
			if got, _ := c.nodes[1].State().Seed(); got != clusterID {
				t.Fatalf("node 1 bootstrapped cluster %x, the others are in %x", got, clusterID)
			}
			c.push(2, "p", 100, 1, 10)
			c.waitSameAppends(11, 1, 2, 3)
		})
	}
}

// A voter stops when it has a leader's first entry but no cluster ID yet, and misses acknowledged
// pushes. Its log shows that a cluster exists, so it must not bootstrap another one with a node
// that has lost its disk.
func TestVoterWithoutClusterIDDoesNotBootstrapAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, stopped := stopNodeDuringBootstrap(t)
		defer c.stopAll()
		left := slices.DeleteFunc([]int{1, 2, 3}, func(id int) bool { return id == stopped })
		kept, wiped := left[0], left[1]
		c.waitReady(left...)
		for n := range 10 {
			c.push(kept, "p", uint64(n), 1, 10)
		}
		c.waitSameAppends(10, left...)
		c.stop(kept)
		c.stop(wiped)
		delete(c.disks, wiped)
		delete(c.wals, wiped)
		c.start(stopped, false)
		if _, known := c.nodes[stopped].State().Seed(); known {
			t.Fatal("setup: the stopped node already knows the cluster ID")
		}
		c.start(wiped, false)
		c.requireNoLeader(stopped, wiped)
		c.start(kept, false)
		c.waitReady(1, 2, 3)
		c.waitSameAppends(10, 1, 2, 3)
	})
}

// stopNodeDuringBootstrap returns a new cluster with one stopped node that has an entry from a
// leader and may vote, but does not know the cluster ID. It retries until the timing produces such
// a node.
func stopNodeDuringBootstrap(t *testing.T) (c *testCluster, stopped int) {
	t.Helper()
	for range 200 {
		c := newCluster(t, 3)
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		if id := c.findFollowerWithoutID(); id > 0 {
			c.isolate(id, true)
			c.stop(id)
			c.isolate(id, false)
			if c.canVote(id) {
				return c, id
			}
		}
		c.stopAll()
	}
	t.Fatal("setup: no node had a leader's entry without the cluster ID")
	return nil, 0
}

// findFollowerWithoutID waits for a follower that has an entry from a leader but no cluster ID. It
// returns 0 if there is none.
func (c *testCluster) findFollowerWithoutID() int {
	c.t.Helper()
	for range 5000 {
		all := true
		for id, n := range c.nodes {
			_, known := n.State().Seed()
			if at := n.Status(); at.LastLog > raftnode.FreshEntries && !known && at.Role == "follower" {
				return id
			}
			all = all && known
		}
		if all {
			return 0
		}
		time.Sleep(time.Millisecond)
	}
	return 0
}

// canVote reports whether a stopped node may vote when it starts again.
func (c *testCluster) canVote(id int) bool {
	c.t.Helper()
	store, err := memoryOptions(c.disks[id], c.wals[id], nil).OpenStore("/data/raft")
	if err != nil {
		c.t.Fatal(err)
	}
	fresh, err := store.GetUint64([]byte("Fresh"))
	if err := errors.Join(err, store.Close()); err != nil {
		c.t.Fatal(err)
	}
	return fresh == 0
}

// The sole initial voter loses its disk while another node is down, so there is no leader. It
// learns of the existing cluster from the third node's vote requests.
func TestWipedSoleInitialVoterDetectsLeaderlessCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startGrownCluster(t)
		defer c.stopAll()
		c.push(1, "p", 0, 1, 10)
		c.waitSameAppends(1, 1, 2, 3)
		c.stop(1)
		c.stop(3)
		delete(c.disks, 1)
		delete(c.wals, 1)
		time.Sleep(10 * time.Second)
		c.start(1, false)
		c.requireNoLeader(1, 2)
		c.start(3, true)
		c.waitReady(1, 2, 3)
		c.push(1, "p", 1, 1, 10)
		c.waitSameAppends(2, 1, 2, 3)
	})
}
