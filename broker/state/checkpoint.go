package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/internal/record"
)

// Point describes how far the state in a folder is.
type Point struct {
	Applied uint64   // raft index of the last applied entry, 0 if the state is empty
	Seed    [16]byte // of the cluster; zeros until it is founded
	Tails   []QueueTail
}

// QueueTail is the end of a queue's log according to a state.
type QueueTail struct {
	Queue   record.QueueID
	Tail    segment.Tail
	Dropped segment.DroppedSet // segments below the tail that the state no longer needs
}

// Checkpoint makes everything durable that was applied when it was called. Then it copies the rows
// on disk to a new folder, as hard links and small files. The segments durably hold every frame
// that those rows name. Checkpoint may run concurrently with Apply, and delays it no longer than a
// flush does. The rows are those of some applied index; ReadPoint returns it.
func (s *State) Checkpoint(dir string) error {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.closed {
		return errors.New("checkpoint of the state: closed")
	}
	if err := s.flush(); err != nil { // pebble leaves out rows that are not flushed
		return err
	}
	if err := s.db.Checkpoint(dir); err != nil {
		return fmt.Errorf("checkpoint of the state: %w", err)
	}
	return nil
}

// ReadPoint says how far the state in a folder is. It changes nothing there except a lock file. A
// folder without a state counts as empty.
func ReadPoint(disk vfs.FS, dir string) (p Point, err error) {
	found, err := pebble.Peek(dir, disk)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !found.Exists {
		return p, nil
	}
	if err != nil {
		return p, fmt.Errorf("read state %s: %w", dir, damage(err))
	}
	db, err := pebble.Open(dir, &pebble.Options{FS: disk, ReadOnly: true, Logger: quiet{fatal: func(error) {}},
		EventListener: &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}}})
	if err != nil {
		return p, fmt.Errorf("read state %s: %w", dir, damage(err))
	}
	if err = errors.Join(readPoint(db, &p), db.Close()); err != nil {
		return p, fmt.Errorf("read state %s: %w", dir, err)
	}
	return p, nil
}

func readPoint(db *pebble.DB, p *Point) error {
	row, err := get(db, []byte{tableMeta})
	if err != nil || row == nil {
		return err
	}
	m, err := decodeMeta(row)
	if err != nil {
		return fmt.Errorf("meta row: %w", err)
	}
	p.Applied = m.applied
	p.Seed = m.seed
	var fault error
	err = scan(db, []byte{tableTail}, []byte{tableTail + 1}, func(key, row []byte) bool {
		if len(key) != 9 {
			fault = fmt.Errorf("row %q: bad key", key)
			return false
		}
		tail, _, err := decodeTail(row)
		if err != nil {
			fault = fmt.Errorf("row %q: %w", key, err)
			return false
		}
		t := QueueTail{Queue: record.QueueID(binary.BigEndian.Uint64(key[1:])), Tail: tail}
		t.Dropped, fault = readDropped(db, t.Queue)
		p.Tails = append(p.Tails, t)
		return fault == nil
	})
	return errors.Join(err, fault)
}

func readDropped(db *pebble.DB, id record.QueueID) (segment.DroppedSet, error) {
	row, err := get(db, queueKey(tableDropped, id))
	if err != nil || row == nil {
		return nil, err
	}
	return decodeDropped(row)
}
