package raftnode

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// machine is the clock, the settings and the output of one node in a synctest bubble.
type machine struct {
	ahead     atomic.Int64 // how far the wall clock is ahead of the bubble's clock
	confirmed time.Time

	mu    sync.Mutex
	log   strings.Builder
	fatal error
}

func (m *machine) setAhead(d time.Duration) { m.ahead.Store(int64(d)) }

func (m *machine) now() time.Time { return time.Now().Add(time.Duration(m.ahead.Load())) }

func (m *machine) confirmToday() { m.confirmed = m.now().Truncate(day) }

func (m *machine) configure(o *Options) {
	start := time.Now()
	o.Now = m.now
	o.Elapsed = func() time.Duration { return time.Since(start) }
	o.JumpLimit = JumpLimit{Max: 30 * day, Confirmed: m.confirmed}
	o.Log = zerolog.New(m)
	o.Fatal = func(err error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.fatal = err
	}
}

func (m *machine) Write(line []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.log.Write(line)
}

func (m *machine) countLogged(text string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Count(m.log.String(), text)
}

func (m *machine) hasFailed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.fatal != nil
}

// open starts a single node.
func (m *machine) open(store *memStore, state *fakeState) (*testNode, error) {
	return tryOpen(state, func(o *Options) {
		withStore(store)(o)
		m.configure(o)
	})
}

// pushOnce starts a single node, pushes once and stops the node.
func (m *machine) pushOnce(t *testing.T, store *memStore, state *fakeState) error {
	n, err := m.open(store, state)
	if err != nil {
		return err
	}
	_, err = n.Propose(t.Context(), command.KindPush, []byte("x"))
	return errors.Join(err, n.Close())
}

// requireLogClock checks how far the log clock is ahead of the bubble's clock.
func requireLogClock(t *testing.T, state *fakeState, ahead time.Duration) {
	t.Helper()
	want := record.MicrosOf(time.Now().Add(ahead))
	got := state.Now()
	if got.Sub(want).Abs() > jumpThreshold {
		t.Fatalf("the log clock is at %s, want %s", got.ISO(), want.ISO())
	}
}

func TestStartFollowsLargeJumpOnlyIfConfirmed(t *testing.T) {
	for _, tt := range []struct {
		name      string
		ahead     time.Duration // time since the log was written, at 2000-01-01T00:00:00Z
		confirmed string
		starts    bool
	}{
		{name: "within the limit", ahead: 30*day - time.Minute, starts: true},
		{name: "beyond the limit", ahead: 30*day + time.Minute},
		{name: "confirmed today", ahead: 40 * day, confirmed: "2000-02-10", starts: true},
		{name: "confirmed yesterday", ahead: 41 * day, confirmed: "2000-02-10", starts: true},
		{name: "an old confirmation", ahead: 42 * day, confirmed: "2000-02-10"},
		{name: "a date in the future", ahead: 39 * day, confirmed: "2000-02-10"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var m machine
				store := newMemStore()
				if err := m.pushOnce(t, store, &fakeState{}); err != nil {
					t.Fatal(err)
				}

				m.setAhead(tt.ahead)
				m.confirmed, _ = time.Parse(time.DateOnly, tt.confirmed) // zero if empty
				// The state starts empty, as if it had never been flushed, so only the log knows
				// the time.
				state := &fakeState{}
				err := m.pushOnce(t, store, state)
				if tt.starts {
					if err != nil {
						t.Fatal(err)
					}
					requireLogClock(t, state, tt.ahead)
					return
				}

				for _, want := range []string{
					m.now().UTC().Format(time.RFC3339), "2000-01-01T00:00:00Z", "30 days",
					"QUEEN_CONFIRM_CLOCK_DATE=" + m.now().UTC().Format(time.DateOnly),
				} {
					if err == nil || !strings.Contains(err.Error(), want) {
						t.Fatalf("got error %v, want one with %q", err, want)
					}
				}

				m.setAhead(0)
				if err := m.pushOnce(t, store, state); err != nil {
					t.Fatalf("start with the corrected clock: %v", err)
				}
				requireLogClock(t, state, 0)
			})
		})
	}
}

func TestJumpsOfOneTermAddUp(t *testing.T) {
	const start = record.Micros(1 << 50)
	type step struct{ wall, want time.Duration } // how far each clock is ahead of the true time
	for _, tt := range []struct {
		name      string
		confirmed time.Time
		steps     []step // the first step is the start of the process
	}{
		{name: "two jumps of 20 days", steps: []step{{0, 0}, {20 * day, 20 * day}, {40 * day, 20 * day}}},
		{name: "downtime does not count", steps: []step{{20 * day, 20 * day}, {40 * day, 40 * day}}},
		{name: "a refused jump does not count", steps: []step{{0, 0}, {year, 0}, {20 * day, 20 * day}}},
		{name: "a confirmed jump does not count", confirmed: start.Add(year).Time(),
			steps: []step{{0, 0}, {year, year}, {year + 20*day, year + 20*day}, {2 * year, year + 20*day}}},
		{name: "steps below the jump threshold", steps: []step{
			{0, 0}, {30*day - 9*time.Second, 30*day - 9*time.Second}, {30 * day, 30 * day},
			{30*day + 9*time.Second, 30 * day}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := Clock{Limit: JumpLimit{Max: 30 * day, Confirmed: tt.confirmed}}
			c.Applied(start, 0)
			if !c.BeginTerm(start.Add(tt.steps[0].wall), 0) {
				t.Fatal("the node may not lead")
			}

			var mono time.Duration
			for i, s := range tt.steps {
				c.Propose(start.Add(mono+s.wall), mono)
				mono += jumpAcceptDelay
				if got := c.Propose(start.Add(mono+s.wall), mono).Sub(start) - mono; got != s.want {
					t.Fatalf("step %d: the log clock is %s ahead, want %s", i, got, s.want)
				}
			}
		})
	}
}

func TestRunningNodeWarnsAboutItsClock(t *testing.T) {
	const (
		jumped   = "the wall clock jumped too far ahead"
		logAhead = "the log clock is ahead of the wall clock"
	)
	synctest.Test(t, func(t *testing.T) {
		var m machine
		state := &fakeState{}
		n, err := m.open(newMemStore(), state)
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()

		requireWarnings := func(text string, want int) {
			t.Helper()
			if got := m.countLogged(text); got != want {
				t.Fatalf("got %d warnings with %q, want %d", got, text, want)
			}
		}

		time.Sleep(2 * clockCheckInterval)
		requireWarnings("clock", 0)

		m.setAhead(year)
		time.Sleep(2 * jumpAcceptDelay)
		requireWarnings(jumped, 1)
		requireLogClock(t, state, 0)

		m.setAhead(-time.Hour)
		time.Sleep(clockWarnInterval)
		requireWarnings(jumped, 1)
		requireWarnings(logAhead, 1)
	})
}

// newMachines starts a cluster of three nodes, all of which have applied a push.
func newMachines(t *testing.T) (*testCluster, map[string]*machine) {
	machines := map[string]*machine{"1": {}, "2": {}, "3": {}}
	c := newClusterWith(t, 3, func(id string, _ *peer.Options, o *Options) { machines[id].configure(o) })
	c.waitForLeader(c.ids()...)
	pushOnAll(t, c)
	return c, machines
}

func pushOnAll(t *testing.T, c *testCluster) {
	t.Helper()
	for _, id := range c.ids() {
		if err := c.push(id, "x"); err != nil {
			t.Fatalf("push on node %s: %v", id, err)
		}
	}
}

// Followers that start with a wrong date do not stop, and do not move the log clock. That holds
// both while they forward commands and after one of them has become the leader.
func TestFollowersWithWrongDateKeepTheLogClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, machines := newMachines(t)
		defer c.stopAll()
		first := c.waitForLeader(c.ids()...)
		for _, id := range c.others(first) {
			c.stop(id)
			machines[id].setAhead(year)
			c.start(id, false)
			c.waitCaughtUp(id)
		}
		pushOnAll(t, c)
		requireLogClock(t, c.states[first], 0)

		c.stop(first)
		next := c.waitForLeader(c.ids()...)
		time.Sleep(2 * jumpAcceptDelay)
		pushOnAll(t, c)
		requireLogClock(t, c.states[next], 0)
	})
}

// A node with an old or empty log needs no confirmation if its cluster is running.
func TestNodesThatWereOffRejoinWithoutConfirmation(t *testing.T) {
	for name, emptyLog := range map[string]bool{"old log": false, "empty log": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, machines := newMachines(t)
				defer c.stopAll()

				c.stop("3")
				for _, ahead := range []time.Duration{20 * day, 40 * day} { // time passes for the others
					c.stopAll()
					for _, m := range machines {
						m.setAhead(ahead)
					}
					c.start("1", false)
					c.start("2", false)
					c.waitForLeader("1", "2")
					pushOnAll(t, c)
				}

				if emptyLog {
					delete(c.stores, "3")
				}
				c.start("3", false)
				leader := c.waitForLeader(c.ids()...)
				c.waitCaughtUp("3")
				time.Sleep(time.Second)
				pushOnAll(t, c)

				transfer := c.nodes[leader].raft.LeadershipTransferToServer("3", serverAddress(testMember("3")))
				if err := transfer.Error(); err != nil {
					t.Fatal(err)
				}
				c.waitForLeader("3")
				pushOnAll(t, c)
				requireLogClock(t, c.states["3"], 40*day)
			})
		})
	}
}

// The whole cluster was off for 40 days. Each node that is elected must refuse to lead until the
// date is confirmed, even if it has first followed another leader and replayed the log.
func TestClusterThatWasOffNeedsConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, machines := newMachines(t)
		defer c.stopAll()
		ids := c.ids()

		c.stopAll()
		stopped := time.Now()
		for _, id := range ids {
			machines[id].setAhead(40 * day)
			c.states[id] = &fakeState{}
			c.start(id, false)
		}

		time.Sleep(5 * time.Second)
		for range 20 {
			for _, id := range c.ids() {
				if machines[id].hasFailed() {
					c.stop(id)
				}
			}
			time.Sleep(time.Second)
		}
		if running := c.ids(); len(running) > 1 {
			t.Fatalf("nodes %v still run", running)
		}

		c.stopAll()
		for _, id := range ids {
			now := c.states[id].Now()
			if now.Time().Sub(stopped) > time.Millisecond { // each command adds at least 1 µs
				t.Fatalf("the log clock of node %s moved to %s", id, now.ISO())
			}
			machines[id].confirmToday()
			c.start(id, false)
		}

		leader := c.waitForLeader(ids...)
		pushOnAll(t, c)
		requireLogClock(t, c.states[leader], 40*day)
	})
}

// leadWith makes a node the leader.
func leadWith(c *testCluster, id string) {
	c.t.Helper()
	if leader := c.waitForLeader(c.ids()...); leader != id {
		if err := c.nodes[leader].raft.LeadershipTransferToServer(raft.ServerID(id),
			serverAddress(testMember(id))).Error(); err != nil {
			c.t.Fatal(err)
		}
	}
	c.waitForLeader(id)
}

// restartWithNode1Leading stops the cluster, which node 1 leads, and starts some nodes after a downtime. Only
// node 1 can be elected then, because it has the longest log, and the other two cannot reach each other.
func restartWithNode1Leading(c *testCluster, downtime time.Duration, ids ...string) {
	c.t.Helper()
	c.partition("2", []string{"3"}, true)
	c.partition("1", []string{"2", "3"}, true)
	if err := c.push("1", "uncommitted"); !errors.Is(err, ErrOutcomeUnknown) {
		c.t.Fatalf("a push without a quorum: %v", err)
	}
	c.stopAll()
	c.partition("1", []string{"2", "3"}, false)
	time.Sleep(downtime)
	for _, id := range ids {
		c.start(id, false)
	}
	c.waitForLeader("1")
}

// requireTimestamp pushes through a node, and checks that the push gets the true time.
func requireTimestamp(c *testCluster, id string) {
	c.t.Helper()
	result, err := c.nodes[id].Propose(c.t.Context(), command.KindPush, []byte("x"))
	if err != nil {
		c.t.Fatal(err)
	}
	if off := time.Until(result.(record.Micros).Time()); off.Abs() > time.Second {
		c.t.Fatalf("the timestamp is off by %s", off)
	}
}

func TestLogClockIgnoresTheWrongClockOfOneNode(t *testing.T) {
	rounds.Slow(t)
	for _, wrong := range []time.Duration{9 * time.Second, -10 * day, 10 * day, year}[:rounds.Of(4, 3)] {
		t.Run(wrong.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, machines := newMachines(t)
				defer c.stopAll()
				leadWith(c, "1")
				machines["1"].setAhead(wrong)
				time.Sleep(2 * jumpAcceptDelay)
				requireTimestamp(c, "1")

				// After a downtime, the very first entry has the time of the majority.
				restartWithNode1Leading(c, day, "1", "2", "3")
				requireTimestamp(c, "1")

				// Two clocks that disagree are no majority, so the log clock runs on.
				c.stop("3")
				time.Sleep(2 * jumpAcceptDelay)
				requireTimestamp(c, "1")
				if machines["1"].hasFailed() {
					t.Fatal("the node has stopped")
				}
			})
		})
	}
}

func TestNewClusterBeginsAtTheTimeOfTheMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Any node may be elected, and only node 2 has the right time.
		machines := map[string]*machine{"1": {}, "2": {}, "3": {}}
		machines["1"].setAhead(10 * day)
		machines["3"].setAhead(-10 * day)
		c := newClusterWith(t, 3, func(id string, _ *peer.Options, o *Options) { machines[id].configure(o) })
		defer c.stopAll()
		requireTimestamp(c, c.waitForLeader(c.ids()...))
	})
}

func TestLeaderCannotMoveTheLogClockInSmallSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, machines := newMachines(t)
		defer c.stopAll()
		leadWith(c, "1")

		for step := range time.Duration(10) {
			machines["1"].setAhead(step * jumpThreshold / 2)
			time.Sleep(time.Second)
		}
		requireTimestamp(c, "1")

		time.Sleep(clockCheckInterval)
		if machines["1"].countLogged("ahead of the other nodes") != 1 {
			t.Error("want one warning about the clock")
		}

		for range 5 {
			restartWithNode1Leading(c, 0, "1", "2")
			requireTimestamp(c, "1")
		}
	})
}
