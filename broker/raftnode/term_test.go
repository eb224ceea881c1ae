package raftnode

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"queen/broker/raftlog"
)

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

// TestStableStoreFailureStopsNode checks that a node ends with an error if the disk fails to store
// a term or a vote. It must neither panic nor hang. If there is no room for a vote, the node does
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
