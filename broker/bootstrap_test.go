package broker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/rounds"
)

// Node 3 misses pushes that nodes 1 and 2 acknowledge. Then node 2 starts with an empty disk while
// node 1 is down. The vote of node 2 would make node 3 the leader and lose those pushes, so node 2
// must not vote until it has the pushes again.
func TestWipedVoterDoesNotVoteUntilCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		c.push(1, "p", 0, 1, 10)
		c.waitSameAppends(1, 1, 2, 3)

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

// Node 3 loses power before its state is ever flushed, and node 2 loses its disk. Without a leader,
// only the FORMAT file tells node 3 that a cluster exists. Node 3 must not bootstrap a second
// cluster with node 2.
func TestVoterWithUnflushedStateDoesNotBootstrapAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.disks[3], c.wals[3] = crashdisk.New(), crashwal.New(nil)
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.waitReady(1, 2, 3)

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
		if _, known := c.nodes[3].State().ClusterID(); known {
			t.Fatal("setup: the state was already flushed")
		}

		c.start(2, false)
		c.requireNoLeader(2, 3)

		c.start(1, false)
		c.waitReady(1, 2, 3)
		c.waitSameAppends(10, 1, 2, 3)
	})
}

// The leader rejects a forwarded command that it cannot decode, for example from a newer version.
// If the command reached the log, it would stop every node.
func TestUndecodableForwardedCommandIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3) // a fatal error of a node fails the test
		defer c.stopAll()
		c.waitReady(1, 2, 3)

		body := pushBody("orders", "p", 0, 1, 10)
		for id := 1; id <= 3; id++ {
			if c.nodes[id].Node().IsLeader() {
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
				if _, err := send(); !errors.Is(err, raftnode.ErrUnknownCommand) {
					t.Errorf("node %d forwards %s: %v", id, stage, err)
				}
			}
		}

		time.Sleep(time.Second)
		c.push(1, "p", 1, 1, 10)
		c.waitSameAppends(1, 1, 2, 3)
	})
}

// startGrownCluster returns a three-node cluster that grew from one node, so node 1 lists only
// itself as an initial voter.
func startGrownCluster(t *testing.T) *testCluster {
	c := startCluster(t, 1)
	c.waitReady(1)
	c.addVoter(2)
	c.addVoter(3)
	return c
}

// Node 1 lists only itself as an initial voter. After losing its disk, it must not bootstrap a new
// cluster, whose pushes no other node would have. Instead, node 1 must receive the data of the
// other nodes, even if it cannot dial them.
func TestWipedSoleInitialVoterRejoins(t *testing.T) {
	rounds.Slow(t)
	for _, dialFails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := startGrownCluster(t)
			defer c.stopAll()

			for n := range 10 {
				c.push(1+n%3, "p", uint64(n), 1, 10)
			}
			c.waitSameAppends(10, 1, 2, 3)
			clusterID, _ := c.nodes[2].State().ClusterID()

			c.stop(1)
			delete(c.disks, 1)
			delete(c.wals, 1)
			time.Sleep(10 * time.Second)

			if dialFails {
				c.configure = func(_ int, opts *Options) {
					opts.Cluster.Dial = func(context.Context, string) (net.Conn, error) {
						return nil, errors.New("connection refused")
					}
				}
			}

			c.start(1, false)
			time.Sleep(30 * time.Second)
			if caughtUp := c.nodes[1].Status().CaughtUp; caughtUp == dialFails {
				t.Errorf("node 1 has caught up: %v; it can reach the leader: %v", caughtUp, !dialFails)
			}
			if got, _ := c.nodes[1].State().ClusterID(); got != clusterID {
				t.Fatalf("node 1 bootstrapped cluster %x, the others are in %x", got, clusterID)
			}

			c.push(2, "p", 100, 1, 10)
			c.waitSameAppends(11, 1, 2, 3)
		})
	}
}

// A voter stops after it has received a leader's first entry, but before it has learned the cluster
// ID. The voter then misses acknowledged pushes. Its log shows that a cluster exists, so it must
// not bootstrap a second cluster with a node that has lost its disk.
func TestVoterWithoutClusterIDDoesNotBootstrapAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()

		stopped := c.stopNodeDuringBootstrap()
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
		if _, known := c.nodes[stopped].State().ClusterID(); known {
			t.Fatal("setup: the stopped node already knows the cluster ID")
		}

		c.start(wiped, false)
		c.requireNoLeader(stopped, wiped)
		c.requireFinding(wiped, raftnode.FindingJoining, fmt.Sprintf("node %d has data", stopped))

		c.start(kept, false)
		c.waitReady(1, 2, 3)
		c.waitSameAppends(10, 1, 2, 3)
	})
}

// An operator stops the next node as soon as a replaced node is ready. That node must then be able to vote.
func TestReplacedNodeIsReadyOnlyOnceItCanVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.waitReady(1, 2, 3)

		for round := range 9 {
			id := 1 + round%3
			time.Sleep(time.Duration(round) * 70 * time.Millisecond) // varies the phase of the leader's retries
			c.stop(id)
			delete(c.disks, id)
			delete(c.wals, id)
			c.start(id, false)
			c.waitReady(id)

			c.stop(id)
			if !c.canVote(id) {
				t.Fatalf("round %d: the replaced node %d was ready, but cannot vote", round, id)
			}
			c.start(id, false)
			c.waitReady(1, 2, 3)
		}
	})
}

// observeStore makes a node call one function before it opens its vote gate, and another before it stores
// the entry that follows the bootstrap.
func observeStore(opts *Options, beforeVoting, beforeFirstEntry func()) {
	open := opts.OpenStore
	opts.OpenStore = func(dir string) (raftlog.Store, error) {
		store, err := open(dir)
		delayed := crashwal.DelayedStore{Store: store, Wait: func() {
			if last, _ := store.LastIndex(); last == raftnode.BootstrapEntries {
				beforeFirstEntry()
			}
		}}
		return observedStore{DelayedStore: delayed, beforeVoting: beforeVoting}, err
	}
}

// observedStore calls Wait only before entries, and not before numbers.
type observedStore struct {
	crashwal.DelayedStore
	beforeVoting func()
}

func (s observedStore) SetUint64(key []byte, value uint64) error {
	if string(key) == "Fresh" && value == 0 {
		s.beforeVoting()
	}
	return s.Store.SetUint64(key, value)
}

// stopNodeDuringBootstrap starts three new nodes that may all vote, and stops the first follower that
// gets an entry. Nothing was committed before that, so the follower does not know the cluster ID.
func (c *testCluster) stopNodeDuringBootstrap() (stopped int) {
	c.t.Helper()
	var voters, copies atomic.Int32
	allMayVote := make(chan struct{})
	waitForOthers := func() {
		if voters.Add(1) == 3 {
			close(allMayVote)
		}
		<-allMayVote
	}

	isolated := make(chan int, 1)
	c.configure = func(id int, opts *Options) {
		isolateFirstFollower := func() {
			if copies.Add(1) == 2 { // the first copy is the leader's
				c.isolate(id, true)
				isolated <- id
			}
		}
		observeStore(opts, waitForOthers, isolateFirstFollower)
	}

	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	c.configure = nil

	select {
	case stopped = <-isolated:
	case <-time.After(surveyTime):
		c.t.Fatal("setup: no follower got an entry")
	}

	synctest.Wait()
	c.stop(stopped)
	c.isolate(stopped, false)
	return stopped
}

// The sole initial voter loses its disk while another node is down, so there is no leader. The
// wiped voter learns of the existing cluster from the third node's vote requests.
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

// The node has forgotten its votes like one on an empty disk, but its snapshot makes it look complete.
func TestVoterThatHasOnlyASnapshotDoesNotStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		c.push(2, "p", 0, 1, 10)
		c.takeSnapshots()
		c.push(2, "p", 1, 1, 10)

		c.stop(2)
		c.wals[2] = crashwal.New(nil)
		must(t, c.disks[2].RemoveAll("/data/"+datadir.StateDir))

		b, err := New(c.options(2, false))
		must(t, err)
		if err = b.Open(t.Context()); err == nil {
			c.nodes[2] = b
			t.Fatal("the node has started")
		}
		if !strings.Contains(err.Error(), "is missing") || !strings.Contains(err.Error(), "replace this node's disk") {
			t.Error(err)
		}
	})
}
