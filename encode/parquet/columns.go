package parquet

import (
	"errors"
	"fmt"

	"github.com/apache/arrow-go/v18/parquet"
	"github.com/apache/arrow-go/v18/parquet/file"
)

// batchBuffers holds one batch of values. The library copies the values, so the buffers can be
// reused.
type batchBuffers struct {
	strings [batchRows]parquet.ByteArray
	levels  [batchRows]int16
	ints    [batchRows]int64
	names   []byte
}

// writeGroup writes the current row group, column by column.
func (e *encoder) writeGroup() error {
	e.groups++
	if e.groups > maxGroups {
		return fmt.Errorf("the window needs more than %d row groups, the limit of a Parquet file", maxGroups)
	}
	group := e.w.metadata.AppendRowGroup()
	writers := []func(file.ColumnChunkWriter) error{
		partitionColumn: e.writePartitions,
		offsetColumn:    e.writeInts(func(s *span, nth int64) int64 { return s.base + nth }),
		txIDColumn:      e.writeTxIDs,
		tsColumn:        e.writeInts(func(s *span, _ int64) int64 { return int64(s.ts) }),
		payloadColumn:   e.writePayloads,
	}
	for range e.rows.Columns {
		writers = append(writers, e.writeTyped)
	}
	for index, write := range writers {
		column, err := e.w.newColumn(group, e.groups-1, index)
		if err != nil {
			return err
		}
		if err := write(column); err != nil {
			return fmt.Errorf("column %s: %w", column.Descr().Name(), err)
		}
		if n := column.RowsWritten(); n != e.group.rows {
			return fmt.Errorf("column %d: the Parquet library accepted %d of %d values", index, n, e.group.rows)
		}
		if err := column.Close(); err != nil {
			return fmt.Errorf("column %s: %w", column.Descr().Name(), err)
		}
	}
	e.typed.reset()
	e.written += int64(e.group.rows)
	return e.w.finishGroup(group, e.groups-1, e.group.rows)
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

// stringColumn writes a column of strings.
type stringColumn struct {
	w        *file.ByteArrayColumnChunkWriter
	scratch  *batchBuffers
	optional bool // a nil value is NULL
	page     pageSize
	rows, n  int // rows and non-NULL values in the current batch
}

func (e *encoder) newStringColumn(c file.ColumnChunkWriter, optional bool) (*stringColumn, error) {
	to, ok := c.(*file.ByteArrayColumnChunkWriter)
	if !ok {
		return nil, fmt.Errorf("%T is not a string column", c)
	}
	return &stringColumn{w: to, scratch: &e.scratch, optional: optional}, nil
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

func (e *encoder) writePartitions(c file.ColumnChunkWriter) error {
	t, err := e.newStringColumn(c, false)
	if err != nil {
		return err
	}
	if e.group.nameBytes > dictionaryBytes {
		t.w.FallbackToPlain()
	}
	if e.scratch.names == nil { // the library treats a nil name as NULL
		e.scratch.names = make([]byte, 0, 64<<10)
	}
	names := e.scratch.names[:0]
	for _, s := range e.group.spans {
		name := e.rows.List.Partitions[s.part].Name
		// Start a new buffer when this one is full, because the batch still points into it.
		if len(names)+len(name) > cap(names) {
			names = make([]byte, 0, max(64<<10, len(name)))
		}
		names = append(names, name...)
		v := names[len(names)-len(name):]
		for range s.count {
			if err := t.add(v); err != nil {
				return err
			}
		}
		if t.rows == 0 {
			names = names[:0]
		}
	}
	e.scratch.names = names
	return t.flush()
}

// writeInts returns a function that writes an integer column. valueAt computes the value for the
// nth record of a span, which holds the records of one append in the row group.
func (e *encoder) writeInts(valueAt func(s *span, nth int64) int64) func(file.ColumnChunkWriter) error {
	return func(c file.ColumnChunkWriter) error {
		to, ok := c.(*file.Int64ColumnChunkWriter)
		if !ok {
			return fmt.Errorf("%T is not an integer column", c)
		}
		batch := e.scratch.ints[:0]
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
		for i := range e.group.spans {
			for nth := range int64(e.group.spans[i].count) {
				if p.full(8) {
					if err := errors.Join(flush(), to.FlushCurrentPage()); err != nil {
						return err
					}
					p = pageSize{}
				}
				p.add(8)
				batch = append(batch, valueAt(&e.group.spans[i], nth))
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

func (e *encoder) writeTxIDs(c file.ColumnChunkWriter) error {
	t, err := e.newStringColumn(c, false)
	if err != nil {
		return err
	}
	if e.txIDs != nil {
		return t.copyFrom(e.txIDs, e.group.rows, t.add)
	}
	for rest := e.group.txIDs; len(rest) > 0; {
		var v []byte
		if v, rest, err = cutValue(rest); err != nil {
			return err
		}
		if err := t.add(v); err != nil {
			return err
		}
	}
	return t.flush()
}

func (e *encoder) writePayloads(c file.ColumnChunkWriter) error {
	t, err := e.newStringColumn(c, true)
	if err != nil {
		return err
	}
	return t.copyFrom(e.payload, e.group.rows, func(payload []byte) error {
		if len(e.rows.Columns) > 0 {
			e.typed.add(payload)
		}
		if len(payload) == 0 {
			return t.add(nil)
		}
		return t.add(payload)
	})
}

// copyFrom passes the next n values of s to add, which adds them to the column. The stream delivers
// its data in buffers (pieces), and reading the next piece invalidates the values of the previous
// piece. So copyFrom flushes the batch at the end of each piece.
func (t *stringColumn) copyFrom(s *stream, n int, add func([]byte) error) error {
	for range n {
		if len(s.piece) == 0 {
			if err := t.flush(); err != nil {
				return err
			}
		}
		v, err := s.nextValue()
		if err != nil {
			return err
		}
		if err := add(v); err != nil {
			return err
		}
	}
	return t.flush()
}
