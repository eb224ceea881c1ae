package raftlog

import (
	"errors"
	"fmt"
	"runtime"
	"syscall"

	"github.com/hashicorp/raft"
)

// CurrentTermKey is the key under which raft stores its term.
const CurrentTermKey = "CurrentTerm"

// stableStore is the stable store that raft sees: term and vote. raft panics when it can't store a
// term, and only logs when it can't store a vote. After such an error it is unknown what the disk
// holds, so raft must not go on in either case: terms stops the node in order.
type stableStore struct {
	raft.StableStore
	fatal func(error)
}

// NewStableStore wraps the store of raft's term and vote. If a write fails in a way that raft
// cannot handle, the wrapper calls fatal and exits the calling goroutine.
func NewStableStore(store raft.StableStore, fatal func(error)) raft.StableStore {
	return &stableStore{StableStore: store, fatal: fatal}
}

// SetUint64 stores the term, or the term of a vote. It does not write a term again that is stored
// already: at boot raft sets the term that it has just read, and the booting goroutine has to
// return from here (see stored).
func (s *stableStore) SetUint64(key []byte, value uint64) error {
	if current, err := s.GetUint64(key); err == nil && current == value && string(key) == CurrentTermKey {
		return nil
	}
	return s.checkWrite(key, s.StableStore.SetUint64(key, value))
}

// Set stores who was voted for.
func (s *stableStore) Set(key, value []byte) error {
	return s.checkWrite(key, s.StableStore.Set(key, value))
}

// checkWrite returns an error only when raft can live with it: a vote that does not fit on a full
// disk is not given. Any other error ends the calling goroutine, because raft would panic or go on
// as if nothing had happened. Its deferred calls still run, so raft can be shut down.
func (s *stableStore) checkWrite(key []byte, err error) error {
	if err == nil || errors.Is(err, syscall.ENOSPC) && string(key) != CurrentTermKey {
		return err
	}
	s.fatal(fmt.Errorf("raft log: store %s: %w", key, err))
	runtime.Goexit()
	return err
}
