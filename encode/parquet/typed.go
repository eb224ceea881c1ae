package parquet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"

	"github.com/apache/arrow-go/v18/parquet/file"

	"queen/encode/extract"
	"queen/stages/sinkapi"
)

// typedRows holds the typed columns of the current row group. Their values are extracted while the
// payload column is written, and are written after that column.
//
// A row is its cells, one per column. A NULL cell is a zero byte. Any other cell is a uvarint with
// the length of the value plus 1, and then the value: the bytes of a string, or the 8 bytes of
// extract.Value.Bits. Writing a column removes the first cell from every row.
type typedRows struct {
	extractor  *extract.Extractor
	columns    []sinkapi.LakeColumn
	rows       [][]byte
	scratch    []byte
	mismatches []int64 // per column, in the whole object
}

func newTypedRows(columns []sinkapi.LakeColumn) *typedRows {
	return &typedRows{extractor: extract.New(columns), columns: columns, mismatches: make([]int64, len(columns))}
}

// add appends the row of a payload.
func (t *typedRows) add(payload []byte) {
	row := t.scratch[:0]
	for i, v := range t.extractor.Extract(payload) {
		switch {
		case v.State == extract.Mismatch:
			t.mismatches[i]++
			row = append(row, 0)
		case v.State == extract.Missing:
			row = append(row, 0)
		case t.columns[i].Type == sinkapi.String:
			row = append(binary.AppendUvarint(row, uint64(len(v.Text))+1), v.Text...)
		default:
			row = binary.LittleEndian.AppendUint64(append(row, 8+1), v.Bits)
		}
	}
	if cap(row) <= pageBytes { // do not keep the memory of a very large record
		t.scratch = row
	}
	t.rows = append(t.rows, bytes.Clone(row))
}

// cutCell splits the first cell off a row. The value is nil if the cell is NULL.
func cutCell(row []byte) (value, rest []byte) {
	length, n := binary.Uvarint(row)
	if length == 0 {
		return nil, row[n:]
	}
	end := n + int(length) - 1
	return row[n:end], row[end:]
}

// takeColumn yields the first cell of each row, and removes that cell.
func (t *typedRows) takeColumn() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for i, row := range t.rows {
			var value []byte
			value, t.rows[i] = cutCell(row)
			if !yield(value) {
				return
			}
		}
	}
}

// suitsDictionary reports whether the strings in the first column repeat enough for a dictionary.
// The encoding is chosen before the chunk is written, for the reason given at dictionaryBytes.
func (t *typedRows) suitsDictionary() bool {
	distinct := map[string]struct{}{}
	size := 0
	for _, row := range t.rows {
		value, _ := cutCell(row)
		if _, known := distinct[string(value)]; known || value == nil {
			continue
		}
		size += 4 + len(value)
		if size > dictionaryBytes || len(distinct) == len(t.rows)/rowsPerDistinctString {
			return false
		}
		distinct[string(value)] = struct{}{}
	}
	return len(distinct) > 0
}

// reset removes the rows of a group that has been written.
func (t *typedRows) reset() {
	clear(t.rows)
	t.rows = t.rows[:0]
}

// writeTyped writes the next typed column.
func (e *encoder) writeTyped(c file.ColumnChunkWriter) error {
	switch to := c.(type) {
	case *file.ByteArrayColumnChunkWriter:
		if !e.typed.suitsDictionary() {
			to.FallbackToPlain()
		}
		column := &stringColumn{w: to, scratch: &e.scratch, optional: true}
		for value := range e.typed.takeColumn() {
			if err := column.add(value); err != nil {
				return err
			}
		}
		return column.flush()
	case *file.Int64ColumnChunkWriter:
		return writeFixed(e, to, func(bits uint64) int64 { return int64(bits) })
	case *file.Float64ColumnChunkWriter:
		return writeFixed(e, to, math.Float64frombits)
	case *file.BooleanColumnChunkWriter:
		return writeFixed(e, to, func(bits uint64) bool { return bits != 0 })
	}
	return fmt.Errorf("%T is not a typed column", c)
}

// fixedWriter is the library's writer for a column whose values have a fixed size.
type fixedWriter[T any] interface {
	WriteBatch(values []T, definitionLevels, repetitionLevels []int16) (int64, error)
	FlushCurrentPage() error
}

// writeFixed writes the next typed column, whose values have at most 8 bytes. pageRows such values
// always fit into a page.
func writeFixed[T any](e *encoder, to fixedWriter[T], fromBits func(uint64) T) error {
	values := make([]T, 0, batchRows)
	levels := e.scratch.levels[:0]
	flush := func() error {
		n, err := to.WriteBatch(values, levels, nil)
		if err == nil && n != int64(len(values)) {
			err = fmt.Errorf("the Parquet library accepted %d of %d values", n, len(values))
		}
		values = values[:0]
		levels = levels[:0]
		return err
	}
	rows := 0
	for cell := range e.typed.takeColumn() {
		var err error
		if rows > 0 && rows%pageRows == 0 {
			err = errors.Join(flush(), to.FlushCurrentPage())
		} else if len(levels) == batchRows {
			err = flush()
		}
		if err != nil {
			return err
		}
		rows++
		if cell == nil {
			levels = append(levels, 0)
			continue
		}
		levels = append(levels, 1)
		values = append(values, fromBits(binary.LittleEndian.Uint64(cell)))
	}
	return flush()
}

// ColumnMemory is how many bytes the typed columns add to Format.Memory. The cells of a row group
// are never larger than the group's weight, and the allocator rounds each row up by at most a
// quarter. A record larger than a page needs up to twice its size in addition.
func ColumnMemory(columns []sinkapi.LakeColumn) int64 {
	if len(columns) == 0 {
		return 0
	}
	cells := min(groupWeight, groupRows*cellWeight*len(columns))
	for _, c := range columns {
		if c.Type == sinkapi.String {
			cells = groupWeight
		}
	}
	const sliceBytes = 24
	return int64((cells+groupRows*sliceBytes)*5/4 + len(columns)*columnFooterMemory)
}
