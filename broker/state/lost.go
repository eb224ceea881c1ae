package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/command/wire"
	"queen/internal/record"
)

// Records that were removed before a sink had read them are remembered until the window that
// reports them is committed (contract B6). Each sink and partition incarnation has one L row for
// them, or two while a window is open. The rows belong to the queue's name, not its id, because the
// next queue of that name reports what a delete took. For the same reason they hold partition
// names.
//
// A row belongs to the window with position <= first < tEnd. The listing of an open window must not
// change, so a row grows only while it cannot belong to one; after that a new row begins.

// lostRow is one L row.
type lostRow struct {
	id       record.PartitionID
	first    record.Micros // stamp of the first lost record
	name     string        // of the partition
	from, to int64         // offsets, both inclusive
}

// lostPrefix is the key prefix of the L rows of a sink and a queue. The queue's name is escaped.
func lostPrefix(tenant [16]byte, sink, queue string) []byte {
	b := append([]byte{tableLost}, tenant[:]...)
	b = append(b, byte(len(sink)))
	b = append(b, sink...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(queue)))
	return append(b, queue...)
}

func (l *lostRow) key(prefix []byte) []byte {
	b := binary.BigEndian.AppendUint64(bytes.Clone(prefix), uint64(l.id))
	return binary.BigEndian.AppendUint64(b, uint64(l.first))
}

func (l *lostRow) append() []byte {
	b := wire.AppendString([]byte{rowVersion}, l.name)
	b = binary.BigEndian.AppendUint64(b, uint64(l.from))
	return binary.BigEndian.AppendUint64(b, uint64(l.to))
}

func decodeLost(prefix, key, row []byte) (l lostRow, err error) {
	if len(key) != len(prefix)+16 {
		return l, fmt.Errorf("row %q: bad key", key)
	}
	r, err := versioned(row)
	if err != nil {
		return l, fmt.Errorf("row %q: %w", key, err)
	}
	rest := key[len(prefix):]
	l = lostRow{
		id:    record.PartitionID(binary.BigEndian.Uint64(rest)),
		first: record.Micros(binary.BigEndian.Uint64(rest[8:])),
		name:  r.String(),
		from:  r.I64(),
		to:    r.I64(),
	}
	if err := r.End(); err != nil {
		return l, fmt.Errorf("row %q: %w", key, err)
	}
	return l, nil
}

// scanLost calls fn for each L row in a key range.
func scanLost(tx interface {
	Scan(lower, upper []byte, fn func(key, value []byte) bool) error
}, prefix, lower, upper []byte, fn func(l lostRow) error) error {
	var fault error
	err := tx.Scan(lower, upper, func(key, row []byte) bool {
		var l lostRow
		if l, fault = decodeLost(prefix, key, row); fault == nil {
			fault = fn(l)
		}
		return fault == nil
	})
	return cmp.Or(err, fault)
}

// above returns the first key above all keys with this prefix. The prefix needs one byte below
// 0xff; its table byte is one.
func above(prefix []byte) []byte {
	end := bytes.Clone(prefix)
	for i := len(end) - 1; ; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
}

// forgetLost removes the L rows whose windows lie below a stamp.
func (tx *transaction) forgetLost(prefix []byte, below record.Micros) error {
	docs := tx.documents()
	var gone [][]byte
	err := scanLost(docs, prefix, prefix, above(prefix), func(l lostRow) error {
		if l.first < below {
			gone = append(gone, l.key(prefix))
		}
		return nil
	})
	for _, key := range gone {
		err = cmp.Or(err, docs.Delete(key))
	}
	return err
}

// losses collects the L rows of one sink that a command adds or extends.
type losses struct {
	tx     *transaction
	prefix []byte
	grows  record.Micros // rows that begin below this stamp belong to a committed or open window, and must not grow
	rows   map[record.PartitionID]*lostRow
	reader *pebble.Iterator // reads the rows as they were at the first look-up; later changes are in rows
	count  int64
}

// add records the loss of a range of offsets of a partition, from one append or several. at is the
// stamp of the first record.
func (l *losses) add(p *partition, at record.Micros, from, to int64) error {
	l.count += to - from + 1
	row, err := l.newest(p.ID)
	if err != nil {
		return err
	}
	if row != nil && row.first >= l.grows && row.to+1 == from {
		row.to = to
		return nil
	}
	if row != nil {
		if err := l.put(row); err != nil {
			return err
		}
	}
	l.rows[p.ID] = &lostRow{id: p.ID, first: at, name: p.Name, from: from, to: to}
	return nil
}

// newest returns the last L row of a partition, or nil. A command may look for thousands, and
// creating a reader takes longer than everything else that is done for an append, so all look-ups
// share one.
func (l *losses) newest(id record.PartitionID) (*lostRow, error) {
	if row, known := l.rows[id]; known {
		return row, nil
	}
	l.rows[id] = nil
	if l.reader == nil {
		var err error
		if l.reader, err = l.tx.documents().docs.NewIter(nil); err != nil {
			return nil, damage(err)
		}
	}
	of := binary.BigEndian.AppendUint64(bytes.Clone(l.prefix), uint64(id))
	// else each search steps over deleted rows of other partitions; bounds would do too, but read
	// the same blocks anew each time
	end := above(of)
	for at := l.reader.SeekGEWithLimit(of, end); at == pebble.IterValid &&
		bytes.HasPrefix(l.reader.Key(), of); at = l.reader.NextWithLimit(end) {
		value, err := l.reader.ValueAndErr()
		if err != nil {
			return nil, damage(err)
		}
		row, err := decodeLost(l.prefix, l.reader.Key(), value)
		if err != nil {
			return nil, err
		}
		l.rows[id] = &row
	}
	return l.rows[id], damage(l.reader.Error())
}

// leave closes the reader of newest, which has already returned any read error.
func (l *losses) leave() {
	if l.reader != nil {
		_ = l.reader.Close()
		l.reader = nil
	}
}

func (l *losses) put(row *lostRow) error {
	return l.tx.documents().Set(row.key(l.prefix), row.append())
}

// store writes the rows that have changed or may have changed.
func (l *losses) store() error {
	// there may be thousands, and pebble takes sorted rows in half the time
	for _, id := range slices.Sorted(maps.Keys(l.rows)) {
		if row := l.rows[id]; row != nil {
			if err := l.put(row); err != nil {
				return err
			}
		}
	}
	return nil
}

// Lost returns the records of a queue that a sink has lost and reports in the window from <= stamp
// < before. They are sorted by partition name, then by time.
func (r *Reader) Lost(tenant [16]byte, sink, queue string, from, before record.Micros) ([]record.Range, error) {
	prefix := lostPrefix(tenant, sink, record.EscapeName(queue))
	var rows []lostRow
	err := scanLost(rowReader{s: r.s}, prefix, prefix, above(prefix), func(l lostRow) error {
		if l.first >= from && l.first < before {
			rows = append(rows, l)
		}
		return nil
	})
	slices.SortFunc(rows, func(a, b lostRow) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.first, b.first), cmp.Compare(a.id, b.id))
	})
	var lost []record.Range
	for _, l := range rows {
		lost = append(lost, record.Range{Partition: l.name, From: l.from, To: l.to})
	}
	return lost, err
}
