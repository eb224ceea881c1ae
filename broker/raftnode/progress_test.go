package raftnode

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/raftnode/peer"
)

// At every truncation, the leader keeps the entries that a briefly lagging follower needs. For a
// follower that makes no progress, it keeps them only for maxHoldTime.
func TestLogHoldExpiresPerFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		start := time.Now()
		c := newClusterWith(t, 5, func(_ string, _ *peer.Options, o *Options) {
			o.Elapsed = func() time.Duration { return time.Since(start) + time.Duration(ahead.Load()) }
		})
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		behind, other := c.others(leader)[0], c.others(leader)[1]

		advance := func(by time.Duration) {
			ahead.Add(int64(by))
			time.Sleep(time.Second) // let reachable followers respond
		}

		truncate := func(want bool) {
			t.Helper()
			for n := range 5 {
				if err := c.push(leader, fmt.Sprint(n)); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(100 * time.Millisecond) // let reachable followers catch up
			complete, err := c.nodes[leader].Truncate(c.states[leader].Applied(), Keep{})
			if complete != want || err != nil {
				t.Errorf("after %s Truncate returned %v, %v, want %v",
					c.nodes[leader].opts.Elapsed(), complete, err, want)
			}
		}

		for range 3 {
			c.partition(behind, []string{leader}, true)
			truncate(false)
			c.partition(behind, []string{leader}, false)
			advance(maxHoldTime + time.Minute)
		}

		c.partition(behind, []string{leader}, true)
		for range 2 {
			truncate(false)
			ahead.Add(int64(holdAckTimeout) / 2)
		}

		c.nodes[leader].progress.recordAck(behind, 0, true) // responds without making progress
		ahead.Add(int64(maxHoldTime))
		c.nodes[leader].progress.recordAck(behind, 0, true)
		truncate(true)
		time.Sleep(time.Second)

		// A second follower gets its own hold, although the first follower's hold has expired.
		c.partition(other, []string{leader}, true)
		truncate(false)
		c.partition(other, []string{leader}, false)
		c.partition(behind, []string{leader}, false)
	})
}

// TestLogIsKeptAfterSentSnapshot checks that the leader keeps the entries after a sent snapshot
// while the follower still verifies the snapshot. Otherwise the follower would need another
// snapshot, again and again.
func TestLogIsKeptAfterSentSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		start := time.Now()
		needed := make(chan struct{})
		c := newClusterWith(t, 3, func(_ string, _ *peer.Options, o *Options) {
			o.NeedSnapshot = sync.OnceFunc(func() { close(needed) })
			o.Elapsed = func() time.Duration { return time.Since(start) + time.Duration(ahead.Load()) }
		})
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		behind, node := c.others(leader)[0], c.nodes[leader]

		truncate := func() (at uint64, complete bool) {
			for n := range 5 {
				if err := c.push(leader, fmt.Sprint(n)); err != nil {
					t.Fatal(err)
				}
			}
			at = c.states[leader].Applied()
			complete, err := node.Truncate(at, Keep{})
			if err != nil {
				t.Fatal(err)
			}
			return at, complete
		}

		c.partition(behind, []string{leader}, true)
		if _, complete := truncate(); complete {
			t.Fatal("the log is not kept at all")
		}

		ahead.Add(int64(maxHoldTime))
		time.Sleep(time.Second)
		node.progress.recordAck(behind, 0, true)
		at, complete := truncate()
		if !complete {
			t.Fatal("the log is kept for longer than the limit")
		}

		c.partition(behind, []string{leader}, false)
		<-needed
		node.KeepLogFor(behind, at)
		time.Sleep(time.Second)
		if _, complete := truncate(); complete || node.Status().FirstLog > at {
			t.Errorf("the log begins at entry %d, and node %s has a snapshot of entry %d",
				node.Status().FirstLog, behind, at)
		}
	})
}

// TestWipedNodeIsReportedAsLagging checks that the leader reports the true lag of a wiped node. The
// node had the whole log, and comes back with an empty, slow disk.
func TestWipedNodeIsReportedAsLagging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		for i := range 50 {
			if err := c.push(leader, fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
		}

		lost := c.others(leader)[0]
		time.Sleep(time.Second)
		c.stop(lost)
		c.stores[lost], c.states[lost] = newMemStore(), &fakeState{}
		release := c.stores[lost].blockWrites()
		c.start(lost, false)
		time.Sleep(5 * time.Second)
		if m, ok := findMember(c.nodes[leader].Membership(), int(lost[0]-'0')); !ok || !*m.Live || *m.Lag < 40 {
			t.Errorf("wiped node %s: matched %d, live %v, lag %d; want live and a lag of at least 40",
				lost, *m.Matched, *m.Live, *m.Lag)
		}

		release()
		time.Sleep(15 * time.Second)
		if m, _ := findMember(c.nodes[leader].Membership(), int(lost[0]-'0')); *m.Lag > 2 {
			t.Errorf("lag is still %d after catching up", *m.Lag)
		}
	})
}
