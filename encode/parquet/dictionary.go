package parquet

import (
	"fmt"
	"slices"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"
	"github.com/apache/arrow-go/v18/arrow/memory"
	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"
)

// dictionary is the chunk of a typed string column whose values repeat. The library gets the
// indexes, because it would allocate for each string, and look the string up a second time.
//
// It takes about 10 bytes per row at most. Format.Memory covers them, because it counts minWeight
// for each row.
type dictionary struct {
	distinct []parquet.ByteArray // in the order of their first appearance
	indexes  []int32             // for each row, an index of distinct, or nullIndex
}

const nullIndex = -1

// newDictionary returns nil unless the strings of the closed blocks repeat enough for a dictionary.
// The encoding is chosen before the chunk is written, for the reason given at dictionaryBytes.
func newDictionary(c *cells, rows int) *dictionary {
	var distinct []parquet.ByteArray
	indexOf := map[string]int32{}
	indexes := make([]int32, 0, rows)
	size := 0
	for _, block := range c.blocks {
		for len(block) > 0 {
			value, count, rest := cutCell(block)
			block = rest
			if value == nil {
				for range count {
					indexes = append(indexes, nullIndex)
				}
				continue
			}

			index, known := indexOf[string(value)]
			if !known {
				size += 4 + len(value)
				if size > dictionaryBytes || len(distinct) == rows/rowsPerDistinctString {
					return nil
				}
				index = int32(len(distinct))
				indexOf[string(value)] = index
				distinct = append(distinct, value)
			}
			indexes = append(indexes, index)
		}
	}

	if len(distinct) == 0 {
		return nil
	}
	return &dictionary{distinct: distinct, indexes: indexes}
}

// dictionaryEncoder is a part of the library's encoder, whose type is not exported.
type dictionaryEncoder interface {
	Put([]parquet.ByteArray)
	NumEntries() int
}

// write passes the chunk to the library, one page at a time.
func (d *dictionary) write(w file.ColumnChunkWriter) error {
	to, isString := w.(*file.ByteArrayColumnChunkWriter)
	encoder, hasDictionary := w.CurrentEncoder().(dictionaryEncoder)
	if !isString || !hasDictionary {
		return fmt.Errorf("%T is not a string column with a dictionary", w)
	}
	// With this buffer, the library finds the NULLs from the levels, and ignores their indexes.
	to.SetBitsBuffer(memory.NewResizableBuffer(memory.DefaultAllocator))

	for len(d.indexes) > 0 {
		indexes, levels := d.cutPage()

		// The size of the dictionary decides how many bits a page uses for an index, so add only
		// the strings that this page needs. Put also counts them as rows, which FlushValues undoes.
		known := encoder.NumEntries()
		encoder.Put(d.distinct[known:max(known, int(slices.Max(indexes))+1)])
		discarded, err := to.CurrentEncoder().FlushValues()
		if err != nil {
			return err
		}
		discarded.Release()

		buffers := []*memory.Buffer{nil, memory.NewBufferBytes(arrow.GetBytes(indexes))}
		data := array.NewData(arrow.PrimitiveTypes.Int32, len(indexes), buffers, nil, 0, 0)
		if err := to.WriteDictIndices(array.NewInt32Data(data), levels, nil); err != nil {
			return err
		}
		if err := to.FlushCurrentPage(); err != nil {
			return err
		}
	}
	return nil
}

// cutPage removes the rows of the next page from d, and returns them with their definition levels.
func (d *dictionary) cutPage() (indexes []int32, levels []int16) {
	levels = make([]int16, 0, min(len(d.indexes), pageRows))
	var page pageSize
	for _, index := range d.indexes {
		size := 0
		level := int16(0)
		if index != nullIndex {
			size = 4 + len(d.distinct[index])
			level = 1
		}

		if page.full(size) {
			break
		}
		page.add(size)
		levels = append(levels, level)
	}

	indexes = d.indexes[:page.rows]
	d.indexes = d.indexes[page.rows:]
	return indexes, levels
}
