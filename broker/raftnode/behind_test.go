package raftnode

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
	"queen/internal/record"
)

// TestFullDiskAfterTailTruncationIsFatal checks a follower that has deleted the overruled end of
// its log, and then meets a full disk before it has stored the new entries. raft would go on with a
// wrong view of the log, so the node ends. After a restart it catches up with the others.
func TestFullDiskAfterTailTruncationIsFatal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fatal := make(chan error, 3)
		c := newClusterWith(t, 3, func(_ string, _ *peer.Options, o *Options) {
			o.Fatal = func(err error) { fatal <- err }
		})
		defer c.stopAll()
		old := c.waitForLeader(c.ids()...)
		if err := c.push(old, "before"); err != nil {
			t.Fatal(err)
		}
		others := c.others(old)
		c.partition(old, others, true)
		for i := range 10 {
			go func() {
				if err := c.push(old, fmt.Sprint("overruled ", i)); err == nil {
					t.Error("acknowledged without a majority")
				}
			}()
		}
		next := c.waitForLeader(others...)
		for _, id := range others {
			if err := c.push(id, "meanwhile "+id); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(10 * time.Second)
		full := error(syscall.ENOSPC)
		c.stores[old].fail.Store(&full)
		c.partition(old, others, false)
		select {
		case err := <-fatal:
			if !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("it ended with %v", err)
			}
		case <-time.After(20 * time.Second):
			t.Error("the node goes on with a log of which it does not know the end")
		}
		c.stores[old].fail.Store(nil) // there is room again
		c.stop(old)
		c.start(old, false)
		time.Sleep(20 * time.Second)
		synctest.Wait()
		if got, want := c.states[old].pushed(), c.states[next].pushed(); !slices.Equal(got, want) ||
			!slices.Contains(want, "meanwhile "+others[0]) {
			t.Errorf("after a restart node %s applied %q, the others %q", old, got, want)
		}
		if len(fatal) > 0 {
			t.Errorf("fatal: %v", <-fatal)
		}
	})
}

// TestAppendEntriesSizeIsBounded checks that one call carries at most 8 MiB of entries, or
// a single larger entry, and that the follower gets all of them.
func TestAppendEntriesSizeIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		offline := c.others(leader)[0]
		time.Sleep(time.Second)
		c.stop(offline)
		const mib = 1 << 20
		for i, size := range []int{3 * mib, 3 * mib, 3 * mib, 3 * mib, 9 * mib, 3 * mib, 1, 2} {
			if err := c.push(leader, strings.Repeat(string(rune('a'+i)), size)); err != nil {
				t.Fatal(err)
			}
		}
		c.stores[offline].maxWriteBytes.Store(0)
		c.start(offline, false)
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got, want := c.states[offline].pushed(), c.states[leader].pushed(); !slices.Equal(got, want) ||
			len(want) != 8 {
			t.Errorf("the follower has %d commands, the leader %d", len(got), len(want))
		}
		if maxBytes := c.stores[offline].maxWriteBytes.Load(); maxBytes < 9*mib || maxBytes > 9*mib+1000 {
			t.Errorf("one call carried %d bytes of entries", maxBytes)
		}
		c.stop(offline)
		for i := range 6 {
			if err := c.push(leader, strings.Repeat(fmt.Sprint(i), 3*mib)); err != nil {
				t.Fatal(err)
			}
		}
		c.stores[offline].maxWriteBytes.Store(0)
		c.start(offline, false)
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if maxBytes := c.stores[offline].maxWriteBytes.Load(); maxBytes < 3*mib || maxBytes > maxAppendBytes {
			t.Errorf("one call carried %d bytes of entries", maxBytes)
		}
		if got := len(c.states[offline].pushed()); got != 14 {
			t.Errorf("the follower has %d commands of 14", got)
		}
	})
}

// TestNewLeaderDelaysClockJump checks a node whose wall clock jumps ahead by an hour while it
// follows. When it becomes the leader, its clock is trusted after 60 s, not at once.
func TestNewLeaderDelaysClockJump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead [4]atomic.Int64
		start := time.Now()
		c := newClusterWith(t, 3, func(id string, _ *peer.Options, o *Options) {
			o.Now = func() time.Time { return time.Now().Add(time.Duration(ahead[id[0]-'0'].Load())) }
			o.Elapsed = func() time.Duration { return time.Since(start) }
		})
		defer c.stopAll()
		first := c.waitForLeader(c.ids()...)
		for _, id := range c.ids() {
			c.waitCaughtUp(id)
		}
		if err := c.push(first, "before"); err != nil {
			t.Fatal(err)
		}
		for _, id := range c.others(first) {
			ahead[id[0]-'0'].Store(int64(time.Hour))
		}
		c.stop(first)
		next := c.waitForLeader(c.ids()...)
		led := time.Now()
		for time.Since(led) < 70*time.Second {
			if err := c.push(next, "after"); err != nil {
				t.Fatal(err)
			}
			off := time.Duration(c.states[next].Now()-record.Micros(time.Now().UnixMicro())) * time.Microsecond
			switch since := time.Since(led); {
			case since < jumpConfirmDelay-time.Second && off > jumpThreshold:
				t.Fatalf("after %s of leading the log clock is %s ahead", since, off)
			case since > jumpConfirmDelay+5*time.Second && off < time.Hour-time.Minute:
				t.Fatalf("after %s of leading its wall clock is not believed: %s", since, off)
			}
			time.Sleep(time.Second)
		}
	})
}

// TestFullDiskLeavesMembershipUnchanged checks a leader whose disk is full when it changes the
// members. raft takes the change as made, so the node ends. After a restart it has the members that
// its log names.
func TestFullDiskLeavesMembershipUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fatal := make(chan error, 3)
		c := newClusterWith(t, 3, func(_ string, _ *peer.Options, o *Options) {
			o.Fatal = func(err error) { fatal <- err }
		})
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		for _, id := range c.ids() {
			c.waitCaughtUp(id)
		}
		full := error(syscall.ENOSPC)
		c.stores[leader].fail.Store(&full)
		other := c.others(leader)[0]
		if m, err := c.nodes[leader].ChangeMembership(t.Context(), Change{
			Op: OpRemove, IDs: []int{numericID(raft.ServerID(other))},
		}); err == nil {
			t.Errorf("node %s is removed: %+v", other, m)
		}
		c.stores[leader].fail.Store(nil) // there is room again
		if len(fatal) > 0 {
			<-fatal
			c.stop(leader)
			c.start(leader, false)
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		for _, id := range c.ids() {
			if m := c.nodes[id].Membership(); len(m.Voters) != 3 || m.ChangeInFlight {
				t.Errorf("nobody was removed, and node %s knows the voters %v, a change is in flight: %v",
					id, m.Voters, m.ChangeInFlight)
			}
		}
		if len(fatal) > 0 {
			t.Errorf("fatal: %v", <-fatal)
		}
	})
}
