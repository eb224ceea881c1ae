package raftnode

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/peer"
)

// TestEachHoldHasItsTime checks how long the log is kept for followers: for one that is briefly
// behind, each time that the log is to be truncated, and for one that gets nothing, for ten
// minutes.
func TestEachHoldHasItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		began := time.Now()
		c := newClusterOf(t, 5, func(_ string, _ *peer.Options, o *Options) {
			o.Elapsed = func() time.Duration { return time.Since(began) + time.Duration(ahead.Load()) }
		})
		defer c.stopAll()
		leader := c.leader(c.ids()...)
		behind, other := c.others(leader)[0], c.others(leader)[1]
		later := func(by time.Duration) {
			ahead.Add(int64(by))
			time.Sleep(time.Second) // those that can answer do
		}
		cut := func(want bool) {
			t.Helper()
			for n := range 5 {
				if err := c.push(leader, fmt.Sprint(n)); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(100 * time.Millisecond) // those that can get the entries have them
			if whole, err := c.nodes[leader].Truncate(c.tapes[leader].Applied()); whole != want || err != nil {
				t.Errorf("after %s the log is cut: %v, %v, want %v", c.nodes[leader].o.Elapsed(), whole, err, want)
			}
		}
		for range 3 {
			c.cut(behind, []string{leader}, true)
			cut(false)
			c.cut(behind, []string{leader}, false)
			later(holdLimit + time.Minute)
		}
		c.cut(behind, []string{leader}, true)
		for range 2 {
			cut(false)
			ahead.Add(int64(liveWithin) / 2)
		}
		c.nodes[leader].followers.note(behind, 0, true) // it answers, and gets nothing
		ahead.Add(int64(holdLimit))
		c.nodes[leader].followers.note(behind, 0, true)
		cut(true)
		time.Sleep(time.Second)
		// briefly behind: it has its own time, although the other has used up its own
		c.cut(other, []string{leader}, true)
		cut(false)
		c.cut(other, []string{leader}, false)
		c.cut(behind, []string{leader}, false)
	})
}

// late is an owner with a snapshot. A node that gets it does not confirm it before it is told to.
type late struct {
	noSnapshots
	index  atomic.Uint64 // 0 = there is none yet
	point  Point
	whole  chan struct{} // one has arrived
	answer chan struct{} // closed = it is confirmed
}

func (l *late) Newest() (uint64, Point, int64, bool) {
	index := l.index.Load()
	return index, l.point, 3, index > 0
}
func (l *late) Send(uint64) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader("all")), nil
}
func (l *late) Receive(uint64, Point) (Arrival, error) { return l, nil }
func (l *late) Write(b []byte) (int, error)            { return len(b), nil }
func (l *late) Drop() error                            { return nil }
func (l *late) Keep() error {
	select {
	case l.whole <- struct{}{}:
	default:
	}
	<-l.answer
	return errNoStream
}

// TestTheLogIsKeptBehindASnapshotThatWasSent checks that the log after a snapshot is kept while the
// follower still examines it. Otherwise the follower would need another snapshot, again and again.
func TestTheLogIsKeptBehindASnapshotThatWasSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		began := time.Now()
		s := &late{whole: make(chan struct{}, 1), answer: make(chan struct{})}
		c := newClusterOf(t, 3, func(_ string, _ *peer.Options, o *Options) {
			o.Snapshots = s
			o.Elapsed = func() time.Duration { return time.Since(began) + time.Duration(ahead.Load()) }
		})
		defer c.stopAll()
		defer close(s.answer)
		leader := c.leader(c.ids()...)
		behind, node := c.others(leader)[0], c.nodes[leader]
		cut := func() (at uint64, whole bool) {
			for n := range 5 {
				if err := c.push(leader, fmt.Sprint(n)); err != nil {
					t.Fatal(err)
				}
			}
			at = c.tapes[leader].Applied()
			whole, err := node.Truncate(at)
			if err != nil {
				t.Fatal(err)
			}
			return at, whole
		}
		c.cut(behind, []string{leader}, true)
		if _, whole := cut(); whole {
			t.Fatal("the log is not kept at all")
		}
		ahead.Add(int64(holdLimit))
		time.Sleep(time.Second)
		node.followers.note(behind, 0, true)
		at, whole := cut()
		if !whole {
			t.Fatal("the log is kept for longer than the limit")
		}
		var err error
		if s.point, err = node.Point(at); err != nil {
			t.Fatal(err)
		}
		s.index.Store(at)
		c.cut(behind, []string{leader}, false)
		<-s.whole
		time.Sleep(time.Second)
		if _, whole := cut(); whole || node.Status().FirstLog > at {
			t.Errorf("the log begins at entry %d, and node %s has a snapshot of entry %d",
				node.Status().FirstLog, behind, at)
		}
	})
}
