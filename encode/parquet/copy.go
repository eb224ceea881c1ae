package parquet

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"

	"queen/encode/rows"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file writes a copy: one Parquet file with the records of many objects, for the compaction of
// an Iceberg table. The records come from the bucket and cannot be read twice like the log, so a
// whole row group is buffered.

const (
	// copyGroupWeight takes the place of groupWeight in a copy. It is smaller, to save memory.
	copyGroupWeight = 8 << 20
	// maxCopyRowWeight is the weight of the largest record that a copy takes.
	maxCopyRowWeight = 2 << 20
)

// Row is a record of a copy.
type Row struct {
	Partition string
	Offset    int64
	TxID      string
	TS        record.Micros
	Payload   []byte // nil if the producer sent no payload
}

// Weight returns roughly the uncompressed size of the record, in bytes.
func (r Row) Weight() int { return record.Weight(len(r.TxID), len(r.Partition), len(r.Payload)) }

// Check returns an error if a copy cannot take the record. A copy always has statistics of
// partition names, so it takes no name for which omitNameStats holds.
func (r Row) Check() error {
	switch {
	case r.Partition == "" || len(r.Partition) > statsBytes:
		return fmt.Errorf("a partition name has %d bytes, expected 1 to %d", len(r.Partition), statsBytes)
	case r.Weight() > maxCopyRowWeight:
		return fmt.Errorf("a record has %d bytes, the limit is %d", r.Weight(), maxCopyRowWeight)
	}
	return nil
}

// CopyOptions describe the file that EncodeCopy writes.
type CopyOptions struct {
	Tenant, Queue string
	Columns       []sinkapi.LakeColumn
}

// CopyMemory is the peak memory of EncodeCopy in bytes, for any list of columns and a file of up to
// 50 row groups. Besides Memory, it covers the payloads and partition names of a group, the typed
// columns of the group, and their part of the footer.
func (f Format) CopyMemory() int64 {
	const rowBytes = 64 // the slices that point to a row's partition name and to its cells
	const typedFooter = sinkapi.MaxColumns * columnFooterMemory / 3
	return f.Memory(1) + copyGroupWeight + (copyGroupWeight+groupRows*rowBytes)*5/4 + typedFooter
}

// EncodeCopy writes one file to w, on the caller's goroutine. It calls fill, which passes the
// records to add. The file has the records in that order. After an error, the caller must discard
// the output.
func (f Format) EncodeCopy(w io.Writer, o CopyOptions, fill func(add func(Row) error) error) error {
	out := &stickyErrorWriter{w: w}
	r := rows.Rows{List: &record.Listing{}, Workers: 1, Tenant: o.Tenant, Queue: o.Queue, Columns: o.Columns}
	err := stages.CatchPanic(func() error {
		file, err := newFileWriter(f, out, r)
		if err != nil {
			return err
		}
		defer file.abort()
		e := &copyEncoder{
			encoder:  encoder{rows: r, w: file, typed: newTypedRows(o.Columns)},
			payloads: make([]byte, 0, copyGroupWeight),
		}
		if err := fill(e.add); err != nil {
			return err
		}
		if err := e.flush(); err != nil {
			return err
		}
		return file.close()
	})
	return cmp.Or(out.err, err) // the library may have dropped or replaced the write error
}

// copyEncoder fills the row group of an encoder from memory instead of from the log. The encoder's
// listing has only the partitions of the current group, one for each run of records.
type copyEncoder struct {
	encoder
	payloads []byte // of the current group, in the values encoding (see records.go)
}

func (e *copyEncoder) add(row Row) error {
	if err := row.Check(); err != nil {
		return err
	}
	g, list := &e.group, e.rows.List
	weight := row.Weight() + cellWeight*len(e.rows.Columns)
	if g.rows == groupRows || g.weight+weight > copyGroupWeight || len(g.txIDs)+len(row.TxID) > maxBufferedTxIDs {
		if err := e.flush(); err != nil {
			return err
		}
	}
	if g.rows == 0 || list.Partitions[len(list.Partitions)-1].Name != row.Partition {
		list.Partitions = append(list.Partitions, record.Partition{Name: row.Partition})
		g.nameBytes += 4 + len(row.Partition)
	}
	g.spans = append(g.spans, span{ts: row.TS, base: row.Offset, part: uint32(len(list.Partitions) - 1), count: 1})
	g.txIDs = append(binary.AppendUvarint(g.txIDs, uint64(len(row.TxID))), row.TxID...)
	e.payloads = append(binary.AppendUvarint(e.payloads, uint64(len(row.Payload))), row.Payload...)
	g.rows++
	g.weight += weight
	return nil
}

// flush writes the current row group, unless the group is empty.
func (e *copyEncoder) flush() error {
	if e.group.rows == 0 {
		return nil
	}
	e.payload = &stream{piece: e.payloads}
	err := e.writeGroup()
	e.group = rowGroup{spans: e.group.spans[:0], txIDs: e.group.txIDs[:0]}
	e.payloads = e.payloads[:0]
	clear(e.rows.List.Partitions)
	e.rows.List.Partitions = e.rows.List.Partitions[:0]
	return err
}
