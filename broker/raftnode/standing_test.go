package raftnode

import (
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/broker/raftlog"
)

// readCounter counts the entries that are read from a log.
type readCounter struct {
	*memStore
	reads atomic.Int64
}

func (s *readCounter) GetLog(index uint64, into *raft.Log) error {
	s.reads.Add(1)
	return s.memStore.GetLog(index, into)
}

func filledStore(t *testing.T, entries int) (*memStore, *fakeState) {
	t.Helper()
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))
	for i := range entries {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte{byte(i)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	return s, m
}

// TestStartupReadsOnlyUnappliedEntries checks that a start reads little more than the entries that
// the state lacks, however long the log is.
func TestStartupReadsOnlyUnappliedEntries(t *testing.T) {
	s, m := filledStore(t, 300)
	for _, misses := range []uint64{0, 7} {
		again := &fakeState{applied: m.applied - misses, now: m.now}
		c := &readCounter{memStore: s}
		n := openNode(t, again, func(o *Options) {
			o.OpenStore = func(string) (raftlog.Store, error) { return c, nil }
			o.CacheBytes = -1
		})
		if got := c.reads.Load(); got > 2*int64(misses)+20 {
			t.Errorf("%d entries were read at the start of a state that misses %d of %d", got, misses, m.applied)
		}
		if _, err := n.Propose(t.Context(), command.KindPush, []byte("next")); err != nil {
			t.Fatal(err)
		}
		if seen := again.pushed(); len(seen) > int(misses)+1 || (len(seen) > 1) != (misses > 0) ||
			seen[len(seen)-1] != "next" {
			t.Errorf("applied %q", seen)
		}
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
		m = again
	}
}
