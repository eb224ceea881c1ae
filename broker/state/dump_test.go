package state

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// Dump writes all rows in key order. It flushes first, because H and R rows depend on the flushes,
// and all others only on the entries.
func (s *State) Dump() (string, error) {
	if err := s.Flush(); err != nil {
		return "", err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	var b strings.Builder
	err := scan(s.db, nil, nil, func(key, value []byte) bool {
		fmt.Fprintf(&b, "%c %x = %x\n", key[0], key[1:], value)
		return true
	})
	return b.String(), err
}

// DumpShared is Dump without the rows that each node decides by itself.
func (s *State) DumpShared() (string, error) {
	var b strings.Builder
	_, err := s.Shared(func(key, value []byte) { fmt.Fprintf(&b, "%c %x = %x\n", key[0], key[1:], value) })
	return b.String(), err
}

// MaxRecent sets when ids become rows: when more than this number are only in RAM, or when their
// frames have more than this number of bytes.
func (s *State) MaxRecent(ids int, bytes int64) { s.maxRecent, s.maxRecentBytes = ids, bytes }

// FlushRows flushes only pebble, as it does by itself when its memory is full.
func (s *State) FlushRows() error { return s.flushRows() }

// BlocksRead returns the number of row blocks read so far, from disk or cache.
func (s *State) BlocksRead() int64 {
	cache := s.db.Metrics().BlockCache
	return cache.Hits + cache.Misses
}

// LoadFilters sets the number of ids that a boot reads. The filters of the others are built in the
// background. Call it before Begin.
func (s *State) LoadFilters(ids int) { s.loadFilters = ids }

// Refilled waits until no more filters are being built, and reports whether a queue lacks one.
func (s *State) Refilled() (lacks bool) {
	s.refills.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, q := range s.queues {
		lacks = lacks || q.ids.Missing(s.oldestIDs(q))
	}
	return lacks
}

// Spoil overwrites the last row of a table, and flushes.
func (s *State) Spoil(table byte, row []byte) error {
	var last []byte
	err := s.rows([]byte{table}, []byte{table + 1}, func(key, _ []byte) bool { last = bytes.Clone(key); return true })
	return errors.Join(err, s.db.Set(last, row, pebble.NoSync), s.Flush())
}
