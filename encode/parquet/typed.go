package parquet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"github.com/apache/arrow-go/v18/parquet/file"

	"queen/encode/extract"
	"queen/stages/sinkapi"
)

const (
	// cellBytes is the size of the largest cell, apart from the bytes of a string.
	cellBytes = 9
	// blockBytes is the size from which a block of cells is full.
	blockBytes = 16 << 10
)

// cells holds the values of one typed column until its row group is complete, because the encoding
// of a chunk depends on all its values.
//
// A NULL cell is a zero byte. Any other cell is a uvarint with the length of the value plus 1, and
// then the value: the bytes of a string, or the 8 bytes of extract.Value.Bits. The cells are stored
// in small blocks, so that their memory is freed while the column's pages are built.
type cells struct {
	blocks [][]byte
	open   []byte // the block that is being filled
}

// add appends the cell of a column, and includes the cell in stats.
func (c *cells) add(v extract.Value, column *sinkapi.LakeColumn, stats *sinkapi.ColumnStats) {
	switch t := column.Type; {
	case v.State != extract.Present:
		c.open = append(c.open, 0)
		stats.Nulls++
	case t == sinkapi.String:
		c.open = append(binary.AppendUvarint(c.open, uint64(len(v.Text))+1), v.Text...)
		if column.HasBounds() {
			stats.Add(t, v.Text)
		}
	default:
		c.open = binary.LittleEndian.AppendUint64(append(c.open, 8+1), v.Bits)
		stats.Add(t, c.open[len(c.open)-8:])
	}
	if len(c.open) >= blockBytes {
		c.closeBlock()
	}
}

func (c *cells) closeBlock() {
	c.blocks = append(c.blocks, bytes.Clone(c.open))
	c.open = reuse(c.open, 2*blockBytes)
}

// cutCell splits the first cell off a block. The value is nil if the cell is NULL.
func cutCell(block []byte) (value, rest []byte) {
	length, n := binary.Uvarint(block)
	if length == 0 {
		return nil, block[n:]
	}
	end := n + int(length) - 1
	return block[n:end], block[end:]
}

// take yields the values of the closed blocks, and frees the blocks.
func (c *cells) take() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for i, block := range c.blocks {
			c.blocks[i] = nil
			for len(block) > 0 {
				var value []byte
				value, block = cutCell(block)
				if !yield(value) {
					return
				}
			}
		}
	}
}

// suitsDictionary reports whether the strings of the closed blocks repeat enough for a dictionary.
// The encoding is chosen before the chunk is written, for the reason given at dictionaryBytes.
func (c *cells) suitsDictionary(rows int) bool {
	distinct := map[string]struct{}{}
	size := 0
	for _, block := range c.blocks {
		for len(block) > 0 {
			var value []byte
			value, block = cutCell(block)
			if _, known := distinct[string(value)]; known || value == nil {
				continue
			}
			size += 4 + len(value)
			if size > dictionaryBytes || len(distinct) == rows/rowsPerDistinctString {
				return false
			}
			distinct[string(value)] = struct{}{}
		}
	}
	return len(distinct) > 0
}

// writeTyped builds the chunk of the nth typed column. The payload column must be closed, because
// its buffer is reused.
func (b *groupBuilder) writeTyped(nth int) error {
	index := payloadColumn + 1 + nth
	c := &b.typed[nth]
	c.closeBlock()
	if b.spec.columns[nth].Type == sinkapi.String && !c.suitsDictionary(b.rows) {
		column := b.newPlainColumn(index, &b.buffers.payloads)
		for value := range c.take() {
			if err := column.add(value); err != nil {
				return err
			}
		}
		return column.close()
	}
	return b.writeColumn(index, func(to file.ColumnChunkWriter) error { return b.writeCells(to, c) })
}

// writeCells passes the values of a typed column to the library.
func (b *groupBuilder) writeCells(w file.ColumnChunkWriter, c *cells) error {
	batch := &b.buffers.batch
	switch to := w.(type) {
	case *file.ByteArrayColumnChunkWriter:
		column := &stringColumn{w: to, scratch: batch, optional: true}
		for value := range c.take() {
			if err := column.add(value); err != nil {
				return err
			}
		}
		return column.flush()
	case *file.Int64ColumnChunkWriter:
		return writeFixed(to, c, batch, func(bits uint64) int64 { return int64(bits) })
	case *file.Float64ColumnChunkWriter:
		return writeFixed(to, c, batch, math.Float64frombits)
	case *file.BooleanColumnChunkWriter:
		return writeFixed(to, c, batch, func(bits uint64) bool { return bits != 0 })
	}
	return fmt.Errorf("%T is not a typed column", w)
}

// fixedWriter is the library's writer for a column whose values have a fixed size.
type fixedWriter[T any] interface {
	WriteBatch(values []T, definitionLevels, repetitionLevels []int16) (int64, error)
	FlushCurrentPage() error
}

// writeFixed writes a typed column whose values have at most 8 bytes. pageRows such values always
// fit into a page.
func writeFixed[T any](to fixedWriter[T], c *cells, batch *batchBuffers, fromBits func(uint64) T) error {
	values := make([]T, 0, batchRows)
	levels := batch.levels[:0]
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
	for cell := range c.take() {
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

// ColumnMemory is how many bytes the typed columns add to Format.Memory, for a window of the given
// weight: the cells of each worker's row group, and the columns' part of the footer.
func ColumnMemory(columns []sinkapi.LakeColumn, workers int, weight int64) int64 {
	// The number of records is not known, so the bound is relative to their weight. A record weighs
	// 64 bytes more than its strings, which is enough for 7 cells. No number of cells exceeds three
	// times the weight: at worst, the 6 bytes "a":1, become both a long and a double. They can also
	// become a time in each of the four units, and 64 such cells have less than five times the weight.
	const overhead = 64
	n := int64(len(columns))
	factor := int64(3)
	if slices.ContainsFunc(columns, func(c sinkapi.LakeColumn) bool { return c.Unit != "" }) {
		factor = 5
	}
	share := min(n*cellBytes, factor*overhead) // bytes of cells for 64 bytes of weight
	if slices.ContainsFunc(columns, func(c sinkapi.LakeColumn) bool { return c.Type == sinkapi.String }) {
		share = max(share, overhead)
	}
	held := min(weight, int64(workers)*groupWeight)
	groups := 2*weight/groupWeight + 1 // any two consecutive groups weigh more than groupWeight
	return cellMemory(held*share/overhead, n*int64(workers)) + n*groups*chunkFooterMemory
}

// cellMemory is the memory for size bytes of cells in a number of columns. The allocator rounds a
// block up by at most a quarter.
func cellMemory(size, columns int64) int64 { return size*5/4 + columns*2*blockBytes }
