package parquet

import (
	"fmt"
	"io"

	"queen/encode/batches"
	"queen/encode/rows"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file writes a compacted file: one Parquet file with the records of many objects, for the
// compaction of an Iceberg table. An erasure writes its objects in the same way. The records come from
// the bucket, one at a time, and there is no listing to cut row groups from.

// MaxCompactedRowWeight is the weight of the largest record that CompactedMemory covers. A larger record
// needs eight times its weight in addition.
const MaxCompactedRowWeight = 2 << 20

// Row is a record of a compacted file.
type Row struct {
	Partition string
	Offset    int64
	TxID      string
	TS        record.Micros
	Payload   []byte // nil if the producer sent no payload
	// LastColumn is the highest id of a column that the record has had before. See CompactedOptions.OnLate.
	LastColumn int
}

// Weight returns roughly the uncompressed size of the record, in bytes.
func (r Row) Weight() int { return record.Weight(len(r.TxID), len(r.Partition), len(r.Payload)) }

// Check returns an error if a compacted file cannot take the record. A compacted file always has
// statistics of partition names, so it takes no name for which omitNameStats holds.
func (r Row) Check() error {
	if r.Partition == "" || len(r.Partition) > statsBytes {
		return fmt.Errorf("a partition name has %d bytes, expected 1 to %d", len(r.Partition), statsBytes)
	}
	return nil
}

// CompactedOptions describe the file that EncodeCompacted writes.
type CompactedOptions struct {
	Tenant, Queue string
	Columns       []typed.LakeColumn
	// OnLate, which may be nil, gets what a column has found in some records that never had it before. Those are
	// the values that no window has counted. column is an index of Columns.
	OnLate func(column int, mismatches int64, findings typed.Findings)
}

// CompactedMemory is the peak memory of EncodeCompacted in bytes, for records of the given total
// weight. Besides the memory of one worker, it covers the largest record in two page buffers, the
// arrays of a row group, and the typed columns' part of the footer.
func (f Format) CompactedMemory(columns []typed.LakeColumn, weight int64) int64 {
	return f.Memory(1) + pageBufferBytes + 2*MaxCompactedRowWeight + arrayMemory(groupWeight, columns, 1) +
		typedFooterMemory(columns, weight*groupWeight/compactedGroupWeight(columns))
}

// compactedGroupWeight limits the row groups of a compacted file, so that neither the records of a
// group nor their arrays exceed groupWeight.
func compactedGroupWeight(columns []typed.LakeColumn) int64 {
	return groupWeight * batches.MinWeight / max(batches.MinWeight, batches.ValueShare(columns))
}

// EncodeCompacted writes one file to w, on the caller's goroutine. It calls fill, which passes the
// records to add. The file has the records in that order. The result describes each typed column.
// After an error, the caller must discard the output.
func (f Format) EncodeCompacted(
	w io.Writer, o CompactedOptions, fill func(add func(Row) error) error,
) (stats []typed.ColumnStats, err error) {
	r := rows.Rows{List: &record.Listing{}, Tenant: o.Tenant, Queue: o.Queue, Columns: o.Columns}
	err = stages.CatchPanic(func() error {
		out, err := newFileWriter(f, w, r)
		if err != nil {
			return err
		}

		e := &compactedEncoder{out: out, limit: compactedGroupWeight(o.Columns), onLate: o.OnLate}
		if err := fill(e.add); err != nil {
			return err
		}
		if err := e.flush(); err != nil {
			return err
		}

		stats = out.stats
		return out.close()
	})
	return stats, err
}

// compactedEncoder ends a row group before the record that would take its weight above the limit, and
// before one with another LastColumn.
type compactedEncoder struct {
	out        *fileWriter
	limit      int64
	buffers    buffers
	group      *groupBuilder // nil between two row groups
	weight     int64         // of the group
	lastColumn int           // of the group's records
	onLate     func(column int, mismatches int64, findings typed.Findings)
}

func (e *compactedEncoder) add(row Row) (err error) {
	if err := row.Check(); err != nil {
		return err
	}

	weight := int64(row.Weight())
	if e.weight+weight > e.limit || row.LastColumn != e.lastColumn {
		if err := e.flush(); err != nil {
			return err
		}
	}

	if e.group == nil {
		if e.group, err = newGroupBuilder(e.out.spec, &e.buffers, 0); err != nil {
			return err
		}
	}
	e.weight += weight
	e.lastColumn = row.LastColumn
	return e.group.add(row.Partition, row.TS, row.Offset, []byte(row.TxID), row.Payload)
}

// flush writes the current row group, if there is one.
func (e *compactedEncoder) flush() error {
	if e.group == nil {
		return nil
	}
	group, err := e.group.finish()
	if err != nil {
		return err
	}

	for i, c := range e.out.spec.columns {
		if c.ID > e.lastColumn && e.onLate != nil {
			e.onLate(i, group.mismatches[i], group.findings[i])
		}
	}

	e.group = nil
	e.weight = 0
	return e.out.writeGroup(group)
}
