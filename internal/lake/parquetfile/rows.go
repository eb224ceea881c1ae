package parquetfile

import (
	"encoding/binary"
	"encoding/json"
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
}

// maxStatsBytes is the maximum length of a name in statistics.
const maxStatsBytes = 1024

// Rows reads all records. The first error ends the sequence. An error in a row includes the row's
// number, counted from 1.
func (f *File) Rows() iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		r := reader{file: f}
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

// reader is the state of Rows.
type reader struct {
	file     *File
	group    int   // index of the next row group
	left     int64 // unread rows of the current group
	firstRow bool  // no row of the current group has been read
	chunks   [len(columns)]*metadata.ColumnChunkMetaData
	strings  [len(columns)]*stringColumn // nil for integers
	ints     [len(columns)]*intColumn
	name     string // partition name of the previous row
	low      [len(columns)]int64
	high     [len(columns)]int64
	names    [2]string // the lowest and highest partition name in the group
	// omitNameStats is set once a partition name is empty or longer than maxStatsBytes. A file with
	// such a name must have no statistics of partition names.
	omitNameStats   bool
	groupsWithStats int // row groups that have partition name statistics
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
	if row.Offset, err = r.ints[1].next(); err != nil {
		return Row{}, err
	}
	tx, _, err := r.strings[2].next()
	if err != nil {
		return Row{}, err
	}
	ts, err := r.ints[3].next()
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
		row.Payload = payload
	}
	r.updateStats(row)
	return row, checkRow(row)
}

// checkRow returns an error for a row that no producer can have sent.
func checkRow(row Row) error {
	switch {
	case !utf8.ValidString(row.Partition) || !utf8.ValidString(row.TxID):
		return errors.New("a name is not UTF-8")
	case row.Offset < 0:
		return fmt.Errorf("has offset %d", row.Offset)
	case row.Payload != nil && len(row.Payload) == 0:
		return errors.New("empty payload: expected JSON or NULL")
	case row.Payload != nil:
		if !utf8.Valid(row.Payload) || !json.Valid(row.Payload) {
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
		column, err := from.Column(c)
		if err != nil {
			return err
		}
		r.chunks[c] = chunk
		r.strings[c] = nil
		r.ints[c] = nil
		switch column := column.(type) {
		case *file.ByteArrayColumnChunkReader:
			r.strings[c] = &stringColumn{
				reader:   column,
				name:     columns[c].name,
				optional: columns[c].optional,
			}
		case *file.Int64ColumnChunkReader:
			r.ints[c] = &intColumn{reader: column, name: columns[c].name}
		default:
			return fmt.Errorf("column %s is read as %T", columns[c].name, column)
		}
	}
	return nil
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

// stringColumn reads a column of strings.
type stringColumn struct {
	reader   *file.ByteArrayColumnChunkReader
	name     string
	optional bool
	values   [batchSize]parquet.ByteArray
	levels   [batchSize]int16
	rows, at int // size of the batch, and index of its next row
	value    int // index of the next non-NULL value
}

func (t *stringColumn) next() (v []byte, present bool, err error) {
	if t.at == t.rows {
		var levels []int16
		if t.optional {
			levels = t.levels[:]
		}
		n, values, err := t.reader.ReadBatchInPage(batchSize, t.values[:], levels, nil)
		if err == nil && (n < 1 || n > batchSize || values > int(n)) {
			err = fmt.Errorf("ends early: %d levels of %d values", n, values)
		}
		if err != nil {
			return nil, false, fmt.Errorf("column %s: %w", t.name, err)
		}
		t.rows = int(n)
		t.at = 0
		t.value = 0
	}
	t.at++
	if t.optional && t.levels[t.at-1] == 0 {
		return nil, false, nil
	}
	t.value++
	v = t.values[t.value-1]
	if v == nil {
		v = []byte{}
	}
	return v, true, nil
}

func (t *stringColumn) more() bool { return t.at < t.rows || t.reader.HasNext() }

// intColumn reads a column of integers.
type intColumn struct {
	reader   *file.Int64ColumnChunkReader
	name     string
	values   [batchSize]int64
	rows, at int
}

func (t *intColumn) next() (int64, error) {
	if t.at == t.rows {
		n, _, err := t.reader.ReadBatch(batchSize, t.values[:], nil, nil)
		if err == nil && (n < 1 || n > batchSize) {
			err = fmt.Errorf("ends early: %d values", n)
		}
		if err != nil {
			return 0, fmt.Errorf("column %s: %w", t.name, err)
		}
		t.rows = int(n)
		t.at = 0
	}
	t.at++
	return t.values[t.at-1], nil
}

func (t *intColumn) more() bool { return t.at < t.rows || t.reader.HasNext() }
