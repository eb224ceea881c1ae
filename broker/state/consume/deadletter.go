package consume

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"

	"queen/broker/state/kv"
	"queen/broker/wire"
	"queen/stages/record"
)

// LetterID identifies a dead letter. Sequence numbers increase across all queues.
type LetterID struct {
	Queue    record.QueueID
	Sequence uint64
}

// Letter is a dead letter: a message that a group has given up. A dead letter comes with a copy of
// the record, because retention may remove the original.
type Letter struct {
	ID        LetterID
	Group     string
	Partition record.PartitionID
	Offset    int64
	TxHash    uint64 // HashTxID of the record's transaction ID, so that a search need not read the record
	Retries   int
	FailedAt  record.Micros
	Error     string
}

// HashTxID returns the first 64 bits of the SHA-256 of a transaction ID.
func HashTxID(txID []byte) uint64 {
	sum := sha256.Sum256(txID)
	return binary.BigEndian.Uint64(sum[:])
}

// key returns the key of a dead letter in one of its two tables. The newest dead letter sorts
// first.
func (id LetterID) key(table byte) []byte {
	return binary.BigEndian.AppendUint64(queueKey(table, id.Queue), ^id.Sequence)
}

// IsDeadRecordKey reports whether key holds the copied record of a dead letter.
func IsDeadRecordKey(key []byte) bool { return len(key) > 0 && key[0] == tableDeadRecord }

// NumDeadLetters returns the number of dead letters of the queue.
func (q *Queue) NumDeadLetters() int64 { return q.deadLetters }

func (q *Queue) addLetter(tx Tx, l Letter, rec Record) error {
	id := LetterID{Queue: q.id, Sequence: tx.NextVersion()}
	tx.SetNextVersion(id.Sequence + 1)
	q.countLetters(l.Partition, 1)
	value := wire.AppendString([]byte{formatVersion}, l.Group)
	value = appendNumbers(value, int64(l.Partition), l.Offset, int64(l.TxHash), int64(l.Retries), int64(l.FailedAt))
	value = wire.AppendString(value, l.Error)
	copied := appendNumbers([]byte{formatVersion}, int64(rec.TS), int64(rec.Flags))
	return errors.Join(
		tx.Set(id.key(tableDeadLetter), value),
		tx.Set(id.key(tableDeadRecord), wire.AppendBytes(copied, rec.Data)),
		q.addDeadLetters(tx, 1))
}

// DeleteLetter removes a dead letter of this queue, and reports whether it existed.
func (q *Queue) DeleteLetter(tx Tx, id LetterID) (bool, error) {
	l, ok, err := FindLetter(tx, id)
	if !ok {
		return false, err
	}
	q.countLetters(l.Partition, -1)
	return true, errors.Join(
		tx.Delete(id.key(tableDeadLetter)), tx.Delete(id.key(tableDeadRecord)), q.addDeadLetters(tx, -1))
}

func (q *Queue) addDeadLetters(tx Tx, n int64) error {
	key := queueKey(tableDeadLetterCount, q.id)
	q.deadLetters += n
	if q.deadLetters == 0 {
		return tx.Delete(key)
	}
	return tx.Set(key, appendNumbers([]byte{formatVersion}, q.deadLetters))
}

// FindLetter returns a dead letter by ID.
func FindLetter(store kv.Reader, id LetterID) (l Letter, ok bool, err error) {
	value, err := store.Get(id.key(tableDeadLetter))
	if value == nil {
		return l, false, err
	}
	l, err = decodeLetter(id, value)
	return l, err == nil, err
}

// FindRecord returns the record of a dead letter.
func FindRecord(store kv.Reader, id LetterID) (rec Record, ok bool, err error) {
	value, err := store.Get(id.key(tableDeadRecord))
	if value == nil {
		return rec, false, err
	}
	r := newReader(value)
	rec = Record{TS: record.Micros(r.Uvarint()), Flags: uint32(r.Uvarint()), Data: r.Bytes()}
	if err := r.End(); err != nil {
		return rec, false, fmt.Errorf("record of dead letter %v: %w", id, err)
	}
	return rec, true, nil
}

// ListLetters returns up to limit dead letters of from.Queue, newest first, beginning at
// from.Sequence or the next lower sequence number.
func ListLetters(store kv.Reader, from LetterID, limit int) (letters []Letter, err error) {
	var decodeErr error
	err = store.Scan(from.key(tableDeadLetter), queueKey(tableDeadLetter, from.Queue+1), func(key, value []byte) bool {
		var l Letter
		l, decodeErr = decodeLetter(LetterID{Queue: from.Queue, Sequence: ^binary.BigEndian.Uint64(key[9:])}, value)
		letters = append(letters, l)
		return decodeErr == nil && len(letters) < limit
	})
	return letters, errors.Join(err, decodeErr)
}

// BackwardScan is like kv.Reader.Scan, but begins with the highest key.
type BackwardScan func(lower, upper []byte, fn func(key, value []byte) bool) error

// ScanOldestLetters calls fn for the dead letters of from.Queue, oldest first, until fn returns
// false. It begins at from.Sequence or the next higher sequence number.
func ScanOldestLetters(scan BackwardScan, from LetterID, fn func(Letter) bool) error {
	var decodeErr error
	upper := append(from.key(tableDeadLetter), 0)
	err := scan(queueKey(tableDeadLetter, from.Queue), upper, func(key, value []byte) bool {
		var l Letter
		l, decodeErr = decodeLetter(LetterID{Queue: from.Queue, Sequence: ^binary.BigEndian.Uint64(key[9:])}, value)
		return decodeErr == nil && fn(l)
	})
	return errors.Join(err, decodeErr)
}

func decodeLetter(id LetterID, value []byte) (Letter, error) {
	r := newReader(value)
	l := Letter{
		ID:        id,
		Group:     r.String(),
		Partition: record.PartitionID(r.Uvarint()),
		Offset:    int64(r.Uvarint()),
		TxHash:    r.Uvarint(),
		Retries:   int(r.Uvarint()),
		FailedAt:  record.Micros(r.Uvarint()),
		Error:     r.String(),
	}
	if err := r.End(); err != nil {
		return l, fmt.Errorf("dead letter %v: %w", id, err)
	}
	return l, nil
}
