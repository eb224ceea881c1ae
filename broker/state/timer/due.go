package timer

import (
	"encoding/binary"
	"errors"

	"queen/broker/state/kv"
	"queen/stages/record"
)

// Position is a place in the index of a queue's timers, which is sorted by due time and key.
type Position struct {
	Due record.Micros
	Key string
}

func positionOf(entry []byte) Position {
	return Position{Due: record.Micros(binary.BigEndian.Uint64(entry[prefixLen:])), Key: string(entry[prefixLen+8:])}
}

// Exists reports whether a queue has a timer with this key and due time.
func Exists(store kv.Reader, q record.QueueID, at Position) (bool, error) {
	value, err := store.Get(dueKey(q, at.Due, at.Key))
	return value != nil, err
}

// FindDue returns up to limit timers of a queue that are due at now, earliest first. The search
// begins at from, and the queue must have no timer before that position. Pass the result first as
// from in the next call. first.Due is 0 if the queue has no timers.
func FindDue(
	store kv.Reader, q record.QueueID, from Position, now record.Micros, limit int,
) (due []Position, first Position, err error) {
	err = store.Scan(dueKey(q, from.Due, from.Key), prefix(tableDue, q+1), func(entry, _ []byte) bool {
		at := positionOf(entry)
		if len(due) == 0 {
			first = at
		}
		if at.Due > now {
			return false
		}
		due = append(due, at)
		return len(due) < limit
	})

	var stopped *kv.ScanLimitError
	switch {
	case !errors.As(err, &stopped):
		return due, first, err
	case stopped.Last == nil:
		first = from
	case len(due) == 0:
		first = positionOf(stopped.Last)
	}
	return due, first, nil
}
