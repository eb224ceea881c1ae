package broker

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/raftnode/raftlog"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/pipenet"
	"queen/internal/testutil/rounds"
)

// sickCluster is a cluster of three whose log writes can be delayed, and whose outgoing connections can
// be blocked.
type sickCluster struct {
	*testCluster
	delays [4]atomic.Int64 // of each write of a node, in nanoseconds
	fatal  [4]firstError

	hungVotes atomic.Int64 // the node that cannot store a term or a vote
	laggy     atomic.Int64 // the node whose responses arrive two seconds late
}

// hungVoteStore is the store of a node that may be sickCluster.hungVotes.
type hungVoteStore struct {
	crashwal.DelayedStore
	isHung func() bool
}

func (s hungVoteStore) SetUint64(key []byte, value uint64) error {
	for s.isHung() {
		time.Sleep(100 * time.Millisecond)
	}
	return s.DelayedStore.SetUint64(key, value)
}

// laggyConn is a connection to a node that may be sickCluster.laggy.
type laggyConn struct {
	net.Conn
	isLaggy func() bool
}

func (c laggyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.isLaggy() {
		pipenet.Delay(c.Conn, 2*time.Second)
	}
	return n, err
}

const hung = time.Hour

func startSickCluster(t *testing.T) (c *sickCluster, leader int, followers [2]int) {
	c = &sickCluster{testCluster: newCluster(t, 3)}
	c.configure = func(id int, opts *Options) {
		open := opts.OpenStore
		opts.OpenStore = func(dir string) (raftlog.Store, error) {
			store, err := open(dir)
			delayed := crashwal.DelayedStore{Store: store, Wait: func() { c.delayWrite(id) }}
			return hungVoteStore{delayed, func() bool { return c.hungVotes.Load() == int64(id) }}, err
		}
		opts.Fatal = c.fatal[id].set
		opts.Cluster.Dial = func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := c.net.Dialer(fmt.Sprint("from-", id))(ctx, to)
			if err != nil {
				return nil, err
			}
			isLaggy := func() bool { return to == testMember(int(c.laggy.Load())).Raft }
			return laggyConn{Conn: conn, isLaggy: isLaggy}, nil
		}
	}

	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	t.Cleanup(func() {
		c.setDelay(0, 1, 2, 3)
		c.hungVotes.Store(0)
		c.laggy.Store(0)
		time.Sleep(2 * time.Second)
		c.stopAll()
		time.Sleep(time.Second) // raft does not wait for a heartbeat that is being handled
	})

	c.waitReady(1, 2, 3)
	time.Sleep(2 * time.Second)
	for !c.nodes[leader%3+1].Node().IsLeader() {
		leader++
	}
	return c, leader%3 + 1, [2]int{(leader+1)%3 + 1, (leader+2)%3 + 1}
}

func (c *sickCluster) setDelay(delay time.Duration, ids ...int) {
	for _, id := range ids {
		c.delays[id].Store(int64(delay))
	}
}

func (c *sickCluster) expectRunning(ids ...int) {
	c.t.Helper()
	for _, id := range ids {
		if err := c.fatal[id].get(); err != nil {
			c.t.Errorf("node %d has stopped: %v", id, err)
		}
	}
}

func (c *sickCluster) delayWrite(id int) {
	for start := time.Now(); time.Since(start) < time.Duration(c.delays[id].Load()); {
		time.Sleep(100 * time.Millisecond)
	}
}

func TestNodeWithAHungDiskStopsIfTheOthersCanGoOn(t *testing.T) {
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, sick, others := startSickCluster(t)
				if role == "follower" {
					sick, others[0] = others[0], sick
				}

				c.setDelay(hung, sick)
				time.Sleep(14 * time.Second)
				c.expectRunning(1, 2, 3)
				if !c.nodes[sick].Status().Stalled {
					t.Error("the node does not report the stall")
				}

				time.Sleep(2 * time.Second)
				if err := c.fatal[sick].get(); err == nil || !strings.Contains(err.Error(), "repair or replace") {
					t.Errorf("the node has stopped with %v", err)
				}

				time.Sleep(5 * time.Second) // the node is not closed, as that would wait for the disk
				for _, id := range others {
					mustPush(t, c.nodes[id], "orders", "p", 0, 1)
				}
				c.expectRunning(others[:]...)
			})
		})
	}
}

func TestNodeWithAHungDiskWaitsIfTheClusterNeedsIt(t *testing.T) {
	rounds.Slow(t)
	for _, fault := range []string{"all disks hang", "two disks hang", "another node is down"} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, leader, followers := startSickCluster(t)
				switch fault {
				case "all disks hang":
					c.setDelay(hung, 1, 2, 3)
				case "two disks hang":
					c.setDelay(hung, leader, followers[0])
				default:
					c.stop(followers[0])
					c.setDelay(hung, leader)
				}

				time.Sleep(time.Minute)
				if !c.nodes[leader].Status().Stalled {
					t.Error("the leader does not report the stall")
				}

				c.setDelay(0, 1, 2, 3)
				c.push(followers[1], "p", 0, 1, 10)
				time.Sleep(10 * time.Second)
				c.expectRunning(1, 2, 3)
			})
		})
	}
}

func TestSlowDiskIsOnlyReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, followers := startSickCluster(t)
		c.setDelay(2*time.Second, leader)
		time.Sleep(30 * time.Second)
		if s := c.nodes[leader].Status(); !s.DiskSlow || s.Stalled || c.nodes[followers[0]].Status().DiskSlow {
			t.Errorf("the leader reports %+v", s)
		}
		c.setDelay(0, leader)
		time.Sleep(65 * time.Second)
		if c.nodes[leader].Status().DiskSlow {
			t.Error("the disk still counts as slow")
		}
		c.expectRunning(1, 2, 3)
	})
}

func TestLeaderWhoseWritesJustMeetTheDeadlineHandsOver(t *testing.T) {
	rounds.Slow(t)
	for _, delay := range []time.Duration{6 * time.Second, 14 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			c, leader, followers := startSickCluster(t)
			c.setDelay(delay, leader)
			time.Sleep(7 * time.Second)
			for range 23 {
				if s := c.nodes[leader].Status(); !s.Stalled && !s.DiskSlow {
					t.Fatalf("with writes of %s, the node reports %+v", delay, s)
				}
				time.Sleep(time.Second)
			}

			for range 60 {
				start := time.Now()
				c.push(followers[0], "p", 0, 1, 10)
				if took := time.Since(start); took > time.Second {
					t.Fatalf("with writes of %s, a push takes %s", delay, took)
				}
				time.Sleep(time.Second)
			}

			if !c.nodes[leader].Status().DiskSlow {
				t.Error("the former leader does not report its disk")
			}
			c.expectRunning(1, 2, 3)
		})
	}
}

// raft stores the new term before it signals that this node no longer leads.
func TestFormerLeaderThatCannotStoreTheNewTermIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, followers := startSickCluster(t)
		c.hungVotes.Store(int64(leader))
		go c.nodes[leader].Node().HandOverToIntactVoter(t.Context())
		time.Sleep(13 * time.Second)
		if s := c.nodes[leader].Status(); s.CaughtUp || s.Ready || !s.Stalled {
			t.Errorf("the former leader reports %+v", s)
		}
		time.Sleep(5 * time.Second)
		if err := c.fatal[leader].get(); err == nil || !strings.Contains(err.Error(), "term or vote") {
			t.Errorf("the node has stopped with %v", err)
		}
		mustPush(t, c.nodes[followers[0]], "orders", "p", 0, 1)
	})
}

func TestLeaderWhoseAnswersComeTooLateHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, followers := startSickCluster(t)
		c.laggy.Store(int64(leader))
		time.Sleep(25 * time.Second)
		for _, id := range followers {
			if s := c.nodes[id].Status(); !s.CaughtUp {
				t.Errorf("node %d reports %+v", id, s)
			}
		}
	})
}

// An idle cluster writes two small entries per second.
func TestFollowerCatchesUpWithFewWrites(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c, _, followers := startSickCluster(t)
		c.stop(followers[0])
		time.Sleep(3 * time.Minute)
		c.setDelay(500*time.Millisecond, followers[0])
		c.start(followers[0], false)
		time.Sleep(15 * time.Second) // 8 entries per write would take 22 s
		if s := c.nodes[followers[0]].Status(); !s.CaughtUp {
			t.Errorf("the follower reports %+v", s)
		}
	})
}

func TestLeaderThatNobodyCanReachHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, followers := startSickCluster(t)
		c.net.Cut(fmt.Sprint("from-", followers[0]), testMember(leader).Raft, true)
		time.Sleep(30 * time.Second)
		if c.nodes[followers[0]].Status().CaughtUp || !c.nodes[leader].Node().IsLeader() {
			t.Error("one follower that cannot reach the leader must only be not ready")
		}

		c.net.Cut(fmt.Sprint("from-", followers[1]), testMember(leader).Raft, true)
		time.Sleep(20 * time.Second)
		for range 40 {
			for _, id := range followers {
				_, err := push(t.Context(), c.nodes[id], "orders", "p", 0, 1, 10)
				if err != nil || !c.nodes[id].Status().CaughtUp {
					t.Fatalf("node %d: %v, %+v", id, err, c.nodes[id].Status())
				}
			}
			time.Sleep(time.Second)
		}

		if c.nodes[leader].Status().CaughtUp {
			t.Error("the former leader is still ready")
		}
	})
}

func TestElectionDoesNotInterruptReadiness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		time.Sleep(2 * time.Second)
		leader := 1
		for !c.nodes[leader].Node().IsLeader() {
			leader++
		}
		c.isolate(leader, true)
		for range 300 {
			time.Sleep(100 * time.Millisecond)
			if s := c.nodes[leader%3+1].Status(); !s.CaughtUp {
				t.Fatalf("a follower is not ready: %+v", s)
			}
		}
	})
}

// Until then, the node could still accept an API key that has been revoked.
func TestNodeOnANewDiskIsReadyOnlyOnceItHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, followers := startSickCluster(t)
		id := followers[0]
		c.stop(id)
		for n := range uint64(150) {
			c.push(leader, "p", n, 1, 10)
		}
		delete(c.disks, id)
		c.setDelay(300*time.Millisecond, id)
		c.start(id, false)
		c.waitReady(id)
		if n := len(c.appends(id, "orders")); n != 150 {
			t.Errorf("the node is ready with %d of 150 appends", n)
		}
	})
}
