package history

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"os"
	"slices"
	"sort"

	"queen/stages/record"
)

const (
	// maxInMemory is the size up to which a table is stored in memory instead of a file.
	maxInMemory = 64 << 10
	// blockBytes is the distance between two entries of a table's index.
	blockBytes = 32 << 10
	// writeBytes is how many bytes a tableWriter buffers for one write.
	writeBytes = 1 << 20
	// searchBytes is the size of a read that searches for a row, and readBytes the size of a
	// sequential read.
	searchBytes = 4 << 10
	readBytes   = 64 << 10

	// A row stores its offset, its timestamp, the lengths of its partition name, transaction id and
	// payload, and then those three values.
	rowHeaderBytes = 8 + 8 + 4 + 4 + 4
	// A hole is one row for a run of erased records. It has the run's last offset, this mark as the length of its
	// transaction id, and the run's first offset as its payload.
	holeMark = math.MaxUint32
)

// table is an unpacked window or checkpoint: uncompressed rows, sorted by partition name, timestamp
// and offset. It never changes. A large table is stored in an unlinked file, so a crash leaves
// nothing behind.
type table struct {
	data    io.ReaderAt
	size    int64
	blocks  []int64 // the position of a row in about every blockBytes, so a gigabyte takes 256 KiB
	largest int     // the size of the largest row
}

// close frees the table's file. A read in progress then fails with os.ErrClosed.
func (t *table) close() {
	if file, isFile := t.data.(*os.File); isFile {
		file.Close()
	}
}

// row is the header of a row in a table.
type row struct {
	offset     int64
	first      int64 // the first offset of a hole; otherwise offset
	isHole     bool
	ts         record.Micros
	txID, body int   // the lengths of the transaction id, and of that and the payload
	end        int64 // the position of the next row
}

// find returns a scanner at the first row of a partition for which isReached is true. isReached
// must be true for all later rows of the partition too.
func (t *table) find(partition string, isReached func(row) bool) *scanner {
	s := &scanner{table: t, partition: partition, chunk: searchBytes}
	isAtOrAfter := func(position int64) bool {
		order := s.readHeader(position)
		return s.err != nil || order > 0 || (order == 0 && isReached(s.row))
	}

	block := sort.Search(len(t.blocks), func(i int) bool { return isAtOrAfter(t.blocks[i]) })
	if block > 0 {
		s.next = t.blocks[block-1]
	}
	for s.next < t.size && !isAtOrAfter(s.next) {
		s.next = s.end
	}
	return s
}

// scanner reads the rows of one partition. After the first error, it finds no more rows.
type scanner struct {
	row
	err error

	table     *table
	partition string
	next      int64 // the position of the row that scan reads
	chunk     int
	buffer    []byte // caches the table's bytes from start on
	start     int64
}

// scan moves to the next row, and reports whether that row exists in the partition.
func (s *scanner) scan() bool {
	if s.next >= s.table.size || s.readHeader(s.next) != 0 || s.err != nil {
		return false
	}
	s.next = s.end
	return true
}

// record returns the current row. The bytes are valid until the next call of scan.
func (s *scanner) record() record.Record {
	s.chunk = readBytes
	body := s.read(s.end-int64(s.body), s.body)
	if s.err != nil {
		return record.Record{}
	}
	return record.Record{Offset: s.offset, TxID: body[:s.txID], Payload: body[s.txID:]}
}

// readHeader sets s.row, and compares the row's partition with that of the scanner.
func (s *scanner) readHeader(position int64) (order int) {
	header := s.read(position, rowHeaderBytes)
	if s.err != nil {
		return 0
	}

	length := func(i int) uint32 { return binary.LittleEndian.Uint32(header[16+4*i:]) }
	s.row = row{
		offset: int64(binary.LittleEndian.Uint64(header)),
		ts:     record.Micros(binary.LittleEndian.Uint64(header[8:])),
		isHole: length(1) == holeMark,
	}
	if !s.isHole {
		s.txID = int(length(1))
	}
	s.body = s.txID + int(length(2))
	name := int(length(0))
	s.end = position + int64(rowHeaderBytes+name+s.body)
	order = bytes.Compare(s.read(position+rowHeaderBytes, name), []byte(s.partition))

	s.first = s.offset
	if s.isHole {
		if first := s.read(s.end-8, 8); s.err == nil {
			s.first = int64(binary.LittleEndian.Uint64(first))
		}
	}
	return order
}

func (s *scanner) read(position int64, n int) []byte {
	if s.err == nil && position+int64(n) > s.table.size {
		s.err = record.ErrCorrupt
	}
	if s.err != nil || n == 0 {
		return nil
	}

	if position < s.start || position+int64(n) > s.start+int64(len(s.buffer)) {
		size := int(min(int64(max(n, s.chunk)), s.table.size-position))
		s.buffer = slices.Grow(s.buffer[:0], size)[:size]
		s.start = position
		_, s.err = s.table.data.ReadAt(s.buffer, position)
	}
	return s.buffer[position-s.start:][:n]
}

// tableWriter builds a table. The caller must call finish.
type tableWriter struct {
	dir     string
	reserve func(bytes int64) error // before they are written to the disk

	table  table
	file   *os.File // nil while all rows are in buffer
	buffer []byte
}

// add appends a row. The rows must come in the order of the table.
func (w *tableWriter) add(partition string, offset int64, ts record.Micros, txID string, payload []byte) error {
	return w.addRow(partition, offset, ts, uint32(len(txID)), txID, payload)
}

// addHole is like add, for erased records.
func (w *tableWriter) addHole(run record.Run) error {
	first := binary.LittleEndian.AppendUint64(nil, uint64(run.From))
	return w.addRow(run.Partition, run.To, run.TS, holeMark, "", first)
}

func (w *tableWriter) addRow(
	partition string, offset int64, ts record.Micros, txIDLength uint32, txID string, payload []byte,
) error {
	t := &w.table
	if len(t.blocks) == 0 || t.size-t.blocks[len(t.blocks)-1] >= blockBytes {
		t.blocks = append(t.blocks, t.size)
	}

	b := binary.LittleEndian.AppendUint64(w.buffer, uint64(offset))
	b = binary.LittleEndian.AppendUint64(b, uint64(ts))
	for _, length := range []uint32{uint32(len(partition)), txIDLength, uint32(len(payload))} {
		b = binary.LittleEndian.AppendUint32(b, length)
	}
	b = append(append(append(b, partition...), txID...), payload...)

	size := len(b) - len(w.buffer)
	t.size += int64(size)
	t.largest = max(t.largest, size)
	w.buffer = b
	if len(b) < writeBytes {
		return nil
	}
	return w.flush()
}

func (w *tableWriter) flush() (err error) {
	if err := w.reserve(int64(len(w.buffer))); err != nil {
		return err
	}
	if w.file == nil {
		if w.file, err = os.CreateTemp(w.dir, "history-*"); err != nil {
			return err
		}
		if err := os.Remove(w.file.Name()); err != nil {
			return err
		}
	}

	_, err = w.file.Write(w.buffer)
	w.buffer = w.buffer[:0]
	return err
}

// finish returns the table. If err is not nil, it discards the table instead, and returns err.
func (w *tableWriter) finish(err error) (*table, error) {
	t := w.table
	if err == nil && t.size <= maxInMemory {
		t.data = bytes.NewReader(bytes.Clone(w.buffer))
		return &t, nil
	}

	if err == nil {
		err = w.flush()
	}
	if err != nil && w.file != nil {
		err = errors.Join(err, w.file.Close())
	}
	if err != nil {
		return nil, err
	}
	t.data = w.file
	return &t, nil
}
