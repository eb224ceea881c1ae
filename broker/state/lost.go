package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/broker/wire"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Retention or a delete may remove records before a sink has read them. Such a loss must never be
// silent, so the records are tracked as lost ranges until the window that reports them is
// committed. A lost range is a range of offsets in one partition. Each sink has one range per
// partition ID, or two while a window is open.
//
// Records that are lost to a delete are reported after their queue is gone. So ranges are keyed by
// queue name rather than ID, and they store the partition's name.
//
// A range belongs to the next window whose end (tEnd) is after the range's first timestamp. That
// window may even begin after the range does, because a resume moves the commit pointer without
// reporting any range.
//
// The listing of an open window must not change. So a range that could belong to an open window is
// never extended, and a new range is started instead.

// lostRange is an entry of tableLost.
type lostRange struct {
	id       record.PartitionID
	first    record.Micros // timestamp of the first lost record
	name     string        // the partition's name
	from, to int64         // offsets, both inclusive
}

func (l *lostRange) records() int64 { return l.to - l.from + 1 }

// lostPrefix is the key prefix of the lost ranges of a sink and a queue.
func lostPrefix(sink sinkID, queue string) []byte {
	b := append([]byte{tableLost}, sink.tenant[:]...)
	b = append(b, byte(len(sink.name)))
	b = append(b, sink.name...)
	queue = record.EscapeName(queue)
	b = binary.BigEndian.AppendUint16(b, uint16(len(queue)))
	return append(b, queue...)
}

func (l *lostRange) key(prefix []byte) []byte {
	b := binary.BigEndian.AppendUint64(bytes.Clone(prefix), uint64(l.id))
	return binary.BigEndian.AppendUint64(b, uint64(l.first))
}

func (l *lostRange) append() []byte {
	b := wire.AppendString([]byte{formatVersion}, l.name)
	b = binary.BigEndian.AppendUint64(b, uint64(l.from))
	return binary.BigEndian.AppendUint64(b, uint64(l.to))
}

func decodeLost(prefix, key, value []byte) (l lostRange, err error) {
	if len(key) != len(prefix)+16 {
		return l, fmt.Errorf("entry %q: bad key", key)
	}

	r := newValueReader(value)
	rest := key[len(prefix):]
	l = lostRange{
		id:    record.PartitionID(binary.BigEndian.Uint64(rest)),
		first: record.Micros(binary.BigEndian.Uint64(rest[8:])),
		name:  r.String(),
		from:  r.I64(),
		to:    r.I64(),
	}
	if err := r.End(); err != nil {
		return l, fmt.Errorf("entry %q: %w", key, err)
	}
	return l, nil
}

// lostPosition is the part of a lost range's key after the prefix. Zero is below all ranges.
type lostPosition [16]byte

// scanLost calls fn for up to limit lost ranges with this prefix, beginning at a position. It
// returns the position of the next range, or zero if there is none.
func scanLost(
	tx kv.Reader, prefix []byte, from lostPosition, limit int, fn func(l lostRange),
) (next lostPosition, _ error) {
	var decodeErr error
	err := tx.Scan(slices.Concat(prefix, from[:]), kv.PrefixEnd(prefix), func(key, value []byte) bool {
		var l lostRange
		if l, decodeErr = decodeLost(prefix, key, value); decodeErr != nil {
			return false
		}
		if limit == 0 {
			next = lostPosition(key[len(prefix):])
			return false
		}
		limit--
		fn(l)
		return true
	})
	return next, cmp.Or(err, decodeErr)
}

// lossRecorder collects the lost ranges of one sink that a command adds or extends.
type lossRecorder struct {
	tx          *transaction
	sink        sinkID
	queue       string
	kind        lossKind
	prefix      []byte
	mutableFrom record.Micros // ranges that start earlier belong to a committed or open window
	ranges      map[record.PartitionID]*lostRange
	iter        *pebble.Iterator // sees storage as of the first lookup; the ranges field has later changes
	count       int64
	oldest      record.Micros // timestamp of the oldest record in count
	last        record.Micros // at or after the timestamp of the newest record in count
	newestRange record.Micros // timestamp at which the newest added range begins, or 0

	givenUp retention.GivenUp
	tallied int64 // the records in count that a give-up has already tallied
}

// add records the loss of a range of offsets of a partition, from one append or several. at is the
// timestamp of the first record.
func (l *lossRecorder) add(p *partition, at record.Micros, from, to int64) error {
	if l.count == 0 {
		if err := l.tx.completeSweep(lossKey{sink: l.sink, queue: l.queue}, l.mutableFrom); err != nil {
			return err
		}
	}

	l.count += to - from + 1
	l.tallied += l.givenUp.Count(p.ID, from, to+1)
	l.oldest = min(l.oldest, at)
	l.last = max(l.last, at)

	lost, err := l.newest(p.ID)
	if err != nil {
		return err
	}
	if lost != nil && lost.first >= l.mutableFrom && lost.to+1 == from {
		lost.to = to
		return nil
	}

	if lost != nil {
		if err := l.put(lost); err != nil {
			return err
		}
	}
	l.newestRange = max(l.newestRange, at)
	l.ranges[p.ID] = &lostRange{id: p.ID, first: at, name: p.Name, from: from, to: to}
	return nil
}

// newest returns the last lost range of a partition, or nil. A command may look up thousands of
// partitions, and creating an iterator for each would dominate the cost, so all lookups share an
// iterator.
func (l *lossRecorder) newest(id record.PartitionID) (*lostRange, error) {
	if lost, known := l.ranges[id]; known {
		return lost, nil
	}

	l.ranges[id] = nil
	if l.iter == nil {
		var err error
		if l.iter, err = l.tx.documents().docs.NewIter(nil); err != nil {
			return nil, wrapCorruption(err)
		}
	}

	partitionPrefix := binary.BigEndian.AppendUint64(bytes.Clone(l.prefix), uint64(id))
	// The limit key keeps a seek from stepping over the tombstones of other partitions. Iterator
	// bounds would do the same, but each change of the bounds would reread the same blocks.
	end := kv.PrefixEnd(partitionPrefix)
	validity := l.iter.SeekGEWithLimit(partitionPrefix, end)
	for ; validity == pebble.IterValid &&
		bytes.HasPrefix(l.iter.Key(), partitionPrefix); validity = l.iter.NextWithLimit(end) {
		value, err := l.iter.ValueAndErr()
		if err != nil {
			return nil, wrapCorruption(err)
		}
		lost, err := decodeLost(l.prefix, l.iter.Key(), value)
		if err != nil {
			return nil, err
		}
		l.ranges[id] = &lost
	}
	return l.ranges[id], wrapCorruption(l.iter.Error())
}

// closeIter closes the iterator. The error is ignored, because the method newest has already
// returned any read error.
func (l *lossRecorder) closeIter() {
	if l.iter != nil {
		_ = l.iter.Close()
		l.iter = nil
	}
}

func (l *lossRecorder) put(lost *lostRange) error {
	return l.tx.documents().Set(lost.key(l.prefix), lost.append())
}

// storeGap notes for which timestamps the lake lacks records (completeness.go).
func (l *lossRecorder) storeGap() error {
	if l.kind == lossNone {
		return l.tx.noteExcluded(l.sink, l.queue, l.last+1)
	}
	// All losses that no manifest lists yet form one span, or an outage would add one every second.
	span := sinkstate.Span{From: l.tx.s.losses.bySink[l.sink][l.queue].First, To: l.last + 1}
	return l.tx.addGaps(l.sink, l.queue, span)
}

// store writes the entries that have changed or may have changed.
func (l *lossRecorder) store() error {
	if l.count > 0 {
		l.tx.s.losses.add(l.sink, l.queue, l.count, l.oldest, l.newestRange)
		if err := l.storeGap(); err != nil {
			return err
		}
	}

	if l.count > l.tallied {
		if err := l.tx.tallyLoss(l.sink, l.queue, l.kind, l.count-l.tallied); err != nil {
			return err
		}
	}

	// There may be thousands of ranges, and pebble inserts sorted keys twice as fast.
	for _, id := range slices.Sorted(maps.Keys(l.ranges)) {
		if lost := l.ranges[id]; lost != nil {
			if err := l.put(lost); err != nil {
				return err
			}
		}
	}
	return nil
}
