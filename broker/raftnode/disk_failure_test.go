package raftnode

import (
	"context"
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
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
	"queen/internal/testutil/rounds"
	"queen/stages/sinkapi"
)

// A follower removes conflicting entries from the end of its log, and runs out of space before it
// has stored the leader's entries. raft's view of the log is then wrong, so the node must stop.
// After a restart it catches up.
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
				t.Errorf("fatal error is %v, want ENOSPC", err)
			}
		case <-time.After(20 * time.Second):
			t.Error("node kept running after the failed append")
		}

		c.stores[old].fail.Store(nil) // there is space again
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

// A leader runs out of space while storing a membership change. raft considers the change made, so
// the node stops. After a restart the node uses the membership in its log, which is unchanged.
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
			Op:  OpRemove,
			IDs: []int{numericID(raft.ServerID(other))},
		}); err == nil {
			t.Errorf("removing node %s succeeded on a full disk: %+v", other, m)
		}

		c.stores[leader].fail.Store(nil) // there is space again
		if len(fatal) > 0 {
			t.Logf("leader stopped: %v", <-fatal)
			c.stop(leader)
			c.start(leader, false)
		}

		time.Sleep(10 * time.Second)
		synctest.Wait()
		for _, id := range c.ids() {
			if m := c.nodes[id].Membership(); len(m.Voters) != 3 || m.ChangeInFlight {
				t.Errorf("node %s has voters %v, change in flight: %v; want 3 voters and no change",
					id, m.Voters, m.ChangeInFlight)
			}
		}
		if len(fatal) > 0 {
			t.Errorf("fatal: %v", <-fatal)
		}
	})
}

// On a hung disk each proposal fails after exactly 30 s: with an unknown outcome if the proposal
// had reached raft, otherwise with ErrNoLeader.
func TestProposeTimesOutOnHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newMemStore()
		fatal := func(err error) { t.Error("fatal:", err) }
		o := Options{Dir: "unused", NodeID: "1", Now: time.Now, Log: zerolog.Nop(), Fatal: fatal}
		withStore(s)(&o)
		n, err := Open(t.Context(), o, &fakeState{})
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()

		release := s.blockWrites()
		type end struct {
			err  error
			took time.Duration
		}
		ends := make(chan end)
		start := time.Now()
		for i := range 40 { // more than may be in flight
			go func() {
				_, err := n.Propose(context.Background(), command.KindPush, fmt.Appendf(nil, "%d", i))
				ends <- end{err: err, took: time.Since(start)}
			}()
			synctest.Wait()
		}

		unknown, rejected := 0, 0
		for range 40 {
			e := <-ends
			switch {
			case e.took != proposeTimeout:
				t.Errorf("returned after %s: %v", e.took, e.err)
			case errors.Is(e.err, sinkapi.ErrOutcomeUnknown):
				unknown++
			case errors.Is(e.err, ErrNoLeader):
				rejected++
			default:
				t.Errorf("unexpected error: %v", e.err)
			}
		}
		if unknown == 0 || unknown > 2*maxInflightEntries+1 || unknown+rejected != 40 {
			t.Errorf("%d unknown, %d rejected", unknown, rejected)
		}

		release()
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestNodeRecoversFromFullDisk(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))

	full := fmt.Errorf("write: %w", error(syscall.ENOSPC))
	s.fail.Store(&full)
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("first")); !errors.Is(err, raftlog.ErrDiskFull) ||
		!errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		t.Errorf("first command on a full disk: %v", err)
	}

	waitFor(t, func() bool { return !n.IsLeader() })
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("second")); !errors.Is(err, raftlog.ErrDiskFull) ||
		errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		t.Errorf("second command on a full disk: %v", err)
	}

	s.fail.Store(nil)
	waitFor(t, n.IsLeader)
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("third")); err != nil {
		t.Errorf("after freeing space: %v", err)
	}
	if got := m.pushed(); len(got) == 0 || got[len(got)-1] != "third" {
		t.Errorf("applied %q", got)
	}
}

// failingStableStore fails to store one of raft's values.
type failingStableStore struct {
	*memStore
	key      string
	err      error
	failures atomic.Int64 // number of failures to come
}

func (s *failingStableStore) Set(key, value []byte) error {
	if string(key) == s.key && s.failures.Add(-1) >= 0 {
		return s.err
	}
	return s.memStore.Set(key, value)
}

func (s *failingStableStore) SetUint64(key []byte, value uint64) error {
	if string(key) == s.key && s.failures.Add(-1) >= 0 {
		return s.err
	}
	return s.memStore.SetUint64(key, value)
}

// elect opens a node that already has a log, so that the failure happens in its election.
func elect(t *testing.T, s *failingStableStore) (*testNode, error) {
	t.Helper()
	m := &fakeState{}
	before, err := tryOpen(m, withStore(s.memStore))
	if err != nil {
		t.Fatal(err)
	}
	if err := before.Close(); err != nil {
		t.Fatal(err)
	}
	return tryOpen(m, func(o *Options) { o.OpenStore = func(string) (raftlog.Store, error) { return s, nil } })
}

// TestStableStoreFailureStopsNode checks that a node stops with an error if the disk fails to store
// a term or a vote. It must neither panic nor hang. If there is no space for a vote, the node does
// not vote, and tries again.
func TestStableStoreFailureStopsNode(t *testing.T) {
	for _, c := range []struct {
		key  string
		err  error
		ends bool
	}{
		{"CurrentTerm", syscall.EIO, true}, {"CurrentTerm", syscall.ENOSPC, true},
		{"LastVoteTerm", syscall.EIO, true}, {"LastVoteTerm", syscall.ENOSPC, false},
		{"LastVoteCand", syscall.EIO, true}, {"LastVoteCand", syscall.ENOSPC, false},
	} {
		t.Run(fmt.Sprintf("%s %v", c.key, c.err), func(t *testing.T) {
			s := &failingStableStore{memStore: newMemStore(), key: c.key, err: c.err}
			s.failures.Store(1)
			r, err := elect(t, s)
			if !c.ends {
				if err != nil {
					t.Fatal(err)
				}
				if err := r.Close(); err != nil {
					t.Error(err)
				}
				return
			}

			if !errors.Is(err, c.err) || !strings.Contains(err.Error(), "store "+c.key) {
				t.Fatalf("open: %v, want %v of %s", err, c.err, c.key)
			}
			if cause := <-r.fatal; !errors.Is(cause, c.err) {
				t.Errorf("fatal: %v", cause)
			}
		})
	}
}

// Appends fail while a follower's disk is full, and each time the leader retries from one entry
// earlier. Eventually it sends entries that the follower has truncated. The follower must still
// catch up once it has space again.
func TestFollowerWithATruncatedLogCatchesUpAfterAFullDisk(t *testing.T) {
	rounds.Slow(t)
	for _, fullFor := range []time.Duration{100 * time.Millisecond, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3)
			defer c.stopAll()
			leader := c.waitForLeader(c.ids()...)
			follower := c.others(leader)[0]

			for i := range 100 {
				if err := c.push(leader, fmt.Sprint("before ", i)); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Second)
			if _, err := c.nodes[follower].Truncate(c.states[follower].Applied(), Keep{}); err != nil {
				t.Fatal(err)
			}

			full := error(syscall.ENOSPC)
			c.stores[follower].fail.Store(&full)
			if err := c.push(leader, "meanwhile"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(fullFor)

			c.stores[follower].fail.Store(nil)
			time.Sleep(30 * time.Second)
			if got, want := c.states[follower].pushed(), c.states[leader].pushed(); !slices.Equal(got, want) {
				t.Errorf("disk full for %s: the follower has %d pushes, the leader %d", fullFor, len(got), len(want))
			}
		})
	}
}

func TestRequestIsMovedToTheStartOfATruncatedLog(t *testing.T) {
	store := raft.NewInmemStore()
	log := raftlog.New(store, raftlog.Options{Applied: func() uint64 { return 10 }})
	if err := log.StoreLogs([]*raft.Log{{Index: 10, Term: 2}, {Index: 11, Term: 2}}); err != nil {
		t.Fatal(err)
	}
	filter := rpcFilter{node: &Node{raftLog: log}}

	for _, c := range []struct {
		prev, last           uint64 // the request has the entries prev+1 to last
		wantPrev, wantCommit uint64
		wantEntries          int
	}{
		{prev: 0, last: 0, wantPrev: 0, wantCommit: 20}, // a heartbeat
		{prev: 0, last: 5, wantPrev: 10},                // entry 11 must not be committed without a comparison
		{prev: 5, last: 10, wantPrev: 10},
		{prev: 5, last: 12, wantPrev: 10, wantCommit: 20, wantEntries: 2},
		{prev: 10, last: 12, wantPrev: 10, wantCommit: 20, wantEntries: 2},
	} {
		req := raft.AppendEntriesRequest{PrevLogEntry: c.prev, PrevLogTerm: 2, LeaderCommitIndex: 20}
		for index := c.prev + 1; index <= c.last; index++ {
			req.Entries = append(req.Entries, &raft.Log{Index: index, Term: 2})
		}

		filter.skipTruncated(&req)
		if req.PrevLogEntry != c.wantPrev || req.PrevLogTerm != 2 || req.LeaderCommitIndex != c.wantCommit ||
			len(req.Entries) != c.wantEntries {
			t.Errorf("%+v: got %+v", c, req)
		}
	}
}
