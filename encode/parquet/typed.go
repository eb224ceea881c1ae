package parquet

import (
	"fmt"
	"slices"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"
	"github.com/apache/arrow-go/v18/parquet/file"

	"queen/encode/batches"
	"queen/stages/typed"
)

// arrayLimits cuts a typed column into Arrow arrays. A page takes whole arrays, so the limits affect the output.
var arrayLimits = batches.Limits{Rows: pageRows, Bytes: 8 << 10, Strings: 512}

// pageWriter is a part of each of the library's column writers.
type pageWriter interface {
	FlushCurrentPage() error
}

// dictionaryEncoder is a part of the library's encoder, whose type is not exported.
type dictionaryEncoder interface {
	PutDictionary(arrow.Array) error
}

// writeTyped passes a typed column to the library, and frees each array once it is encoded.
func (b *groupBuilder) writeTyped(w file.ColumnChunkWriter, c *batches.Column) error {
	// The encoding is chosen before the chunk is written, for the reason given at dictionaryBytes.
	if to, isString := w.(*file.ByteArrayColumnChunkWriter); isString {
		dictionary := c.EncodeDictionary(dictionaryBytes)
		encoder, hasDictionary := to.CurrentEncoder().(dictionaryEncoder)
		if dictionary == nil || !hasDictionary {
			to.FallbackToPlain()
		} else if err := encoder.PutDictionary(dictionary); err != nil {
			return err
		}
	}

	var page pageSize
	for i, chunk := range c.Chunks {
		c.Chunks[i] = batches.Chunk{}
		size := plainSize(chunk.Values)
		if page.rows+chunk.Rows > pageRows || (page.rows > 0 && page.bytes+size > typedPageBytes) {
			if err := w.(pageWriter).FlushCurrentPage(); err != nil {
				return err
			}
			page = pageSize{}
		}
		page.rows += chunk.Rows
		page.bytes += size

		if err := b.buffers.writeArray(w, chunk); err != nil {
			return err
		}
	}
	return nil
}

// plainSize returns the size of strings in the PLAIN encoding. Other values never fill a page before pageRows does.
func plainSize(values arrow.Array) int {
	if strings, isString := values.(*array.String); isString {
		return 4*strings.Len() + len(strings.ValueBytes())
	}
	return 0
}

func (b *buffers) writeArray(w file.ColumnChunkWriter, chunk batches.Chunk) (err error) {
	b.levels = appendLevels(b.levels[:0], chunk.Valid)
	levels := b.levels[:chunk.Rows]

	data := chunk.Values.Data()
	switch to := w.(type) {
	case *file.Int32ColumnChunkWriter:
		b.narrowed = b.narrowed[:0]
		for _, v := range arrow.GetValues[int64](data, 1) {
			b.narrowed = append(b.narrowed, int32(v))
		}
		_, err = to.WriteBatch(b.narrowed, levels, nil)
	case *file.Int64ColumnChunkWriter:
		_, err = to.WriteBatch(arrow.GetValues[int64](data, 1), levels, nil)
	case *file.Float64ColumnChunkWriter:
		_, err = to.WriteBatch(arrow.GetValues[float64](data, 1), levels, nil)
	case *file.BooleanColumnChunkWriter:
		_, err = to.WriteBitmapBatch(data.Buffers()[1].Bytes(), 0, data.Len(), levels, nil)
	case *file.ByteArrayColumnChunkWriter:
		if strings, isPlain := chunk.Values.(*array.String); isPlain {
			_, err = to.WriteBatchArrow(strings.ValueBytes(), strings.ValueOffsets(), levels, nil)
		} else {
			err = to.WriteDictIndices(chunk.Array().(*array.Dictionary).Indices(), levels, nil)
		}
	default:
		err = fmt.Errorf("%T is not a typed column", w)
	}
	return err
}

// levelsOf has the definition levels of eight rows, for each byte of a validity bitmap.
var levelsOf = func() (table [256][8]int16) {
	for bits := range table {
		for i := range 8 {
			table[bits][i] = int16(bits >> i & 1)
		}
	}
	return table
}()

func appendLevels(levels []int16, valid []byte) []int16 {
	levels = slices.Grow(levels, 8*len(valid))
	for _, bits := range valid {
		n := len(levels)
		levels = levels[:n+8]
		*(*[8]int16)(levels[n:]) = levelsOf[bits]
	}
	return levels
}

// ColumnMemory is how many bytes the typed columns add to Format.Memory, for a window of the given
// weight: the arrays of each worker's row group, and the columns' part of the footer.
func ColumnMemory(columns []typed.LakeColumn, workers int, weight int64) int64 {
	held := min(weight, int64(workers)*groupWeight)
	return arrayMemory(held*batches.ValueShare(columns)/batches.MinWeight, columns, workers) +
		typedFooterMemory(columns, weight)
}

// arrayMemory is the memory for size bytes of values, which some workers collect and encode. The headers of
// the arrays and the allocator's rounding add at most a quarter.
func arrayMemory(size int64, columns []typed.LakeColumn, workers int) int64 {
	perWorker := int64(len(columns) * (2*arrayLimits.Bytes + openChunkMemory))
	if len(columns) > 0 {
		perWorker += batches.CacheMemory
	}
	return size*5/4 + int64(workers)*perWorker
}

// typedFooterMemory is what the columns add to the footer of a file with the given weight. Each
// chunk repeats its column's name, and the library has up to three copies of the encoded footer.
func typedFooterMemory(columns []typed.LakeColumn, weight int64) (size int64) {
	groups := 2*weight/groupWeight + 1 // any two consecutive groups weigh more than groupWeight
	for _, c := range columns {
		size += groups * int64(chunkFooterMemory+3*len(c.Name))
	}
	return size
}
