package parquet

import (
	"encoding/binary"
	"slices"

	"github.com/apache/arrow-go/v18/arrow/memory"
	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"
)

// plainColumn builds the chunk of the payloads or the transaction ids, in the PLAIN encoding. Most
// bytes of an object are in such chunks. The library's column writer would need the values in
// batches, and would copy each value twice.
//
// A page of an optional column begins with its definition levels: their size (4 bytes), and then
// runs of equal levels. A run is twice its length (uvarint) and the level (1 byte), which is 0 for
// NULL and otherwise 1. Each value that is not NULL follows as its length (4 bytes) and its bytes.
type plainColumn struct {
	spec       *fileSpec
	pages      file.PageWriter
	optional   bool    // a nil value is NULL
	values     *[]byte // of the open page
	compressed *[]byte // scratch space
	page       pageSize
	levels     []byte // the finished runs of the open page
	level      byte   // of the open run
	run        uint64 // length of the open run
}

// newPlainColumn returns a builder for the chunk of a column. It builds the pages in values, which
// must be empty, and is empty again after close.
func (b *groupBuilder) newPlainColumn(index int, values *[]byte) plainColumn {
	return plainColumn{
		spec:       b.spec,
		pages:      b.chunks[index].pages,
		optional:   index >= payloadColumn,
		values:     values,
		compressed: &b.buffers.compressed,
	}
}

// add appends a copy of v.
func (c *plainColumn) add(v []byte) error {
	size := 4 + len(v)
	level := byte(1)
	if c.optional && v == nil {
		size = 0
		level = 0
	}

	if c.page.full(size) {
		if err := c.flush(); err != nil {
			return err
		}
	}
	c.page.add(size)

	if level != c.level {
		c.endRun()
		c.level = level
	}
	c.run++

	if size > 0 {
		*c.values = append(binary.LittleEndian.AppendUint32(grow(*c.values, size), uint32(len(v))), v...)
	}
	return nil
}

func (c *plainColumn) endRun() {
	if c.run > 0 {
		c.levels = append(binary.AppendUvarint(c.levels, 2*c.run), c.level)
	}
	c.run = 0
}

// flush compresses the open page, and adds it to the chunk.
func (c *plainColumn) flush() error {
	c.endRun()
	data := *c.values
	if c.optional {
		size := binary.LittleEndian.AppendUint32(nil, uint32(len(c.levels)))
		data = slices.Insert(data, 0, append(size, c.levels...)...)
	}

	codec := c.spec.codec
	compressed := grow(*c.compressed, int(codec.CompressBound(int64(len(data)))))
	compressed = codec.EncodeLevel(compressed, data, c.spec.format.level)

	page := file.NewDataPageV1WithConfig(memory.NewBufferBytes(compressed),
		parquet.Encodings.RLE, parquet.Encodings.RLE, file.DataPageConfig{
			Num:              int32(c.page.rows),
			Encoding:         parquet.Encodings.Plain,
			UncompressedSize: int32(len(data)),
		})
	defer page.Release()
	_, err := c.pages.WriteDataPage(page)

	*c.values = reuse(data, pageBufferBytes)
	*c.compressed = reuse(compressed, pageBufferBytes)
	c.levels = c.levels[:0]
	c.page = pageSize{}
	return err
}

// close ends a chunk that has at least one value.
func (c *plainColumn) close() error {
	if err := c.flush(); err != nil {
		return err
	}
	return c.pages.Close(false, false)
}

// grow returns buf with capacity for n more bytes. Unlike append, it stops at pageBufferBytes,
// unless a large record needs more.
func grow(buf []byte, n int) []byte {
	need := len(buf) + n
	if need <= cap(buf) {
		return buf
	}
	const oneLevel = 4 + 2 // the definition levels of a page with one value
	return append(make([]byte, 0, min(2*need, max(pageBufferBytes, need+oneLevel))), buf...)
}

// reuse empties buf. It drops a buffer that a large value has grown beyond limit.
func reuse(buf []byte, limit int) []byte {
	if cap(buf) > limit {
		return nil
	}
	return buf[:0]
}
