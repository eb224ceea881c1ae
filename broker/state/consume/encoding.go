package consume

import (
	"encoding/binary"
	"errors"
	"fmt"

	"queen/broker/state/kv"
	"queen/broker/wire"
	"queen/stages/record"
)

// Table bytes of the state entries that this package owns (docs/internals/formats.md section 5).
const (
	tableGroup           = 'G'
	tableCursor          = 'C'
	tableDeadLetter      = 'E'
	tableDeadRecord      = 'B'
	tableDeadLetterCount = 'O'

	formatVersion = 1
)

// The first bytes of the keys of dead letters and of their records. The queue's ID follows them.
const (
	LetterTable       = tableDeadLetter
	LetterRecordTable = tableDeadRecord
)

func queueKey(table byte, q record.QueueID) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 32), table), uint64(q))
}

func (g *Group) key() []byte { return append(queueKey(tableGroup, g.queue.id), g.Name...) }

func (g *Group) cursorKey(p record.PartitionID) []byte {
	key := binary.BigEndian.AppendUint64(queueKey(tableCursor, g.queue.id), uint64(g.Created))
	return binary.BigEndian.AppendUint64(key, uint64(p))
}

func appendNumbers(dst []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		dst = binary.AppendUvarint(dst, uint64(n))
	}
	return dst
}

// newReader returns a reader of a value after its version byte.
func newReader(value []byte) *wire.Reader { return wire.NewEntryReader(value, formatVersion) }

func (g *Group) append(dst []byte) []byte {
	dst = wire.AppendBool(append(dst, formatVersion), g.Conflation)
	return appendNumbers(dst, int64(g.Created), int64(g.Start), int64(g.position), int64(g.roundEnd),
		int64(g.wakeBelow), int64(g.activeUntil), g.missed.Messages, int64(g.missed.Last))
}

func (s *cursorState) append(dst []byte) []byte {
	dst = append(append(append(dst, formatVersion), s.lease.id[:]...), s.nack.lease[:]...)
	dst = appendNumbers(dst, s.next, int64(s.head), int64(s.attempts), int64(s.failures), int64(s.wakeAt),
		s.lease.from, s.lease.end, int64(s.lease.deadline), s.nack.from, s.nack.next, s.failed)
	// Only a RetryDelay or a DeliveryLimit sets these fields, so most cursors leave them out.
	if s.failedAt != 0 || s.suspectEnd != 0 || s.lease.kind != leaseShared {
		dst = appendNumbers(dst, int64(s.failedAt), s.suspectEnd, int64(s.lease.kind))
	}
	return dst
}

func decodeCursor(value []byte) (s cursorState, err error) {
	r := newReader(value)
	s.lease.id = r.ID()
	s.nack.lease = r.ID()
	s.next = int64(r.Uvarint())
	s.head = record.Micros(r.Uvarint())
	s.attempts = int32(r.Uvarint())
	s.failures = int32(r.Uvarint())
	s.wakeAt = record.Micros(r.Uvarint())
	s.lease.from = int64(r.Uvarint())
	s.lease.end = int64(r.Uvarint())
	s.lease.deadline = record.Micros(r.Uvarint())
	s.nack.from = int64(r.Uvarint())
	s.nack.next = int64(r.Uvarint())
	s.failed = int64(r.Uvarint())

	if r.Len() > 0 {
		s.failedAt = record.Micros(r.Uvarint())
		s.suspectEnd = int64(r.Uvarint())
		s.lease.kind = leaseKind(r.Bounded(0, int64(leaseExhausted)))
	}
	return s, r.End()
}

// Load reads the groups, cursors and dead letter counts of all queues. find returns a queue by ID,
// or nil. The partitions of the queues must be up to date. now is the log clock of the store.
func Load(store kv.Reader, now record.Micros, find func(record.QueueID) *Queue) error {
	groups := make(map[record.Micros]*Group) // by Created
	loadGroup := func(q *Queue, name, value []byte) error {
		r := newReader(value)
		g := q.addGroup(Subscription{
			Name:       string(name),
			Conflation: r.Bool(),
			Created:    record.Micros(r.Uvarint()),
			Start:      record.Micros(r.Uvarint()),
		}, now)
		g.position = int(r.Uvarint())
		g.roundEnd = int(r.Uvarint())
		g.setWakeBelow(int(r.Uvarint()))
		g.activeUntil = record.Micros(r.Uvarint())
		g.missed = Missed{Messages: int64(r.Uvarint()), Last: record.Micros(r.Uvarint())}
		q.lastMissed = max(q.lastMissed, g.missed.Last)

		// Mark all partitions as having no cursor. loadCursor corrects this for each stored cursor.
		g.findUnclaimed()
		groups[g.Created] = g
		return r.End()
	}

	loadCursor := func(q *Queue, key, value []byte) error {
		r := wire.NewReader(key)
		g := groups[record.Micros(r.I64())]
		index, ok := q.source.PartitionIndex(record.PartitionID(r.U64()))
		if r.End() != nil || g == nil || g.queue != q || !ok {
			return errors.New("no such group or partition")
		}

		s, err := decodeCursor(value)
		g.cursorAt(index).set(s)
		return err
	}

	loadCount := func(q *Queue, _, value []byte) error {
		r := newReader(value)
		q.deadLetters = int64(r.Uvarint())
		return r.End()
	}

	loadLetter := func(q *Queue, _, value []byte) error {
		l, err := decodeLetter(LetterID{Queue: q.id}, value)
		if err == nil {
			q.countLetters(l.Partition, 1)
		}
		return err
	}

	return errors.Join(
		loadTable(store, tableGroup, find, loadGroup),
		loadTable(store, tableCursor, find, loadCursor),
		loadTable(store, tableDeadLetterCount, find, loadCount),
		loadSummaries(store, find),
		loadTable(store, tableDeadLetter, find, loadLetter),
	)
}

// loadTable calls load for each entry of a table, and passes the entry's queue and the part of the
// key after the queue ID.
func loadTable(
	store kv.Reader, table byte, find func(record.QueueID) *Queue, load func(q *Queue, key, value []byte) error,
) error {
	var loadErr error
	err := store.Scan([]byte{table}, []byte{table + 1}, func(key, value []byte) bool {
		r := wire.NewReader(key[1:])
		if q := find(record.QueueID(r.U64())); q == nil {
			loadErr = fmt.Errorf("entry %q: no such queue", key)
		} else if err := load(q, r.Take(r.Len()), value); err != nil {
			loadErr = fmt.Errorf("entry %q: %w", key, err)
		}
		return loadErr == nil
	})
	return errors.Join(err, loadErr)
}
