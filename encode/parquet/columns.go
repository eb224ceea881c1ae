package parquet

import (
	"errors"
	"fmt"

	"github.com/apache/arrow-go/v18/parquet/file"
)

// This file writes the columns whose values the library encodes.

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

// batchWriter is the library's writer for a column with values of type T.
type batchWriter[T any] interface {
	WriteBatch(values []T, definitionLevels, repetitionLevels []int16) (int64, error)
	pageWriter
}

// batcher passes the rows of a column to the library in batches, and ends the pages.
type batcher[T any] struct {
	to     batchWriter[T]
	values []T
	levels []int16 // 0 for NULL, and otherwise 1; the library ignores them in a required column
	page   pageSize
}

func newBatcher[T any](to batchWriter[T], rows int) *batcher[T] {
	rows = min(rows, batchRows)
	return &batcher[T]{to: to, values: make([]T, 0, rows), levels: make([]int16, 0, rows)}
}

// add appends a value that takes size bytes in the PLAIN encoding, or a NULL if size is 0. The
// value must not change until the batch is flushed.
func (b *batcher[T]) add(value T, size int) (err error) {
	if b.page.full(size) {
		err = errors.Join(b.flush(), b.to.FlushCurrentPage())
		b.page = pageSize{}
	} else if len(b.levels) == batchRows {
		err = b.flush()
	}

	b.page.add(size)
	if size == 0 {
		b.levels = append(b.levels, 0)
	} else {
		b.levels = append(b.levels, 1)
		b.values = append(b.values, value)
	}
	return err
}

func (b *batcher[T]) flush() error {
	n, err := b.to.WriteBatch(b.values, b.levels, nil)
	if err == nil && n != int64(len(b.values)) {
		err = fmt.Errorf("the Parquet library accepted %d of %d values", n, len(b.values))
	}
	b.values = b.values[:0]
	b.levels = b.levels[:0]
	return err
}

func (b *groupBuilder) writePartitions(c file.ColumnChunkWriter) error {
	to, ok := c.(*file.ByteArrayColumnChunkWriter)
	if !ok {
		return fmt.Errorf("%T is not a string column", c)
	}
	if b.nameBytes > dictionaryBytes {
		to.FallbackToPlain()
	}

	batch := newBatcher(to, b.rows)
	name := []byte{} // the library treats a nil name as NULL
	for _, s := range b.spans {
		if s.name != string(name) {
			name = []byte(s.name)
		}
		for range s.count {
			if err := batch.add(name, 4+len(name)); err != nil {
				return err
			}
		}
	}
	return batch.flush()
}

// writeInts returns a function that writes an integer column. valueAt computes the value for the
// nth record of a span.
func (b *groupBuilder) writeInts(valueAt func(s *span, nth int64) int64) func(file.ColumnChunkWriter) error {
	return func(c file.ColumnChunkWriter) error {
		to, ok := c.(*file.Int64ColumnChunkWriter)
		if !ok {
			return fmt.Errorf("%T is not an integer column", c)
		}

		batch := newBatcher(to, b.rows)
		for i := range b.spans {
			for nth := range b.spans[i].count {
				if err := batch.add(valueAt(&b.spans[i], nth), 8); err != nil {
					return err
				}
			}
		}
		return batch.flush()
	}
}
