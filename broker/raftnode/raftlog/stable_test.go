package raftlog

import (
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// readOnlyStore fails every SetUint64.
type readOnlyStore struct{ raft.StableStore }

func (readOnlyStore) SetUint64([]byte, uint64) error { return syscall.EIO }

// At startup raft sets the term that it has just read. Skipping that write lets a node start on a
// full disk.
func TestUnchangedTermIsNotWritten(t *testing.T) {
	s := raft.NewInmemStore()
	if err := s.SetUint64([]byte(CurrentTermKey), 7); err != nil {
		t.Fatal(err)
	}
	stable := NewStableStore(readOnlyStore{StableStore: s}, func(err error) { t.Error(err) })
	if err := stable.SetUint64([]byte(CurrentTermKey), 7); err != nil {
		t.Error(err)
	}
}
