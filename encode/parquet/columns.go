package parquet

import (
	"errors"
	"fmt"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"
)

// This file writes the columns whose values the library encodes.

// batchBuffers holds one batch of values. The library copies the values, so the buffers can be
// reused.
type batchBuffers struct {
	strings [batchRows]parquet.ByteArray
	levels  [batchRows]int16
	ints    [batchRows]int64
}

// writeColumn builds a column chunk with the library's column writer, to which write passes the
// values.
func (b *groupBuilder) writeColumn(index int, write func(file.ColumnChunkWriter) error) error {
	c := b.chunks[index]
	column := file.NewColumnChunkWriter(c.metadata, c.pages, b.spec.props)
	if err := write(column); err != nil {
		return err
	}
	if n := column.RowsWritten(); n != b.rows {
		return fmt.Errorf("the Parquet library accepted %d of %d values", n, b.rows)
	}
	return column.Close()
}

// pageSize tracks the size of the current page. We end pages ourselves (see properties), so that
// page boundaries do not depend on how values are batched.
type pageSize struct{ rows, bytes int }

// full reports whether a value of the given size must start a new page.
func (p *pageSize) full(size int) bool {
	return p.rows == pageRows || (p.rows > 0 && p.bytes+size > pageBytes)
}

func (p *pageSize) add(size int) {
	p.rows++
	p.bytes += size
}

// stringColumn writes a column of strings that needs a dictionary or statistics.
type stringColumn struct {
	w        *file.ByteArrayColumnChunkWriter
	scratch  *batchBuffers
	optional bool // a nil value is NULL
	page     pageSize
	rows, n  int // rows and non-NULL values in the current batch
}

// add appends v to the batch. v must not change until the batch is flushed.
func (t *stringColumn) add(v []byte) error {
	size := 4 + len(v)
	if t.optional && v == nil {
		size = 0
	}

	if t.page.full(size) {
		if err := t.flush(); err != nil {
			return err
		}
		if err := t.w.FlushCurrentPage(); err != nil {
			return err
		}
		t.page = pageSize{}
	}

	t.page.add(size)
	if size > 0 {
		t.scratch.strings[t.n] = v
		t.n++
		t.scratch.levels[t.rows] = 1
	} else {
		t.scratch.levels[t.rows] = 0
	}

	t.rows++
	if t.rows == batchRows {
		return t.flush()
	}
	return nil
}

// flush writes the batch.
func (t *stringColumn) flush() error {
	if t.rows == 0 {
		return nil
	}

	var levels []int16
	if t.optional {
		levels = t.scratch.levels[:t.rows]
	}
	n, err := t.w.WriteBatch(t.scratch.strings[:t.n], levels, nil)
	if err == nil && n != int64(t.n) {
		err = fmt.Errorf("the Parquet library accepted %d of %d values", n, t.n)
	}

	clear(t.scratch.strings[:t.n])
	t.rows = 0
	t.n = 0
	return err
}

func (b *groupBuilder) writePartitions(c file.ColumnChunkWriter) error {
	to, ok := c.(*file.ByteArrayColumnChunkWriter)
	if !ok {
		return fmt.Errorf("%T is not a string column", c)
	}

	t := &stringColumn{w: to, scratch: &b.buffers.batch}
	if b.nameBytes > dictionaryBytes {
		to.FallbackToPlain()
	}

	name := []byte{} // the library treats a nil name as NULL
	for _, s := range b.spans {
		if s.name != string(name) {
			name = []byte(s.name)
		}
		for range s.count {
			if err := t.add(name); err != nil {
				return err
			}
		}
	}
	return t.flush()
}

// writeInts returns a function that writes an integer column. valueAt computes the value for the
// nth record of a span.
func (b *groupBuilder) writeInts(valueAt func(s *span, nth int64) int64) func(file.ColumnChunkWriter) error {
	return func(c file.ColumnChunkWriter) error {
		to, ok := c.(*file.Int64ColumnChunkWriter)
		if !ok {
			return fmt.Errorf("%T is not an integer column", c)
		}

		batch := b.buffers.batch.ints[:0]
		var p pageSize
		flush := func() error {
			if len(batch) == 0 {
				return nil
			}
			n, err := to.WriteBatch(batch, nil, nil)
			if err == nil && n != int64(len(batch)) {
				err = fmt.Errorf("the Parquet library accepted %d of %d values", n, len(batch))
			}
			batch = batch[:0]
			return err
		}

		for i := range b.spans {
			for nth := range b.spans[i].count {
				if p.full(8) {
					if err := errors.Join(flush(), to.FlushCurrentPage()); err != nil {
						return err
					}
					p = pageSize{}
				}

				p.add(8)
				batch = append(batch, valueAt(&b.spans[i], nth))
				if len(batch) == batchRows {
					if err := flush(); err != nil {
						return err
					}
				}
			}
		}
		return flush()
	}
}
