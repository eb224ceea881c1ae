package parquetfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"
	"github.com/apache/arrow-go/v18/parquet/metadata"
	"github.com/apache/arrow-go/v18/parquet/schema"

	"queen/stages/typed"
)

// Column is a typed column as an object's schema has it. Its path is only in the manifest.
type Column struct {
	ID   int
	Name string
	Type typed.ColumnType
}

// Cell is the value of a typed column in one row. The zero Cell is NULL.
type Cell struct {
	Present bool
	Text    []byte // of a string
	// Bits holds a long, the IEEE 754 bits of a double, 0 or 1 for a boolean, the microseconds or the days
	// since the epoch of a timestamp or a date, or the unscaled value of a decimal.
	Bits uint64
}

// typedSpecs has the specification of each type but the decimals, without the column's name.
var typedSpecs = map[typed.ColumnType]columnSpec{
	typed.String: {
		physical: parquet.Types.ByteArray, dictionary: true,
		logical: schema.StringLogicalType{}, converted: schema.ConvertedTypes.UTF8,
	},
	typed.Long: {
		physical: parquet.Types.Int64, stats: true,
		logical: schema.NoLogicalType{}, converted: schema.ConvertedTypes.None,
	},
	typed.Double: {
		physical: parquet.Types.Double, stats: true,
		logical: schema.NoLogicalType{}, converted: schema.ConvertedTypes.None,
	},
	typed.Boolean: {
		physical: parquet.Types.Boolean,
		logical:  schema.NoLogicalType{}, converted: schema.ConvertedTypes.None,
	},
	typed.Timestamp: {
		physical: parquet.Types.Int64, stats: true,
		logical:   schema.NewTimestampLogicalType(true, schema.TimeUnitMicros),
		converted: schema.ConvertedTypes.TimestampMicros,
	},
	typed.Date: {
		physical: parquet.Types.Int32, stats: true,
		logical: schema.DateLogicalType{}, converted: schema.ConvertedTypes.Date,
	},
}

// candidateSpecs returns the types that a column with this logical type may have, with their specifications.
func candidateSpecs(logical schema.LogicalType) map[typed.ColumnType]columnSpec {
	decimal, isDecimal := logical.(schema.DecimalLogicalType)
	if !isDecimal {
		return typedSpecs
	}

	spec := columnSpec{
		physical: parquet.Types.Int32, stats: true,
		logical: logical, converted: schema.ConvertedTypes.Decimal,
	}
	if decimal.Precision() > 9 {
		spec.physical = parquet.Types.Int64
	}
	return map[typed.ColumnType]columnSpec{typed.Decimal(int(decimal.Precision()), int(decimal.Scale())): spec}
}

// addColumn checks the next typed column of the schema, and appends it to f.Columns and f.specs.
func (f *File) addColumn(found *schema.Column) error {
	c := Column{ID: int(found.SchemaNode().FieldID()), Name: found.Name()}
	for columnType, spec := range candidateSpecs(found.LogicalType()) { // at most one type matches
		spec.name = c.Name
		spec.optional = true
		if spec.matches(found) {
			c.Type = columnType
			f.specs = append(f.specs, spec)
		}
	}

	switch {
	case c.Type == "":
		return errors.New("is not an optional column with one of the types of typed columns")
	case c.ID < typed.FirstColumnID || (len(f.Columns) > 0 && c.ID <= f.Columns[len(f.Columns)-1].ID):
		return fmt.Errorf("has the field id %d, but the ids must ascend from %d", c.ID, typed.FirstColumnID)
	case slices.ContainsFunc(f.Columns, func(other Column) bool { return strings.EqualFold(other.Name, c.Name) }):
		return errors.New("is in the schema twice")
	}

	f.Columns = append(f.Columns, c)
	return typed.Column{Name: c.Name, Type: c.Type, Path: []string{"unknown"}}.Check()
}

// typedChunk reads one typed column of a row group, and computes the statistics of its values.
type typedChunk struct {
	column   Column
	spec     columnSpec
	metadata *metadata.ColumnChunkMetaData
	read     func() (Cell, error)
	more     func() bool

	nulls, values int64
	low, high     uint64 // as Cell.Bits; valid if values > 0
}

// openTyped opens the typed columns of a row group.
//
// Each open column holds one page in memory, and one string may be as large as a payload. A limit
// for each page would let a file claim 256 times that much, so the chunks share one limit.
func (f *File) openTyped(group *file.RowGroupReader) ([]*typedChunk, error) {
	limit := f.typedLimit
	defer func(saved parquet.ReaderProperties) { *f.payloadProperties = saved }(*f.payloadProperties)

	left := limit
	chunks := make([]*typedChunk, len(f.Columns))
	for i, c := range f.Columns {
		index := len(columns) + i
		chunk, err := group.MetaData().ColumnChunk(index)
		if err != nil {
			return nil, err
		}

		size := chunk.TotalUncompressedSize()
		if size < 1 || size > left {
			return nil, fmt.Errorf("the typed columns of a row group have more than %d bytes", limit)
		}
		left -= size

		// The library copies these limits when it opens a column. Compression can expand a page.
		f.payloadProperties.MaxUncompressedPageSize = size
		f.payloadProperties.MaxCompressedPageSize = 2*size + 1024
		reader, err := f.openColumn(group, index)
		if err != nil {
			return nil, err
		}

		t := &typedChunk{column: c, spec: f.specs[index], metadata: chunk}
		switch r := reader.(type) {
		case *file.ByteArrayColumnChunkReader:
			readCells(t, newValueReader(f.specs[index], r, r.ReadBatchInPage), stringCell)
		case *file.Int32ColumnChunkReader:
			readCells(t, newValueReader(f.specs[index], r, r.ReadBatchInPage), intCell)
		case *file.Int64ColumnChunkReader:
			readCells(t, newValueReader(f.specs[index], r, r.ReadBatchInPage), longCell)
		case *file.Float64ColumnChunkReader:
			readCells(t, newValueReader(f.specs[index], r, r.ReadBatchInPage), doubleCell)
		case *file.BooleanColumnChunkReader:
			readCells(t, newValueReader(f.specs[index], r, r.ReadBatchInPage), booleanCell)
		default:
			return nil, fmt.Errorf("column %s is read as %T", c.Name, reader)
		}
		chunks[i] = t
	}
	return chunks, nil
}

func stringCell(v parquet.ByteArray) Cell { return Cell{Present: true, Text: v} }
func intCell(v int32) Cell                { return longCell(int64(v)) }
func longCell(v int64) Cell               { return Cell{Present: true, Bits: uint64(v)} }
func doubleCell(v float64) Cell           { return Cell{Present: true, Bits: math.Float64bits(v)} }

func booleanCell(v bool) Cell {
	if v {
		return Cell{Present: true, Bits: 1}
	}
	return Cell{Present: true}
}

// readCells makes t read its cells from values.
func readCells[T any](t *typedChunk, values *valueReader[T], toCell func(T) Cell) {
	t.more = values.more
	t.read = func() (Cell, error) {
		v, present, err := values.next()
		if !present {
			return Cell{}, err
		}
		return toCell(v), nil
	}
}

func (t *typedChunk) next() (Cell, error) {
	cell, err := t.read()
	if !cell.Present {
		t.nulls++
		return cell, err
	}
	if t.values == 0 || t.less(cell.Bits, t.low) {
		t.low = cell.Bits
	}
	if t.values == 0 || t.less(t.high, cell.Bits) {
		t.high = cell.Bits
	}
	t.values++
	return cell, nil
}

func (t *typedChunk) less(a, b uint64) bool {
	if t.column.Type == typed.Double {
		return math.Float64frombits(a) < math.Float64frombits(b)
	}
	return int64(a) < int64(b)
}

// finish checks that the chunk has no extra values, and that its statistics match its values. A
// query engine skips a chunk by its statistics, so a wrong minimum would silently hide rows.
func (t *typedChunk) finish() error {
	if t.more() {
		return errors.New("has more values than rows")
	}
	low, high, nulls, err := chunkStats(t.metadata)
	if err != nil {
		return err
	}
	wantLow, wantHigh, wantNulls := t.expectedStats()
	if !slices.Equal(low, wantLow) || !slices.Equal(high, wantHigh) || nulls != wantNulls {
		return fmt.Errorf("has statistics from %x to %x with %d NULLs, expected from %x to %x with %d NULLs",
			low, high, nulls, wantLow, wantHigh, wantNulls)
	}
	return nil
}

// expectedStats returns what chunkStats must return for the values that were read.
func (t *typedChunk) expectedStats() (low, high []byte, nulls int64) {
	if !t.spec.stats {
		return nil, nil, 0
	}
	if t.values == 0 {
		return nil, nil, t.nulls
	}

	lowBits := t.low
	highBits := t.high
	if t.column.Type == typed.Double { // Parquet writes a minimum of zero as -0, and a maximum as +0
		const negativeZero = 1 << 63
		if lowBits == 0 {
			lowBits = negativeZero
		}
		if highBits == negativeZero {
			highBits = 0
		}
	}

	size := t.spec.physical.ByteSize()
	low = binary.LittleEndian.AppendUint64(nil, lowBits)[:size]
	high = binary.LittleEndian.AppendUint64(nil, highBits)[:size]
	return low, high, t.nulls
}
