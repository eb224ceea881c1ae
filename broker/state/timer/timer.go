// Package timer stores records that are pushed later (docs/consumers.md). It is part of the state
// machine, so it is deterministic. broker/state/fire.go pushes the timers that are due, and decides
// the order among queues.
//
// A timer belongs to a queue and has a key that is unique in that queue. A timer is stored as two
// entries: the timer itself, and an entry in an index by due time.
//
// Tests: go test ./broker ./broker/state ./broker/api -run Timer
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package timer

import (
	"encoding/binary"
	"errors"
	"fmt"

	"queen/broker/kafka/eventtime"
	"queen/broker/state/kv"
	"queen/broker/wire"
	"queen/stages/record"
)

// Table bytes of the state entries that this package owns.
const (
	tableTimer = 'J'
	tableDue   = 'Y'

	formatVersion = 1
	prefixLen     = 1 + 8 // table and queue
)

// Table is the first byte of the keys of timers. The queue's ID comes next.
const Table = tableTimer

// Timer is a record that waits for its due time.
type Timer struct {
	Key       string
	Due       record.Micros // on the log clock, so downtime of the cluster counts toward the delay
	Partition string
	Flags     uint32            // the record.Header flags that the record gets when it is pushed
	Times     eventtime.Summary // covers the record
	Block     []byte            // the one record, encoded as it will be stored
}

func prefix(table byte, q record.QueueID) []byte {
	return binary.BigEndian.AppendUint64([]byte{table}, uint64(q))
}

func timerKey(q record.QueueID, key string) []byte { return append(prefix(tableTimer, q), key...) }

func dueKey(q record.QueueID, due record.Micros, key string) []byte {
	return append(binary.BigEndian.AppendUint64(prefix(tableDue, q), uint64(due)), key...)
}

func decode(key string, value []byte) (*Timer, error) {
	r := wire.NewEntryReader(value, formatVersion)
	t := &Timer{Key: key, Due: record.Micros(r.I64()), Partition: r.String(), Flags: r.U32()}
	t.Times = eventtime.ReadSummary(r)
	t.Block = r.Bytes()
	if err := r.End(); err != nil {
		return nil, fmt.Errorf("timer %q: %w", key, err)
	}
	return t, nil
}

// Find returns a timer, or nil.
func Find(store kv.Reader, q record.QueueID, key string) (*Timer, error) {
	value, err := store.Get(timerKey(q, key))
	if value == nil {
		return nil, err
	}
	return decode(key, value)
}

// List calls fn for the timers in the byte order of their keys, starting after the given key, until
// fn returns false. The Block of a timer is only valid during the call.
func List(store kv.Reader, q record.QueueID, after string, fn func(*Timer) bool) error {
	var decodeErr error
	err := store.Scan(timerKey(q, after+"\x00"), prefix(tableTimer, q+1), func(key, value []byte) bool {
		var t *Timer
		t, decodeErr = decode(string(key[prefixLen:]), value)
		return decodeErr == nil && fn(t)
	})
	return errors.Join(err, decodeErr)
}

// Put stores a timer. No timer with the same key may exist.
func Put(tx kv.Tx, q record.QueueID, t *Timer) error {
	value := binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(t.Due))
	value = binary.BigEndian.AppendUint32(wire.AppendString(value, t.Partition), t.Flags)
	value = t.Times.AppendTo(value)
	return errors.Join(
		tx.Set(timerKey(q, t.Key), wire.AppendBytes(value, t.Block)),
		tx.Set(dueKey(q, t.Due, t.Key), []byte{formatVersion}))
}

// Take removes a timer and returns it, or nil if there is none.
func Take(tx kv.Tx, q record.QueueID, key string) (*Timer, error) {
	t, err := Find(tx, q, key)
	if t == nil {
		return nil, err
	}
	return t, errors.Join(tx.Delete(timerKey(q, key)), tx.Delete(dueKey(q, t.Due, key)))
}

// First returns the position of the earliest timer of a queue. Due is 0 if there is none.
func First(store kv.Reader, q record.QueueID) (first Position, err error) {
	err = store.Scan(prefix(tableDue, q), prefix(tableDue, q+1), func(entry, _ []byte) bool {
		first = positionOf(entry)
		return false
	})
	return first, err
}

// DeleteAll removes all timers of a queue.
func DeleteAll(deleteRange func(lower, upper []byte) error, q record.QueueID) error {
	return errors.Join(
		deleteRange(prefix(tableTimer, q), prefix(tableTimer, q+1)),
		deleteRange(prefix(tableDue, q), prefix(tableDue, q+1)))
}
