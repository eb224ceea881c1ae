package crashwal

import (
	"github.com/hashicorp/raft"
)

// CorruptStore is a raft log in which one entry has changed since it was stored.
type CorruptStore struct {
	Store
	Index uint64
}

// GetLog reads one entry.
func (s CorruptStore) GetLog(index uint64, e *raft.Log) error {
	err := s.Store.GetLog(index, e)
	if index == s.Index {
		e.Term++
	}
	return err
}
