package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// Position describes the progress of the state stored in a directory.
type Position struct {
	Applied   uint64   // index of the last applied raft entry, 0 if the state is empty
	ClusterID [16]byte // zero until the cluster is bootstrapped
	Tails     []QueueTail
}

// QueueTail says where a queue's segment files end, according to a state.
type QueueTail struct {
	Queue   record.QueueID
	Tail    segment.Tail
	Dropped segment.DroppedSet // earlier segments that the state no longer needs
	Removed retention.Removed
}

// Checkpoint flushes everything applied so far and writes a pebble checkpoint (hard links and small
// files) to a new directory. Every record that the checkpoint refers to is durable. Checkpoint may
// run concurrently with Apply, and delays Apply no longer than a flush does. ReadPosition returns
// the applied index of the checkpoint.
func (s *State) Checkpoint(dir string) error {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.closed {
		return errors.New("checkpoint state: closed")
	}
	if err := s.flush(); err != nil { // a checkpoint contains only flushed entries
		return err
	}
	if err := dbOf(s).Checkpoint(dir); err != nil {
		return fmt.Errorf("checkpoint state: %w", err)
	}
	return nil
}

// ReadPosition returns the position of the state in dir, modifying nothing but a lock file. A
// directory without a state counts as empty.
func ReadPosition(disk vfs.FS, dir string) (p Position, err error) {
	found, err := pebble.Peek(dir, disk)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && !found.Exists) {
		return p, nil
	}
	if err != nil {
		return p, fmt.Errorf("read state %s: %w", dir, wrapCorruption(err))
	}

	db, err := pebble.Open(dir, &pebble.Options{
		FS:            disk,
		ReadOnly:      true,
		MaxOpenFiles:  1, // pebble raises this to its minimum
		Logger:        quietLogger{fatal: func(error) {}},
		EventListener: &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}},
	})
	if err != nil {
		return p, fmt.Errorf("read state %s: %w", dir, wrapCorruption(err))
	}

	if err = errors.Join(readPosition(db, &p), db.Close()); err != nil {
		return p, fmt.Errorf("read state %s: %w", dir, err)
	}
	return p, nil
}

func readPosition(db *pebble.DB, p *Position) error {
	value, err := get(db, []byte{tableMeta})
	if err != nil || value == nil {
		return err
	}
	m, err := decodeMeta(value)
	if err != nil {
		return fmt.Errorf("meta entry: %w", err)
	}
	p.Applied = m.applied
	p.ClusterID = m.clusterID

	var visitErr error
	err = scan(db, []byte{tableTail}, []byte{tableTail + 1}, func(key, value []byte) bool {
		if len(key) != 9 {
			visitErr = fmt.Errorf("entry %q: bad key", key)
			return false
		}
		tail, _, err := decodeTail(value)
		if err != nil {
			visitErr = fmt.Errorf("entry %q: %w", key, err)
			return false
		}

		t := QueueTail{Queue: record.QueueID(binary.BigEndian.Uint64(key[1:])), Tail: tail}
		t.Dropped, visitErr = readDropped(db, t.Queue)
		if visitErr == nil {
			t.Removed, visitErr = readRemoved(db, t.Queue)
		}
		p.Tails = append(p.Tails, t)
		return visitErr == nil
	})
	return errors.Join(err, visitErr)
}

func readDropped(db *pebble.DB, id record.QueueID) (segment.DroppedSet, error) {
	value, err := get(db, queueKey(tableDropped, id))
	if err != nil || value == nil {
		return nil, err
	}
	return decodeDropped(value)
}

func readRemoved(db *pebble.DB, id record.QueueID) (retention.Removed, error) {
	value, err := get(db, queueKey(tableRemoved, id))
	if err != nil || value == nil {
		return retention.Removed{}, err
	}
	return decodeRemoved(value)
}
