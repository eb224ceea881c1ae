package raftlog

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft"
)

// CurrentTermKey is the key under which raft stores its term.
const CurrentTermKey = "CurrentTerm"

// StableStore stores the term and vote for raft. raft panics if it cannot store a term, and only
// logs the error if it cannot store a vote. Either failure leaves the disk in an unknown state, so
// StableStore shuts the node down cleanly instead.
type StableStore struct {
	raft.StableStore
	fatal func(error)

	begun, finished atomic.Uint64 // writes; raft stores a term from two goroutines
}

// NewStableStore wraps the store of raft's term and vote. If a write fails in a way that raft
// cannot handle, the wrapper calls fatal and exits the calling goroutine.
func NewStableStore(store raft.StableStore, fatal func(error)) *StableStore {
	return &StableStore{StableStore: store, fatal: fatal}
}

// SetUint64 stores the current term or the term of a vote. It does not write the current term if
// the term is unchanged. At startup, raft sets the term that it has just read, and a failure of
// that write would make checkWrite exit the goroutine that starts the node.
func (s *StableStore) SetUint64(key []byte, value uint64) error {
	if current, err := s.GetUint64(key); err == nil && current == value && string(key) == CurrentTermKey {
		return nil
	}
	return s.checkWrite(key, s.write(func() error { return s.StableStore.SetUint64(key, value) }))
}

// Set stores the candidate that this node voted for.
func (s *StableStore) Set(key, value []byte) error {
	return s.checkWrite(key, s.write(func() error { return s.StableStore.Set(key, value) }))
}

// WriteSteps is like Log.WriteSteps, for the writes of the term and the vote.
func (s *StableStore) WriteSteps() uint64 {
	finished := s.finished.Load()
	return 2*finished + min(s.begun.Load()-finished, 1)
}

func (s *StableStore) write(store func() error) error {
	s.begun.Add(1)
	defer s.finished.Add(1)
	return store()
}

// checkWrite returns an error only if raft can handle it. The one such error is a full disk while
// storing a vote: raft then does not grant the vote. Any other error ends the calling goroutine,
// because raft would panic or continue as if nothing had happened. The goroutine's deferred calls
// still run, so raft can be shut down.
func (s *StableStore) checkWrite(key []byte, err error) error {
	if err == nil || (errors.Is(err, syscall.ENOSPC) && string(key) != CurrentTermKey) {
		return err
	}
	s.fatal(fmt.Errorf("raft log: store %s: %w", key, err))
	runtime.Goexit()
	return err
}
