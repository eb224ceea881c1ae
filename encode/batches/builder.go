package batches

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"
	"github.com/apache/arrow-go/v18/arrow/bitutil"
	"github.com/apache/arrow-go/v18/arrow/memory"

	"queen/encode/extract"
	"queen/stages/typed"
)

// Builder collects the values of the typed columns from payloads. It is not safe for concurrent use.
//
// An ordinary Arrow array reserves a slot for each row, so 256 sparse columns would take 2 KiB per
// record. A Builder keeps only the values that are present, and one bit for each row. It cuts each
// column into small chunks of their exact size, so that no column holds a large buffer, and a
// writer can free a column while it encodes it.
type Builder struct {
	extractor *extract.Extractor
	limits    Limits
	columns   []columnBuilder
	rows      int
}

// Limits says where a Builder ends a chunk. The chunks depend only on the limits and on the payloads.
type Limits struct {
	Rows    int // at least 1
	Bytes   int // of the values; a larger string gets a chunk of its own
	Strings int
}

// Column stores the values of one typed column.
type Column struct {
	Chunks     []Chunk
	Stats      typed.ColumnStats
	Mismatches int64 // the values that are NULL because the column does not accept them
	Findings   typed.Findings
}

// Chunk is a part of a column, with at least one row.
type Chunk struct {
	Rows int
	// Valid is an Arrow bitmap, with a 1 for each row that is not NULL.
	Valid []byte
	// Values contains one element for each of those rows, and no NULLs. The days of a date and the unscaled
	// value of a decimal are int64.
	Values arrow.Array
}

// maxKeptBytes is the largest chunk whose buffer a column uses again. Otherwise each column would keep the buffer
// of its largest string.
const maxKeptBytes = 8 << 10

type columnBuilder struct {
	Column
	spec *typed.LakeColumn

	// The open chunk, in Arrow's layout.
	firstRow    int
	values      int
	valid, data []byte
	offsets     []int32 // of the ends of the strings
}

// NewBuilder returns a Builder without rows. The columns must be valid (typed.CheckColumns).
func NewBuilder(columns []typed.LakeColumn, limits Limits) *Builder {
	b := &Builder{extractor: extract.New(columns), limits: limits, columns: make([]columnBuilder, len(columns))}
	for i := range columns {
		b.columns[i].spec = &columns[i]
	}
	return b
}

// Add appends a row, and does not keep the payload. A value that a column does not accept becomes NULL
// (docs/reference/formats.md 7.4).
func (b *Builder) Add(payload []byte) {
	values := b.extractor.Extract(payload)
	for i := range values {
		v := &values[i]
		if v.State == extract.Mismatch {
			b.columns[v.Column].Mismatches++
		} else {
			b.columns[v.Column].add(v, b.rows, &b.limits)
		}
	}
	b.rows++
}

// Finish returns the columns, and resets the Builder.
func (b *Builder) Finish() []Column {
	columns := make([]Column, len(b.columns))
	for i := range b.columns {
		c := &b.columns[i]
		c.cut(b.rows, &b.limits)
		c.Findings.IsSplit = b.extractor.TakeSplit(i)
		columns[i] = c.Column
		c.Column = Column{}
		c.firstRow = 0
	}
	b.rows = 0
	return columns
}

func (c *columnBuilder) add(v *extract.Value, row int, limits *Limits) {
	if row-c.firstRow >= limits.Rows || len(c.data)+max(8, len(v.Text)) > limits.Bytes ||
		len(c.offsets) >= limits.Strings {
		c.cut(row, limits)
	}

	c.valid = setBit(c.valid, row-c.firstRow, 1)
	switch c.spec.Type {
	case typed.String:
		c.data = append(c.data, v.Text...)
		c.offsets = append(c.offsets, int32(len(c.data)))
	case typed.Boolean:
		c.data = setBit(c.data, c.values, byte(v.Bits))
	default:
		c.data = binary.NativeEndian.AppendUint64(c.data, v.Bits)
		if v.NeededScale > 0 {
			c.Findings.NeededScale = max(c.Findings.NeededScale, int(v.NeededScale))
		}
	}
	c.values++
}

// setBit extends a bitmap with zeros, and sets bit i to a value of 0 or 1.
func setBit(bitmap []byte, i int, value byte) []byte {
	for len(bitmap) <= i>>3 {
		bitmap = append(bitmap, 0)
	}
	bitmap[i>>3] |= value << (i & 7)
	return bitmap
}

// cut moves the rows before end into chunks.
func (c *columnBuilder) cut(end int, limits *Limits) {
	for c.firstRow < end {
		chunk := Chunk{Rows: min(end-c.firstRow, limits.Rows), Values: c.newArray()}
		chunk.Valid = make([]byte, bitutil.BytesForBits(int64(chunk.Rows)))
		copy(chunk.Valid, c.valid)
		c.addStats(chunk)
		c.Chunks = append(c.Chunks, chunk)

		c.firstRow += chunk.Rows
		c.values = 0
		c.valid = c.valid[:0]
		c.data = c.data[:0]
		c.offsets = c.offsets[:0]
	}
}

// newArray returns the values of the open chunk.
func (c *columnBuilder) newArray() arrow.Array {
	data := c.data
	if len(data) > maxKeptBytes {
		c.data = nil
	} else {
		data = bytes.Clone(data)
	}

	if c.spec.Type == typed.String {
		offsets := slices.Concat([]int32{0}, c.offsets)
		return newArray(arrow.BinaryTypes.String, c.values, nil, arrow.GetBytes(offsets), data)
	}
	return newArray(chunkType(c.spec.Type), c.values, nil, data)
}

// newArray returns an array of n elements, without copying its buffers. valid is nil if no element is NULL.
func newArray(t arrow.DataType, n int, valid []byte, buffers ...[]byte) arrow.Array {
	all := make([]*memory.Buffer, 1, 1+len(buffers))
	nulls := 0
	if valid != nil {
		all[0] = memory.NewBufferBytes(valid)
		nulls = n - bitutil.CountSetBits(valid, 0, n)
	}
	for _, b := range buffers {
		all = append(all, memory.NewBufferBytes(b))
	}
	return array.MakeFromData(array.NewData(t, n, all, nil, nulls, 0))
}

func (c *columnBuilder) addStats(chunk Chunk) {
	t := c.spec.Type
	c.Stats.Nulls += int64(chunk.Rows - c.values)
	if c.values == 0 || !c.spec.HasBounds() {
		return
	}

	var low, high uint64
	switch values := chunk.Values.(type) {
	case *array.String:
		data, offsets := values.ValueBytes(), values.ValueOffsets()
		for i := range c.values {
			c.Stats.Add(t, data[offsets[i]:offsets[i+1]])
		}
		return
	case *array.Boolean:
		trues := bitutil.CountSetBits(c.data, 0, c.values)
		low, high = uint64(trues/c.values), uint64(min(trues, 1))
	case *array.Float64:
		lowest, highest := bounds(values.Float64Values())
		low, high = math.Float64bits(lowest), math.Float64bits(highest)
	default:
		lowest, highest := bounds(arrow.GetValues[int64](values.Data(), 1))
		low, high = uint64(lowest), uint64(highest)
	}

	var bits [8]byte
	c.Stats.Add(t, binary.LittleEndian.AppendUint64(bits[:0], low))
	c.Stats.Add(t, binary.LittleEndian.AppendUint64(bits[:0], high))
}

// bounds differs from min and max in that it takes the first of 0 and -0, as typed.ColumnStats does.
func bounds[T int64 | float64](values []T) (low, high T) {
	low, high = values[0], values[0]
	for _, v := range values {
		if v < low {
			low = v
		} else if v > high {
			high = v
		}
	}
	return low, high
}
