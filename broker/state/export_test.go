package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/state/kv"
)

// Dump returns all pebble entries in key order. It flushes first, because only a flush brings the
// partition entries up to date.
func (s *State) Dump() (string, error) {
	if err := s.Flush(); err != nil {
		return "", err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	var b strings.Builder
	err := scan(dbOf(s), nil, nil, func(key, value []byte) bool {
		fmt.Fprintf(&b, "%c %x = %x\n", key[0], key[1:], value)
		return true
	})
	return b.String(), err
}

// DumpReplicated is like Dump but omits node-local data.
func (s *State) DumpReplicated() (string, error) {
	var b strings.Builder
	_, err := s.ScanReplicated(func(key, value []byte) { fmt.Fprintf(&b, "%c %x = %x\n", key[0], key[1:], value) })
	return b.String(), err
}

// SearchExpired runs the search of PrepareExpire with the given limit on iterator steps.
func (s *State) SearchExpired(cursor *ExpiryCursor, steps int) (found []kv.DocumentID, more bool, err error) {
	return cursor.next(&limitedReader{from: dbOf(s), steps: steps}, s.meta.ttlNow)
}

// MaxNamedLosses exports maxNamedLosses.
const MaxNamedLosses = maxNamedLosses

// SetMaxRecent overrides maxRecent and maxRecentBytes.
func (s *State) SetMaxRecent(ids int, bytes int64) { s.maxRecent, s.maxRecentBytes = ids, bytes }

// SetMaxProducers lowers the limit on the producers of a tenant.
func (s *State) SetMaxProducers(n int64) { s.maxProducers = n }

// SetMaxOpenAppends lowers the limit on the appends in open segments.
func (s *State) SetMaxOpenAppends(n int) { s.maxOpenAppends = n }

// FlushDB flushes only pebble. It imitates the flush that pebble starts when a memtable is full.
func (s *State) FlushDB() error { return s.flushDB() }

// FlushAround is like Flush, but calls fn after the heads were copied and before they are written.
func (s *State) FlushAround(fn func()) error {
	heads, err := s.beginFlush()
	fn()
	return errors.Join(err, writeHeads(&s.heads, dbOf(s), heads), s.flushDB())
}

// BlocksRead returns how much Get and iterators have read so far, from disk or cache, in blocks of
// 4 KiB. It leaves out compactions, which run at times that a test cannot know.
func (s *State) BlocksRead() int64 {
	var total uint64
	for _, c := range dbOf(s).Metrics().CategoryStats {
		if c.Category.String() != string(compactionCategory) {
			total += c.CategoryStats.BlockBytes
		}
	}
	return int64(total+4095) / 4096
}

// PinEntries keeps compactions from removing the current entries, until the result is closed.
func (s *State) PinEntries() io.Closer { return dbOf(s).NewSnapshot() }

// SetMaxStartupIDs overrides maxStartupIDs. Call it before Recover.
func (s *State) SetMaxStartupIDs(ids int) { s.maxStartupIDs = ids }

// MissingFilterAfterRebuild waits for all rebuilds of Bloom filters to end, and reports whether
// some queue still lacks a filter.
func (s *State) MissingFilterAfterRebuild() (lacks bool) {
	s.rebuilds.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, q := range s.queues {
		lacks = lacks || q.ids.HasMissingFilter(s.oldestDedupBucket(q))
	}
	return lacks
}

// CorruptLastEntry overwrites the last entry of a table, and flushes.
func (s *State) CorruptLastEntry(table byte, value []byte) error {
	var last []byte
	err := s.scanIDs([]byte{table}, []byte{table + 1}, func(key, _ []byte) bool {
		last = bytes.Clone(key)
		return true
	})
	return errors.Join(err, dbOf(s).Set(last, value, pebble.NoSync), s.Flush())
}
