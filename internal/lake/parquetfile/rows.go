package parquetfile

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"unicode/utf8"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"
	"github.com/apache/arrow-go/v18/parquet/metadata"

	"queen/stages/record"
)

// Row is one record. Payload is nil if the cell is NULL, which means that the producer sent no
// payload. Payload is valid only until the next row is read.
type Row struct {
	Partition string
	Offset    int64
	TxID      string
	TS        record.Micros
	Payload   []byte
	// Cells has one element for each of File.Columns, and is valid as long as Payload. Only
	// RowsWithCells sets it.
	Cells []Cell
}

// maxStatsBytes is the maximum length of a name in statistics.
const maxStatsBytes = 1024

// Rows reads all records, without their typed columns. The first error ends the sequence. An error
// in a row includes the row's number, counted from 1.
func (f *File) Rows() iter.Seq2[Row, error] { return f.rows(0) }

// RowsWithCells is like Rows, but also reads the typed columns and checks their statistics.
func (f *File) RowsWithCells() iter.Seq2[Row, error] { return f.rows(len(f.Columns)) }

func (f *File) rows(cells int) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		r := reader{file: f}
		if cells > 0 {
			r.cells = make([]Cell, cells)
		}

		for n := int64(1); n <= f.Records; n++ {
			row, err := r.next()
			if err != nil {
				yield(Row{}, fmt.Errorf("row %d: %w", n, err))
				return
			}
			if !yield(row, nil) {
				return
			}
		}

		if err := errors.Join(r.finishGroup(), r.checkNameStats()); err != nil {
			yield(Row{}, err)
		}
	}
}

// reader is the state of Rows and RowsWithCells.
type reader struct {
	file     *File
	group    int   // index of the next row group
	left     int64 // unread rows of the current group
	firstRow bool  // no row of the current group has been read
	chunks   [len(columns)]*metadata.ColumnChunkMetaData
	strings  [len(columns)]*valueReader[parquet.ByteArray] // nil for integers
	ints     [len(columns)]*valueReader[int64]
	name     string // partition name of the previous row
	low      [len(columns)]int64
	high     [len(columns)]int64
	names    [2]string // the lowest and highest partition name in the group
	// omitNameStats is set once a partition name is empty or longer than maxStatsBytes. A file with
	// such a name must have no statistics of partition names.
	omitNameStats   bool
	groupsWithStats int // row groups that have partition name statistics

	cells []Cell        // of the current row; nil if the typed columns are not read
	typed []*typedChunk // one for each cell
}

func (r *reader) next() (row Row, err error) {
	defer recoverAsError(&err)
	if r.left == 0 {
		if err := errors.Join(r.finishGroup(), r.openGroup()); err != nil {
			return Row{}, err
		}
	}
	r.left--

	name, _, err := r.strings[0].next()
	if err != nil {
		return Row{}, err
	}
	if row.Offset, _, err = r.ints[1].next(); err != nil {
		return Row{}, err
	}
	tx, _, err := r.strings[2].next()
	if err != nil {
		return Row{}, err
	}
	ts, _, err := r.ints[3].next()
	if err != nil {
		return Row{}, err
	}
	payload, present, err := r.strings[4].next()
	if err != nil {
		return Row{}, err
	}

	if string(name) != r.name { // otherwise the old string is reused
		r.name = string(name)
	}
	row.Partition = r.name
	row.TxID = string(tx)
	row.TS = record.Micros(ts)
	if present {
		row.Payload = nonNil(payload)
	}

	for i, chunk := range r.typed {
		if r.cells[i], err = chunk.next(); err != nil {
			return Row{}, err
		}
	}
	row.Cells = r.cells
	r.updateStats(row)
	return row, r.file.checkRow(row)
}

// checkRow returns an error for a row that no producer can have sent.
func (f *File) checkRow(row Row) error {
	switch {
	case !utf8.ValidString(row.Partition) || !utf8.ValidString(row.TxID):
		return errors.New("a name is not UTF-8")
	case row.Offset < 0:
		return fmt.Errorf("has offset %d", row.Offset)
	case row.Payload != nil && len(row.Payload) == 0:
		return errors.New("empty payload: expected JSON or NULL")
	case row.Payload != nil:
		if !utf8.Valid(row.Payload) || !f.IsJSON(row.Payload) {
			return errors.New("payload is not one JSON value")
		}
	}
	return nil
}

// updateStats adds a row to the expected statistics of the group.
func (r *reader) updateStats(row Row) {
	if r.firstRow {
		r.names = [2]string{row.Partition, row.Partition}
		r.low = [len(columns)]int64{1: row.Offset, 3: int64(row.TS)}
		r.high = [len(columns)]int64{1: row.Offset, 3: int64(row.TS)}
		r.firstRow = false
	}
	r.omitNameStats = r.omitNameStats || row.Partition == "" || len(row.Partition) > maxStatsBytes
	r.names = [2]string{min(r.names[0], row.Partition), max(r.names[1], row.Partition)}
	r.low[1] = min(r.low[1], row.Offset)
	r.high[1] = max(r.high[1], row.Offset)
	r.low[3] = min(r.low[3], int64(row.TS))
	r.high[3] = max(r.high[3], int64(row.TS))
}

// openGroup begins the next row group.
func (r *reader) openGroup() error {
	f := r.file
	if r.group == f.ids.NumRowGroups() {
		return errors.New("there are no more row groups")
	}

	ids := f.ids.RowGroup(r.group)
	payloads := f.payloads.RowGroup(r.group)
	r.group++
	r.left = ids.NumRows()
	r.firstRow = true

	for c := range columns {
		from := ids
		if columns[c].name == "payload" {
			from = payloads
		}
		chunk, err := from.MetaData().ColumnChunk(c)
		if err != nil {
			return err
		}
		column, err := f.openColumn(from, c)
		if err != nil {
			return err
		}

		r.chunks[c] = chunk
		r.strings[c] = nil
		r.ints[c] = nil
		switch column := column.(type) {
		case *file.ByteArrayColumnChunkReader:
			r.strings[c] = newValueReader(columns[c], column, column.ReadBatchInPage)
		case *file.Int64ColumnChunkReader:
			r.ints[c] = newValueReader(columns[c], column, column.ReadBatchInPage)
		default:
			return fmt.Errorf("column %s is read as %T", columns[c].name, column)
		}
	}

	if r.cells == nil {
		return nil
	}
	var err error
	r.typed, err = f.openTyped(payloads)
	return err
}

// finishGroup checks that the current row group, if any, has no extra values and that its
// statistics match its rows.
func (r *reader) finishGroup() (err error) {
	defer recoverAsError(&err)
	if r.group == 0 {
		return nil
	}

	for c, column := range columns {
		if (r.strings[c] != nil && r.strings[c].more()) || (r.ints[c] != nil && r.ints[c].more()) {
			return fmt.Errorf("row group %d, column %s: has more values than rows", r.group-1, column.name)
		}
		low, high, nulls, err := chunkStats(r.chunks[c])
		if err != nil {
			return fmt.Errorf("row group %d, column %s: %w", r.group-1, column.name, err)
		}

		wantLow, wantHigh, required := r.expectedStats(c)
		if c == 0 && low != nil {
			r.groupsWithStats++
		}
		present := low != nil
		matches := column.stats && string(low) == wantLow && string(high) == wantHigh && nulls == 0
		if (present && !matches) || (!present && required) {
			return fmt.Errorf("row group %d, column %s: has statistics from %q to %q, its values are from %q to %q",
				r.group-1, column.name, low, high, wantLow, wantHigh)
		}
	}

	for _, chunk := range r.typed {
		if err := chunk.finish(); err != nil {
			return fmt.Errorf("row group %d, column %s: %w", r.group-1, chunk.column.Name, err)
		}
	}
	return nil
}

// checkNameStats checks that every row group has statistics of partition names. If omitNameStats is
// set, no row group may have them.
func (r *reader) checkNameStats() error {
	want := r.file.ids.NumRowGroups()
	if (r.groupsWithStats != want && !r.omitNameStats) || (r.groupsWithStats > 0 && r.omitNameStats) {
		return fmt.Errorf("%d of %d row groups have statistics of their partition names", r.groupsWithStats, want)
	}
	return nil
}

// expectedStats returns the minimum and maximum of a column in the current group, and whether
// statistics are required.
func (r *reader) expectedStats(c int) (low, high string, required bool) {
	switch {
	case c == 0:
		return r.names[0], r.names[1], false // see checkNameStats
	case columns[c].stats:
		plain := func(v int64) string { return string(binary.LittleEndian.AppendUint64(nil, uint64(v))) }
		return plain(r.low[c]), plain(r.high[c]), true
	}
	return "", "", false
}

// batchSize is how many values of one page are read at a time.
const batchSize = 1024

// readBatch is the library's method that reads the next values of a column chunk.
type readBatch[T any] func(size int64, values []T, definitionLevels, repetitionLevels []int16) (int64, int, error)

// valueReader reads a column chunk, one row at a time.
type valueReader[T any] struct {
	spec     columnSpec
	chunk    file.ColumnChunkReader
	read     readBatch[T]
	values   [batchSize]T
	levels   [batchSize]int16
	rows, at int // size of the batch, and index of its next row
	value    int // index of the next non-NULL value
}

// newValueReader returns a reader of a chunk. read must be ReadBatchInPage: strings point into
// their page, and ReadBatch never returns if a page has fewer values than it declares.
func newValueReader[T any](spec columnSpec, chunk file.ColumnChunkReader, read readBatch[T]) *valueReader[T] {
	return &valueReader[T]{spec: spec, chunk: chunk, read: read}
}

func (t *valueReader[T]) next() (v T, present bool, err error) {
	if t.at == t.rows {
		var levels []int16
		if t.spec.optional {
			levels = t.levels[:]
		}
		n, values, err := t.read(batchSize, t.values[:], levels, nil)
		if err == nil && (n < 1 || n > batchSize || values > int(n)) {
			err = cmp.Or(t.chunk.Err(), fmt.Errorf("ends early: %d levels of %d values", n, values))
		}
		if err != nil {
			return v, false, fmt.Errorf("column %s: %w", t.spec.name, err)
		}

		t.rows = int(n)
		t.at = 0
		t.value = 0
	}

	t.at++
	if t.spec.optional && t.levels[t.at-1] == 0 {
		return v, false, nil
	}
	t.value++
	return t.values[t.value-1], true, nil
}

func (t *valueReader[T]) more() bool { return t.at < t.rows || t.chunk.HasNext() }

// nonNil keeps an empty string apart from NULL.
func nonNil(v []byte) []byte {
	if v == nil {
		return []byte{}
	}
	return v
}
