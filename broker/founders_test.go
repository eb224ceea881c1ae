package broker

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
)

// waitSameAppends waits until the nodes have the same n appends.
func (c *testCluster) waitSameAppends(n int, ids ...int) {
	c.t.Helper()
	want := c.appends(ids[0], "orders")
	for range 100 {
		same := len(want) == n
		for _, id := range ids {
			same = same && slices.Equal(c.appends(id, "orders"), want)
		}
		if same {
			return
		}
		time.Sleep(100 * time.Millisecond)
		want = c.appends(ids[0], "orders")
	}
	for _, id := range ids {
		c.t.Errorf("node %d has %d appends, want %d", id, len(c.appends(id, "orders")), n)
	}
}

// Node 3 misses pushes that nodes 1 and 2 acknowledge. Then node 2 starts with an empty disk while
// node 1 is down. Its vote would make node 3 the leader and lose those pushes, so it must not vote
// until it has them.
func TestWipedVoterDoesNotVoteUntilCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		c.push(1, "p", 0, 1, 10)
		c.waitSameAppends(1, 1, 2, 3)
		waitForVoters()
		c.stop(3)
		for n := range 10 {
			c.push(1, "p", uint64(n+1), 1, 10)
		}
		c.waitSameAppends(11, 1, 2)
		c.stop(1)
		c.stop(2)
		delete(c.disks, 2)
		delete(c.wals, 2)
		c.start(2, false)
		c.start(3, false)
		c.requireNoLeader(2, 3)
		c.start(1, false)
		c.waitReady(1, 2, 3)
		c.waitSameAppends(11, 1, 2, 3)
		c.stop(1) // node 2 must be a full voter again
		c.push(2, "p", 100, 1, 10)
		c.waitSameAppends(12, 2, 3)
	})
}

// waitForVoters gives an initial voter that started slightly late time to catch up. Until then it
// does not vote, and with one intact disk out of three no leader could be elected.
func waitForVoters() { time.Sleep(time.Second) }

// requireNoLeader checks that none of these nodes becomes the leader within 30 s.
func (c *testCluster) requireNoLeader(ids ...int) {
	c.t.Helper()
	for range 600 {
		time.Sleep(50 * time.Millisecond)
		for _, id := range ids {
			if c.nodes[id].Node().Leads() {
				c.t.Fatalf("node %d became leader without the acknowledged entries", id)
			}
		}
	}
}

// Node 3 loses power before its state is ever flushed, and node 2 loses its disk. Without a leader,
// only FORMAT tells node 3 that a cluster exists; it must not bootstrap another one with node 2.
func TestVoterWithUnflushedStateDoesNotBootstrapAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.disks[3], c.wals[3] = crashdisk.New(), crashwal.New(nil)
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.waitReady(1, 2, 3)
		waitForVoters()
		disk, wal := c.disks[3].CrashClone(vfs.CrashCloneCfg{}), c.wals[3].CrashClone(0, nil, nil)
		c.stop(3)
		c.disks[3], c.wals[3] = disk, wal
		for n := range 10 {
			c.push(1, "p", uint64(n), 1, 10)
		}
		c.waitSameAppends(10, 1, 2)
		c.stop(1)
		c.stop(2)
		delete(c.disks, 2)
		delete(c.wals, 2)
		c.start(3, false)
		if _, known := c.nodes[3].State().Seed(); known {
			t.Fatal("setup: the state was already flushed")
		}
		c.start(2, false)
		c.requireNoLeader(2, 3)
		c.start(1, false)
		c.waitReady(1, 2, 3)
		c.waitSameAppends(10, 1, 2, 3)
	})
}

// One of three initial voters cannot bootstrap a cluster, but two can. The third starts after they
// have acknowledged pushes, joins and votes.
func TestLateInitialVoterJoins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.start(1, false)
		time.Sleep(30 * time.Second)
		if at := c.nodes[1].Status(); at.LastLog > 0 || at.Ready {
			t.Errorf("one node of three bootstrapped without a quorum: %+v", at)
		}
		c.start(2, false)
		c.waitReady(1, 2)
		for n := range 10 {
			c.push(1+n%2, "p", uint64(n), 1, 10)
		}
		c.start(3, false)
		c.waitReady(3)
		c.waitSameAppends(10, 1, 2, 3)
		time.Sleep(2 * time.Second)
		c.stop(1)
		c.push(3, "p", 100, 1, 10)
		c.waitSameAppends(11, 2, 3)
	})
}

// The leader rejects a forwarded command that it cannot decode, for example from a newer version.
// In the log it would stop every node.
func TestUndecodableForwardedCommandIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3) // a fatal error of a node fails the test
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		body := pushBody("orders", "p", 0, 1, 10)
		for id := 1; id <= 3; id++ {
			if c.nodes[id].Node().Leads() {
				continue
			}
			for stage, send := range map[string]func() (any, error){
				"an unknown kind": func() (any, error) {
					return c.nodes[id].Node().Propose(t.Context(), command.Kind(99), []byte("x"))
				},
				"half a push": func() (any, error) {
					return c.nodes[id].Node().Propose(t.Context(), command.KindPush, body[:len(body)/2])
				},
			} {
				if _, err := send(); !errors.Is(err, raftnode.ErrUnknown) {
					t.Errorf("node %d forwards %s: %v", id, stage, err)
				}
			}
		}
		time.Sleep(time.Second)
		c.push(1, "p", 1, 1, 10)
		c.waitSameAppends(1, 1, 2, 3)
	})
}
