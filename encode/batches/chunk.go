package batches

import (
	"iter"
	"math/bits"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"
	"github.com/apache/arrow-go/v18/arrow/bitutil"
	"github.com/apache/arrow-go/v18/arrow/decimal128"
)

// Array returns the chunk as an ordinary Arrow array, with an element for each row. The slots of NULLs are zero,
// because a format may write them.
func (c Chunk) Array() arrow.Array {
	if c.Values.Len() == c.Rows {
		return c.Values
	}

	t := c.Values.DataType()
	switch values := c.Values.(type) {
	case *array.String:
		dense, offsets := values.ValueOffsets(), make([]int32, c.Rows+1)
		n := 0
		for row := range c.Rows {
			if bitutil.BitIsSet(c.Valid, row) {
				n++
			}
			offsets[row+1] = dense[n]
		}
		return newArray(t, c.Rows, c.Valid, arrow.GetBytes(offsets), values.ValueBytes())
	case *array.Boolean:
		data := make([]byte, len(c.Valid))
		for i, row := range c.validRows() {
			bitutil.SetBitTo(data, row, values.Value(i))
		}
		return newArray(t, c.Rows, c.Valid, data)
	case *array.Dictionary:
		indices := newArray(arrow.PrimitiveTypes.Int32, c.Rows, c.Valid, spread[int32](c))
		return array.NewDictionaryArray(t, indices, values.Dictionary())
	}
	return newArray(t, c.Rows, c.Valid, spread[int64](c))
}

// arrayOf is like Array, but converts the integers of a date or a decimal to t, the column's dataType.
func (c Chunk) arrayOf(t arrow.DataType) arrow.Array {
	switch t.ID() {
	case arrow.DATE32:
		return convertIntegers(c, t, func(days int64) arrow.Date32 { return arrow.Date32(days) })
	case arrow.DECIMAL128:
		return convertIntegers(c, t, decimal128.FromI64)
	default:
		return c.Array()
	}
}

func convertIntegers[T arrow.Date32 | decimal128.Num](c Chunk, t arrow.DataType, convert func(int64) T) arrow.Array {
	dense, all := arrow.GetValues[int64](c.Values.Data(), 1), make([]T, c.Rows)
	for i, row := range c.validRows() {
		all[row] = convert(dense[i])
	}
	return newArray(t, c.Rows, c.Valid, arrow.GetBytes(all))
}

// spread returns the bytes of a chunk's values, with a zero for each NULL.
func spread[T int32 | int64](c Chunk) []byte {
	dense, all := arrow.GetValues[T](c.Values.Data(), 1), make([]T, c.Rows)
	for i, row := range c.validRows() {
		all[row] = dense[i]
	}
	return arrow.GetBytes(all)
}

// validRows yields the index and the row of each value.
func (c Chunk) validRows() iter.Seq2[int, int] {
	return func(yield func(int, int) bool) {
		n := 0
		for i, set := range c.Valid {
			for ; set != 0; set &= set - 1 {
				if !yield(n, 8*i+bits.TrailingZeros8(set)) {
					return
				}
				n++
			}
		}
	}
}

// minRepeats is how often the strings of a column must occur on average, to get a dictionary.
const minRepeats = 4

var dictionaryType = &arrow.DictionaryType{IndexType: arrow.PrimitiveTypes.Int32, ValueType: arrow.BinaryTypes.String}

// EncodeDictionary replaces the values of a string column by dictionary arrays, if its strings occur four times on
// average. It returns the dictionary that the chunks share, in the order of first appearance, or else nil.
// maxBytes limits the size of the dictionary, with four bytes for the length of each string.
func (c *Column) EncodeDictionary(maxBytes int) arrow.Array {
	values := 0
	for _, chunk := range c.Chunks {
		values += chunk.Values.Len()
	}

	var data []byte
	offsets := []int32{0}
	indexOf := map[string]int32{}
	indices := make([]int32, 0, values)
	for _, chunk := range c.Chunks {
		strings, isString := chunk.Values.(*array.String)
		if !isString {
			return nil
		}

		for i := range strings.Len() {
			value := strings.Value(i)
			index, isKnown := indexOf[value]
			if !isKnown {
				index = int32(len(indexOf))
				if len(data)+4*len(offsets)+len(value) > maxBytes || len(indexOf) == values/minRepeats {
					return nil
				}
				indexOf[value] = index
				data = append(data, value...)
				offsets = append(offsets, int32(len(data)))
			}
			indices = append(indices, index)
		}
	}
	if values == 0 {
		return nil
	}

	dictionary := newArray(arrow.BinaryTypes.String, len(indexOf), nil, arrow.GetBytes(offsets), data)
	for i, chunk := range c.Chunks {
		n := chunk.Values.Len()
		own := newArray(arrow.PrimitiveTypes.Int32, n, nil, arrow.GetBytes(indices[:n]))
		c.Chunks[i].Values = array.NewDictionaryArray(dictionaryType, own, dictionary)
		indices = indices[n:]
	}
	return dictionary
}
