package parquet

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"strings"

	"github.com/apache/arrow-go/v18/parquet/file"

	"queen/encode/extract"
	"queen/stages/sinkapi"
)

const (
	// cellBytes is the most that a value of one byte takes, with the run of NULLs that it ends.
	cellBytes = 10
	// maxNullRun is how many NULLs share one byte.
	maxNullRun = 64
	// blockBytes is the size from which a block of cells is full.
	blockBytes = 4 << 10
)

// cells holds the values of one typed column until its row group is complete, because the encoding
// of a chunk depends on all its values.
//
// Each cell begins with a uvarint. Below maxNullRun, it stands for that many NULLs plus one, so a
// tiny record takes little memory even with 256 columns. Otherwise it is maxNullRun plus the length
// of the value that follows: the bytes of a string, or the 8 bytes of extract.Value.Bits. The cells
// are stored in small blocks, so that their memory is freed while the column's pages are built.
type cells struct {
	blocks     [][]byte
	open       []byte // the block that is being filled
	endsInNull bool   // the last cell is a run of NULLs
}

// add appends the cell of a column, and includes the cell in stats.
func (c *cells) add(v *extract.Value, column *sinkapi.LakeColumn, stats *sinkapi.ColumnStats) {
	switch t := column.Type; {
	case v.State != extract.Present:
		c.addNull()
		stats.Nulls++
	case t == sinkapi.String:
		c.open = append(binary.AppendUvarint(c.open, uint64(len(v.Text))+maxNullRun), v.Text...)
		if column.HasBounds() {
			stats.Add(t, v.Text)
		}
	default:
		c.open = binary.LittleEndian.AppendUint64(append(c.open, 8+maxNullRun), v.Bits)
		stats.Add(t, c.open[len(c.open)-8:])
	}

	c.endsInNull = v.State != extract.Present
	if len(c.open) >= blockBytes {
		c.closeBlock()
	}
}

func (c *cells) addNull() {
	last := len(c.open) - 1
	if c.endsInNull && last >= 0 && c.open[last] < maxNullRun-1 {
		c.open[last]++
		return
	}
	c.open = append(c.open, 0)
}

func (c *cells) closeBlock() {
	c.blocks = append(c.blocks, bytes.Clone(c.open))
	c.open = reuse(c.open, 2*blockBytes)
}

// cutCell splits the first cell off a block. The value is nil if the cell is a run of NULLs.
func cutCell(block []byte) (value []byte, rows int, rest []byte) {
	head, n := binary.Uvarint(block)
	if head < maxNullRun {
		return nil, int(head) + 1, block[n:]
	}
	end := n + int(head) - maxNullRun
	return block[n:end], 1, block[end:]
}

// take yields the values of the closed blocks, and frees the blocks.
func (c *cells) take() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for i, block := range c.blocks {
			c.blocks[i] = nil
			for len(block) > 0 {
				value, rows, rest := cutCell(block)
				block = rest
				for range rows {
					if !yield(value) {
						return
					}
				}
			}
		}
	}
}

// writeTyped builds the chunk of the nth typed column. The payload column must be closed, because
// its buffer is reused.
func (b *groupBuilder) writeTyped(nth int) error {
	index := payloadColumn + 1 + nth
	c := &b.typed[nth]
	c.closeBlock()
	if b.spec.columns[nth].Type != sinkapi.String {
		return b.writeColumn(index, func(to file.ColumnChunkWriter) error { return b.writeCells(to, c) })
	}

	d := newDictionary(c, b.rows)
	if d != nil {
		c.blocks = nil
		return b.writeColumn(index, d.write)
	}

	column := b.newPlainColumn(index, &b.buffers.payloads)
	for value := range c.take() {
		if err := column.add(value); err != nil {
			return err
		}
	}
	return column.close()
}

// writeCells passes the values of a typed column, other than strings, to the library.
func (b *groupBuilder) writeCells(w file.ColumnChunkWriter, c *cells) error {
	switch to := w.(type) {
	case *file.Int64ColumnChunkWriter:
		return writeFixed(to, c, b.rows, func(bits uint64) int64 { return int64(bits) })
	case *file.Float64ColumnChunkWriter:
		return writeFixed(to, c, b.rows, math.Float64frombits)
	case *file.BooleanColumnChunkWriter:
		return writeFixed(to, c, b.rows, func(bits uint64) bool { return bits != 0 })
	}
	return fmt.Errorf("%T is not a typed column", w)
}

// writeFixed writes a typed column whose cells have 8 bytes.
func writeFixed[T any](to batchWriter[T], c *cells, rows int, fromBits func(uint64) T) error {
	batch := newBatcher(to, rows)
	for cell := range c.take() {
		var value T
		if cell != nil {
			value = fromBits(binary.LittleEndian.Uint64(cell))
		}
		if err := batch.add(value, len(cell)); err != nil {
			return err
		}
	}
	return batch.flush()
}

// ColumnMemory is how many bytes the typed columns add to Format.Memory, for a window of the given
// weight: the cells of each worker's row group, and the columns' part of the footer.
func ColumnMemory(columns []sinkapi.LakeColumn, workers int, weight int64) int64 {
	held := min(weight, int64(workers)*groupWeight)
	return cellMemory(held*cellShare(columns)/minWeight, len(columns)*workers) + typedFooterMemory(columns, weight)
}

// cellMemory is the memory for size bytes of cells in a number of chunks. The allocator rounds a
// block up by at most a quarter.
func cellMemory(size int64, chunks int) int64 {
	return size*5/4 + int64(chunks)*(2*blockBytes+openChunkMemory)
}

// typedFooterMemory is what the columns add to the footer of a file with the given weight. Each
// chunk repeats its column's name, and the library has up to three copies of the encoded footer.
func typedFooterMemory(columns []sinkapi.LakeColumn, weight int64) (size int64) {
	groups := 2*weight/groupWeight + 1 // any two consecutive groups weigh more than groupWeight
	for _, c := range columns {
		size += groups * int64(chunkFooterMemory+3*len(c.Name))
	}
	return size
}

// minWeight is what a record weighs in addition to its strings (record.Weight).
const minWeight = 64

// cellShare returns how many bytes of cells any record needs at most, per minWeight of its weight.
//
// The result is usually minWeight, because a string column may copy almost the whole payload. It is
// twice that if two string columns read one field, or if one reads the field and another the object
// around it. Many short fields raise it too: the 6 bytes "a":1, take cellBytes in each column that
// reads them.
func cellShare(columns []sinkapi.LakeColumn) int64 {
	share := 0
	for _, isEnvelope := range []bool{false, true} {
		fields := fieldsOf(columns, isEnvelope)
		for _, f := range fields {
			share = max(share, (f.stringColumns+f.outerCopies)*minWeight)
		}
		for excessCells(fields, share)+(len(columns)+maxNullRun-1)/maxNullRun > share {
			share += minWeight / 8
		}
	}
	return int64(share)
}

// field describes a place in a payload that columns read.
type field struct {
	columns, stringColumns int
	minBytes               int // of the name and the shortest value
	outerCopies            int // the columns that hold the JSON of an object around the field
}

func fieldsOf(columns []sinkapi.LakeColumn, isEnvelope bool) map[string]field {
	fields := make(map[string]field, len(columns))
	jsonColumns := map[string]int{}
	for _, c := range columns {
		path := c.PathIn(isEnvelope)
		if path == nil {
			continue
		}

		key := strings.Join(path, "\x00")
		f := fields[key]
		f.minBytes = len(path[len(path)-1]) + len(`"":1,`)
		f.columns++
		if c.Type == sinkapi.String {
			f.stringColumns++
		}
		fields[key] = f
		if c.HoldsJSON() {
			jsonColumns[key]++
		}
	}

	for key, f := range fields {
		for i := range len(key) {
			if key[i] == 0 {
				f.outerCopies += jsonColumns[key[:i]]
			}
		}
		fields[key] = f
	}
	return fields
}

// excessCells returns how many bytes of cells the worst payload needs beyond its share. That
// payload has only those fields whose cells exceed the share of their own bytes.
func excessCells(fields map[string]field, share int) (size int) {
	for _, f := range fields {
		size += max(0, f.columns*cellBytes+f.outerCopies*f.minBytes-f.minBytes*share/minWeight)
	}
	return size
}
