package state

import (
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/broker/state/timer"
	"queen/stages/record"
)

// To keep a counter exact, Apply looks up each entry that it replaces or deletes. These constants
// limit the lookups of one raft entry. Without a limit, deleting a thousand dead letters of 8 MB
// each would read 8 GB.
const (
	maxCounterReadBytes = 8 << 20
	minCounterReadBytes = 1 << 10 // each lookup counts as at least this many bytes
)

// entrySize is a number of pebble entries, and the length of their keys and values.
type entrySize struct{ entries, bytes int64 }

func (e *entrySize) add(entries, bytes int64) {
	e.entries += entries
	e.bytes += bytes
}

// entryCounter is the size of the entries that one tenant or queue has in one table.
//
// Sizes are not stored, so a scan has to measure the entries once (storage.go). From then on, Apply
// adds each entry that it writes. While the counter is exact, Apply also looks up and subtracts
// each entry that it replaces or deletes. A counter that is not exact stays too high until the next
// scan. A new counter is not exact, so there are no lookups for a tenant until the first call of
// State.Storage for that tenant.
//
// Counters are local to a node, and have no effect on the results of Apply.
type entryCounter struct {
	entrySize
	exact bool
}

// queueCounters has the counters of a queue.
type queueCounters struct{ letters, letterRecords, timers entryCounter }

// counterOf returns the counter for an entry, or nil if there is none.
func (s *State) counterOf(key []byte) *entryCounter {
	switch key[0] {
	case kv.Table, tableLost:
		t := s.storage.tenants[record.TenantID(key[1:])]
		switch {
		case t == nil:
			return nil
		case key[0] == kv.Table:
			return &t.documents
		}
		return &t.lost
	case consume.LetterTable, consume.LetterRecordTable, timer.Table:
		q := s.queues[record.QueueID(binary.BigEndian.Uint64(key[1:]))]
		switch {
		case q == nil:
			return nil
		case key[0] == consume.LetterTable:
			return &q.counters.letters
		case key[0] == consume.LetterRecordTable:
			return &q.counters.letterRecords
		}
		return &q.counters.timers
	}
	return nil
}

// countWrite updates the counter of an entry that is about to get this value. A nil value deletes
// the entry.
func (tx *transaction) countWrite(key, value []byte) error {
	c := tx.s.counterOf(key)
	if c == nil {
		return nil
	}

	if value != nil {
		c.add(1, int64(len(key)+len(value)))
	}
	c.exact = c.exact && tx.counterReadBytes < maxCounterReadBytes
	if !c.exact {
		return nil
	}

	old, closer, err := tx.docs.Get(key)
	tx.counterReadBytes += max(len(old), minCounterReadBytes)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return wrapCorruption(err)
	}
	c.add(-1, -int64(len(key)+len(old)))
	return closer.Close()
}

// countDeleteRange marks a counter as inexact, because a range of its entries is being deleted.
// lower is the first key of the range.
func (tx *transaction) countDeleteRange(lower []byte) {
	c := tx.s.counterOf(lower)
	if c != nil {
		c.exact = false
	}
}
