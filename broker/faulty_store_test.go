package broker

import (
	"github.com/hashicorp/raft"

	"queen/broker/raftnode/raftlog"
)

// delayedStore calls Wait before it writes entries or a number. Unlike the hook of a crashwal.FS,
// Wait runs outside raft-wal's locks, so a synctest bubble can advance its clock while a write hangs.
type delayedStore struct {
	raftlog.Store
	Wait func()
}

// StoreLogs waits, and then stores the entries.
func (s delayedStore) StoreLogs(entries []*raft.Log) error {
	s.Wait()
	return s.Store.StoreLogs(entries)
}

// SetUint64 waits, and then stores the number.
func (s delayedStore) SetUint64(key []byte, value uint64) error {
	s.Wait()
	return s.Store.SetUint64(key, value)
}

// TruncateTail removes the entries from an index to the end.
func (s delayedStore) TruncateTail(from uint64) error { return truncateTail(s.Store, from) }

// truncateTail calls the optional method of a raftlog store. A wrapper that hid it would stop every
// follower whose last entries a new leader overwrites.
func truncateTail(s raftlog.Store, from uint64) error {
	return s.(interface{ TruncateTail(from uint64) error }).TruncateTail(from)
}

// corruptStore is a raft log in which one entry has changed since it was stored.
type corruptStore struct {
	raftlog.Store
	Index uint64
}

// GetLog reads one entry.
func (s corruptStore) GetLog(index uint64, e *raft.Log) error {
	err := s.Store.GetLog(index, e)
	if index == s.Index {
		e.Term++
	}
	return err
}

// TruncateTail removes the entries from an index to the end.
func (s corruptStore) TruncateTail(from uint64) error { return truncateTail(s.Store, from) }
