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

// TruncateTail removes the entries from an index to the end.
func (s CorruptStore) TruncateTail(from uint64) error { return truncateTail(s.Store, from) }
