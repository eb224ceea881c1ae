package crashwal

import (
	"io"

	"github.com/hashicorp/raft"
)

// Store is a raft log together with raft's stable values.
type Store interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// DelayedStore calls Wait before it writes entries or a number. Unlike the hook of an FS, Wait runs
// outside raft-wal's locks, so a synctest bubble can advance its clock while a write hangs.
type DelayedStore struct {
	Store
	Wait func()
}

// StoreLogs waits, and then stores the entries.
func (s DelayedStore) StoreLogs(entries []*raft.Log) error {
	s.Wait()
	return s.Store.StoreLogs(entries)
}

// SetUint64 waits, and then stores the number.
func (s DelayedStore) SetUint64(key []byte, value uint64) error {
	s.Wait()
	return s.Store.SetUint64(key, value)
}

// TruncateTail removes the entries from an index to the end.
func (s DelayedStore) TruncateTail(from uint64) error { return truncateTail(s.Store, from) }

// truncateTail calls the optional method of a raftlog store. A wrapper that hid it would stop every
// follower whose last entries a new leader overwrites.
func truncateTail(s Store, from uint64) error {
	return s.(interface{ TruncateTail(from uint64) error }).TruncateTail(from)
}
