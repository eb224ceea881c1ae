package raftnode

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/peer"
	"queen/internal/testutil/pipenet"
	"queen/internal/testutil/rounds"
)

// giveWayGoal is the time within which pushes must succeed again.
const giveWayGoal = 30 * time.Second

func largeText() string { return strings.Repeat("x", 4096) }

// startSettledCluster returns a cluster whose nodes have probed their links.
func startSettledCluster(
	t *testing.T, size int, configure func(string, *peer.Options, *Options),
) (c *testCluster, leader string) {
	c = newClusterWith(t, size, configure)
	t.Cleanup(func() {
		c.limitWrites(c.ids(), c.ids(), 0)
		c.stopAll()
		time.Sleep(rpcTimeout) // raft does not wait for the RPCs that it is handling
	})
	leader = c.waitForLeader(c.ids()...)
	time.Sleep(largeProbeInterval + smallProbeInterval)
	return c, leader
}

func (c *testCluster) limitWrites(from, to []string, size int) {
	for _, a := range from {
		for _, b := range to {
			c.net.LimitWrites(testMember(a).Raft, testMember(b).Raft, size)
		}
	}
}

// dropLargePackets gives a node's link a wrong MTU, in the direction "in", "out" or "both".
func (c *testCluster) dropLargePackets(id, direction string) {
	if direction != "in" {
		c.limitWrites([]string{id}, c.others(id), 1200)
	}
	if direction != "out" {
		c.limitWrites(c.others(id), []string{id}, 1200)
	}
}

// pushWithinGoal repeats a large push on each of the nodes until it succeeds.
func (c *testCluster) pushWithinGoal(ids []string) {
	c.t.Helper()
	start := time.Now()
	for _, id := range ids {
		for c.push(id, largeText()) != nil && time.Since(start) <= giveWayGoal {
			time.Sleep(100 * time.Millisecond)
		}
	}
	if time.Since(start) > giveWayGoal {
		c.t.Fatalf("no push has succeeded for %s", time.Since(start))
	}
}

// expectSteadyLeader checks that a node keeps leading in the same term. Meanwhile, large pushes to the
// given nodes must succeed.
func (c *testCluster) expectSteadyLeader(leader string, d time.Duration, pushTo ...string) {
	c.t.Helper()
	term := c.nodes[leader].raft.CurrentTerm()
	for start := time.Now(); time.Since(start) < d; time.Sleep(time.Second) {
		for _, id := range pushTo {
			if err := c.push(id, largeText()); err != nil {
				c.t.Fatalf("after %s, a push to node %s: %v", time.Since(start), id, err)
			}
		}
		if s := c.nodes[leader].Status(); s.Role != "leader" || s.Term != term {
			c.t.Fatalf("after %s, node %s has lost the leadership: %+v", time.Since(start), leader, s)
		}
	}
}

func TestNodeThatLosesLargePacketsStallsNobody(t *testing.T) {
	rounds.Slow(t)
	for _, test := range []struct {
		role, direction string
		size            int
	}{
		{"leader", "out", 3}, {"leader", "in", 3}, {"leader", "both", 5}, {"follower", "out", 3}, {"follower", "in", 3},
	} {
		t.Run(test.role+"/"+test.direction, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, sick := startSettledCluster(t, test.size, nil)
				if test.role == "follower" {
					sick = c.others(sick)[0]
				}
				others := c.others(sick)

				c.dropLargePackets(sick, test.direction)
				if test.role == "leader" {
					c.pushWithinGoal(others)
				}
				leader := c.waitForLeader(others...)
				c.expectSteadyLeader(leader, giveWayGoal, others...)

				for _, id := range c.ids() {
					want := []string{sick}
					if id == sick {
						want = others
					}
					s := c.nodes[id].Status()
					if s.CaughtUp == (id == sick) || !slices.Equal(s.LargePacketsLost, want) {
						t.Errorf("node %s is sick, and node %s reports %+v", sick, id, s)
					}
				}

				if err := c.push(sick, "small"); !errors.Is(err, ErrNoLeader) || errors.Is(err, ErrOutcomeUnknown) {
					t.Errorf("a command on the sick node returned %v, want it refused", err)
				}

				c.limitWrites(c.ids(), c.ids(), 0)
				c.expectSteadyLeader(leader, 15*time.Second)
				c.pushWithinGoal([]string{sick})
				if s := c.nodes[sick].Status(); !s.CaughtUp || len(s.LargePacketsLost) > 0 {
					t.Errorf("after the repair, the node reports %+v", s)
				}

				// A bare TimeoutNow could overtake the tick that follows a forwarded push. The node would
				// then lose the election with its shorter log, so let raft bring it up to date first.
				c.nodes[leader].transferTo(sick)
				c.waitForLeader(sick)
			})
		})
	}
}

func TestLeaderStaysIfTheOthersWouldDoNoBetter(t *testing.T) {
	for _, fault := range []string{"two voters", "a node is down", "followers apart", "all links"} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				size := 3
				if fault == "two voters" {
					size = 2
				}
				c, leader := startSettledCluster(t, size, nil)
				followers := c.others(leader)

				switch fault {
				case "a node is down":
					c.stop(followers[0])
				case "followers apart":
					c.partition(followers[0], followers[1:], true)
					defer c.partition(followers[0], followers[1:], false)
				case "all links":
					c.limitWrites(c.ids(), c.ids(), 1200)
				}

				c.dropLargePackets(leader, "both")
				c.expectSteadyLeader(leader, giveWayGoal)
				if fault != "a node is down" && c.nodes[leader].Status().CaughtUp {
					t.Error("the leader cannot replicate, but counts as caught up")
				}
			})
		})
	}
}

// stallingConn reads nothing until a time.
type stallingConn struct {
	net.Conn
	until *atomic.Int64 // Unix nanoseconds
}

func (c stallingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	pipenet.Delay(c.Conn, time.Until(time.Unix(0, c.until.Load())))
	return n, err
}

// A TLS handshake needs large packets. So the leader keeps only the connections that it has.
func TestLeaderGivesWayWithoutNewConnections(t *testing.T) {
	for _, event := range []string{"a follower restarts", "one follower pauses, and then the other"} {
		t.Run(event, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var noHandshakes atomic.Value // the ID of a node
				pauses := map[string]*atomic.Int64{"raft-1": {}, "raft-2": {}, "raft-3": {}}
				c, sick := startSettledCluster(t, 3, func(id string, p *peer.Options, _ *Options) {
					dial := p.Dial
					p.Dial = func(ctx context.Context, to string) (net.Conn, error) {
						if sick, ok := noHandshakes.Load().(string); ok && (id == sick || to == testMember(sick).Raft) {
							<-ctx.Done()
							return nil, ctx.Err()
						}
						conn, err := dial(ctx, to)
						if err != nil {
							return nil, err
						}
						return stallingConn{Conn: conn, until: pauses[to]}, nil
					}
				})

				others := c.others(sick)
				c.dropLargePackets(sick, "both")
				noHandshakes.Store(sick)
				if event == "a follower restarts" {
					c.stop(others[0])
					c.start(others[0], false)
				} else {
					for _, id := range others {
						pauses[testMember(id).Raft].Store(time.Now().Add(2200 * time.Millisecond).UnixNano())
						time.Sleep(3 * time.Second)
					}
				}
				c.pushWithinGoal(others)
			})
		})
	}
}

// throttledConn sends a limited number of bytes per second. The rate 0 means no limit.
type throttledConn struct {
	net.Conn
	rate *atomic.Int64
}

func (c throttledConn) Write(b []byte) (int, error) {
	if rate := c.rate.Load(); rate > 0 {
		pipenet.Delay(c.Conn, time.Duration(int64(len(b))*int64(time.Second)/rate))
	}
	return c.Conn.Write(b)
}

// At the higher rate the probes pass, although an entry takes longer than raft waits. At the lower rate,
// a probe of the size of a jumbo frame fails too.
func TestSlowClusterKeepsItsLeader(t *testing.T) {
	for _, bytesPerSecond := range []int64{20_000, 2_000} {
		synctest.Test(t, func(t *testing.T) {
			var rate atomic.Int64
			c, leader := startSettledCluster(t, 3, func(_ string, p *peer.Options, _ *Options) {
				dial := p.Dial
				p.Dial = func(ctx context.Context, to string) (net.Conn, error) {
					conn, err := dial(ctx, to)
					if err != nil {
						return nil, err
					}
					return throttledConn{Conn: conn, rate: &rate}, nil
				}
			})

			rate.Store(bytesPerSecond)
			if c.push(leader, strings.Repeat("x", int(12*bytesPerSecond))) == nil {
				t.Error("the push is not slow")
			}
			c.expectSteadyLeader(leader, time.Minute)
			if lost := c.nodes[leader].Status().LargePacketsLost; bytesPerSecond > jumboMTU && len(lost) > 0 {
				t.Errorf("the slow links to %v count as dropping packets", lost)
			}
			rate.Store(0)
		})
	}
}

// The others have working links, but here they never stand for election.
func TestLeaderThatGaveWayReturnsIfNobodyIsElected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, sick := startSettledCluster(t, 3, nil)
		setElectionTimeout := func(timeout time.Duration) {
			for _, id := range c.others(sick) {
				config := c.nodes[id].raft.ReloadableConfig()
				config.HeartbeatTimeout = timeout
				config.ElectionTimeout = timeout
				if err := c.nodes[id].raft.ReloadConfig(config); err != nil {
					t.Fatal(err)
				}
			}
		}

		waitUntilLeading := func(want bool) time.Duration {
			start := time.Now()
			for (c.nodes[sick].raft.State() == raft.Leader) != want {
				time.Sleep(100 * time.Millisecond)
				if time.Since(start) > giveWayGoal {
					t.Fatalf("the node is still %s", c.nodes[sick].raft.State())
				}
			}
			return time.Since(start)
		}

		setElectionTimeout(neverElect)
		c.dropLargePackets(sick, "out")
		if c.push(sick, largeText()) == nil {
			t.Fatal("a large entry was replicated")
		}

		waitUntilLeading(false)
		if away := waitUntilLeading(true); away < 8*time.Second || away > 15*time.Second {
			t.Errorf("the node has stayed out of elections for %s, want about 10 s", away)
		}
		c.expectSteadyLeader(sick, 50*time.Second)

		// The node has committed nothing in this term, and must still give way again.
		setElectionTimeout(heartbeatTimeout)
		c.pushWithinGoal(c.others(sick))
	})
}
