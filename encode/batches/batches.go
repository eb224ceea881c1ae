// Package batches turns the records of a window into Apache Arrow arrays.
//
// A custom format calls Read, and gets ordinary record batches with the typed columns (docs/stages.md). The
// Parquet format takes the same values from a Builder, in a form that needs no memory for NULLs.
//
// Only Read, Schema and Memory are a supported API.
//
// All arrays are in Go's memory. So a caller may keep them, and need not release them.
package batches

import (
	"context"
	"fmt"
	"math"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"
	"github.com/apache/arrow-go/v18/arrow/memory"

	"queen/encode/rows"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
)

// A batch ends with batchRows records, or before the record that would take its weight (record.Weight) above
// batchWeight. A format's bytes may depend on these limits, so changing them is an incompatible change.
const (
	batchRows   = 1024
	batchWeight = 1 << 20
)

// dataType returns the type of a column in a record batch.
func dataType(t typed.ColumnType) arrow.DataType {
	precision, scale := t.Digits()
	switch {
	case precision > 0: // few readers know Arrow's narrower decimals
		return &arrow.Decimal128Type{Precision: int32(precision), Scale: int32(scale)}
	case t == typed.Date:
		return arrow.FixedWidthTypes.Date32
	}
	return chunkType(t)
}

// chunkType returns the type of a column's Chunk.Values.
func chunkType(t typed.ColumnType) arrow.DataType {
	switch t {
	case typed.String:
		return arrow.BinaryTypes.String
	case typed.Double:
		return arrow.PrimitiveTypes.Float64
	case typed.Boolean:
		return arrow.FixedWidthTypes.Boolean
	case typed.Timestamp:
		return arrow.FixedWidthTypes.Timestamp_us
	}
	return arrow.PrimitiveTypes.Int64
}

// Schema returns the schema of the batches, which is that of a Parquet object (docs/reference/formats.md 7.4):
// partition, offset, transaction_id, ts and payload, and then the typed columns. The types are utf8, int64, float64,
// bool, timestamp in microseconds and UTC, date32 and decimal128.
func Schema(columns []typed.LakeColumn) *arrow.Schema {
	fields := []arrow.Field{
		{Name: "partition", Type: dataType(typed.String)},
		{Name: "offset", Type: dataType(typed.Long)},
		{Name: "transaction_id", Type: dataType(typed.String)},
		{Name: "ts", Type: dataType(typed.Timestamp)},
		{Name: "payload", Type: dataType(typed.String), Nullable: true},
	}
	for _, c := range columns {
		fields = append(fields, arrow.Field{Name: c.Name, Type: dataType(c.Type), Nullable: true})
	}
	return arrow.NewSchema(fields, nil)
}

// Memory returns the peak memory of Read in bytes, if the caller keeps no batch. A record of more than 1 MiB
// needs three times its size in addition, and its size again for each string column that reads it.
func Memory(columns []typed.LakeColumn) int64 {
	// A column needs the buffers of its Builder, and the values of a batch with and without slots
	// for NULLs.
	const columnBytes = 40 << 10
	values := ValueShare(columns) * batchWeight / MinWeight
	return 3*batchWeight + 2*values + int64(len(columns))*columnBytes + CacheMemory
}

// Read passes the records of r to write, in order, and returns the statistics that a Format must return. It ignores
// r.Workers, and stops at the first error of write.
//
// A batch contains up to 1,024 records, of about 1 MiB together, and depends only on the records.
// The payload is NULL if a record has none. If a payload cannot be decrypted, it is a JSON string
// of the stored bytes, and fills no typed column.
//
// Rows that are out of order fail with rows.ErrOrder, and records that differ from the listing fail
// with record.ErrCorrupt.
func Read(ctx context.Context, r rows.Rows, write func(arrow.RecordBatch) error) (stages.Stats, error) {
	stats, err := r.Check()
	if err != nil {
		return stages.Stats{}, err
	}

	b := &batcher{
		write:   write,
		columns: r.Columns,
		schema:  Schema(r.Columns),
		fixed:   array.NewRecordBuilder(memory.NewGoAllocator(), Schema(nil)),
		typed:   NewBuilder(r.Columns, Limits{Rows: batchRows, Bytes: math.MaxInt, Strings: math.MaxInt}),
		stats:   stats,
	}
	if len(r.Columns) > 0 {
		b.stats.Mismatches = make([]int64, len(r.Columns))
		b.stats.Findings = make([]typed.Findings, len(r.Columns))
		b.stats.Columns = make([]typed.ColumnStats, len(r.Columns))
	}

	var scan rows.Scan
	if err := scan.Read(ctx, r, r.Appends, b.addAppend); err != nil {
		return stages.Stats{}, err
	}
	if err := b.flush(); err != nil {
		return stages.Stats{}, err
	}
	return b.stats, nil
}

// batcher cuts records into batches.
type batcher struct {
	write   func(arrow.RecordBatch) error
	columns []typed.LakeColumn
	schema  *arrow.Schema
	stats   stages.Stats

	fixed        *array.RecordBuilder
	typed        *Builder
	rows, weight int
}

func (b *batcher) addAppend(name string, h *record.Header, body record.Body) error {
	next := h.Base
	for rec, err := range body.Records() {
		if err != nil {
			return fmt.Errorf("partition %q: offset %d: %w", name, next, err)
		}
		if rec.Offset != next {
			return fmt.Errorf("partition %q: got offset %d, expected %d: %w", name, rec.Offset, next, record.ErrCorrupt)
		}
		if err := b.add(name, h.TS, rec); err != nil {
			return err
		}
		next++
	}

	if n := next - h.Base; n != int64(h.Count) {
		return fmt.Errorf("partition %q: got %d records, expected %d: %w", name, n, h.Count, record.ErrCorrupt)
	}
	return nil
}

func (b *batcher) add(name string, ts record.Micros, rec record.Record) error {
	payload := rec.Payload
	if rec.Encrypted {
		payload = rows.AppendEncrypted(nil, &rec)
	}

	weight := record.Weight(len(rec.TxID), len(name), len(payload))
	if b.rows == batchRows || b.weight+weight > batchWeight {
		if err := b.flush(); err != nil {
			return err
		}
	}
	b.rows++
	b.weight += weight

	fields := b.fixed.Fields()
	fields[0].(*array.StringBuilder).Append(name)
	fields[1].(*array.Int64Builder).Append(rec.Offset)
	fields[2].(*array.StringBuilder).BinaryBuilder.Append(rec.TxID)
	fields[3].(*array.TimestampBuilder).Append(arrow.Timestamp(ts))
	if len(payload) == 0 {
		fields[4].AppendNull()
	} else {
		fields[4].(*array.StringBuilder).BinaryBuilder.Append(payload)
	}
	b.typed.Add(payload)
	return nil
}

func (b *batcher) flush() error {
	if b.rows == 0 {
		return nil
	}

	arrays := b.fixed.NewRecordBatch().Columns()
	for i, c := range b.typed.Finish() {
		arrays = append(arrays, c.Chunks[0].arrayOf(b.schema.Field(len(arrays)).Type))
		b.stats.Mismatches[i] += c.Mismatches
		b.stats.Findings[i].Merge(c.Findings)
		b.stats.Columns[i].Merge(b.columns[i].Type, c.Stats)
	}

	batch := array.NewRecordBatch(b.schema, arrays, int64(b.rows))
	b.rows = 0
	b.weight = 0
	return b.write(batch)
}
