package parquet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"queen/encode/rows"
	"queen/stages/record"
)

// encoder writes one object. It reads the window's records from the log through two streams, ids
// and payloads, which supply these columns:
//
//	ids      --> row group (spans, transaction ids) --> partition, offset, transaction_id, ts
//	payloads -----------------------------------------> payload, typed columns
//
// Invariants:
//   - Each stream makes one pass over the window, and reads ahead while columns are written. The
//     payloads of a row group are consumed after the group's other columns are written. So the two
//     streams together read each record exactly twice, no matter where the groups end.
//   - Where a group ends depends on its records alone. A record that does not fit stays in the
//     stream for the next group.
//   - The encoder buffers only the spans and the typed columns of one group, and at most
//     maxBufferedTxIDs bytes of transaction ids. If a group's ids need more, a third stream starts
//     at the group's first record, and supplies the transaction ids for the rest of the object.
type encoder struct {
	rows    rows.Rows
	w       *fileWriter
	ids     idReader
	payload *stream
	txIDs   *stream // the third stream; nil while group.txIDs buffers the ids
	group   rowGroup
	typed   *typedRows
	groups  int
	written int64 // records written so far
	scratch batchBuffers
}

// rowGroup is the row group being collected.
type rowGroup struct {
	spans       []span
	txIDs       []byte // length-prefixed ids (see records.go); unused once there is a third stream
	rows        int
	weight      int
	firstAppend int // index of the append that contains the group's first record
	skip        int // records of that append that belong to earlier groups
	nameBytes   int // size of a dictionary of the group's partition names
}

// span describes the records that one append contributes to a row group. An append is what one push
// added to one partition, so the records share a timestamp and have consecutive offsets.
type span struct {
	ts    record.Micros
	base  int64
	part  uint32
	count int32
}

// encode writes the object; Format.Encode has checked the order of the rows.
func encode(ctx context.Context, f Format, w io.Writer, r rows.Rows, typed *typedRows) error {
	out, err := newFileWriter(f, w, r)
	if err != nil {
		return err
	}
	e := &encoder{rows: r, w: out, typed: typed}
	defer e.close()
	e.ids = idReader{s: e.startStream(ctx, 0, 1, newIDFormatter), last: idRecord{appendIndex: -1}}
	e.payload = e.startStream(ctx, 0, r.Workers-1, valueFormatter(payloadField))
	for {
		if err := e.collectGroup(ctx); err != nil {
			return err
		}
		if e.group.rows == 0 {
			return e.finish()
		}
		if err := e.writeGroup(); err != nil {
			return err
		}
	}
}

// startStream starts reading the window at append index from, with at least one worker.
func (e *encoder) startStream(ctx context.Context, from, workers int, f func(rows.ReserveFunc) rows.Formatter) *stream {
	r := e.rows
	r.Appends = r.Appends[from:]
	r.Workers = workers
	return openStream(ctx, r, f)
}

// close stops all goroutines.
func (e *encoder) close() {
	e.w.abort()
	for _, s := range []*stream{e.ids.s, e.payload, e.txIDs} {
		if s != nil {
			s.close()
		}
	}
}

// collectGroup fills e.group with the next row group. The group stays empty if all records have
// been written.
func (e *encoder) collectGroup(ctx context.Context) error {
	g := &e.group
	*g = rowGroup{spans: g.spans[:0], txIDs: g.txIDs[:0]}
	for g.rows < groupRows {
		if err := e.ids.next(); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		rec := &e.ids.last
		part := e.rows.Appends[rec.appendIndex].Partition
		name := e.rows.List.Partitions[part].Name
		weight := record.Weight(len(rec.txID), len(name), rec.payloadLen) + cellWeight*len(e.rows.Columns)
		if g.rows > 0 && g.weight+weight > groupWeight {
			e.ids.unread = true
			return nil
		}
		if g.rows == 0 {
			g.firstAppend = rec.appendIndex
			g.skip = rec.index
		}
		if g.rows == 0 || rec.index == 0 {
			e.startSpan(rec, part, name)
		}
		g.spans[len(g.spans)-1].count++
		g.rows++
		g.weight += weight
		if err := e.bufferTxID(ctx, rec.txID); err != nil {
			return err
		}
	}
	return nil
}

// startSpan starts a span at rec.
func (e *encoder) startSpan(rec *idRecord, part uint32, name string) {
	g := &e.group
	if g.rows == 0 || e.rows.List.Partitions[g.spans[len(g.spans)-1].part].Name != name {
		g.nameBytes += 4 + len(name)
	}
	g.spans = append(g.spans, span{ts: rec.ts, base: rec.offset, part: part})
}

// bufferTxID buffers a transaction id. If the buffer is full, it starts the third stream instead,
// which reads the group's ids again.
func (e *encoder) bufferTxID(ctx context.Context, txID []byte) error {
	g := &e.group
	if e.txIDs != nil {
		return nil
	}
	if len(g.txIDs)+binary.MaxVarintLen32+len(txID) <= maxBufferedTxIDs {
		if cap(g.txIDs) == 0 {
			// Preallocate, because growing the slice would briefly double its memory.
			g.txIDs = make([]byte, 0, min(maxBufferedTxIDs, max(4<<10, e.rows.List.Weight)))
		}
		g.txIDs = append(binary.AppendUvarint(g.txIDs, uint64(len(txID))), txID...)
		return nil
	}
	g.txIDs = nil
	e.txIDs = e.startStream(ctx, g.firstAppend, 1, valueFormatter(txIDField))
	for range g.skip {
		if _, err := e.txIDs.nextValue(); err != nil {
			return err
		}
	}
	return nil
}

// finish verifies that exactly the listed records were written, and writes the footer.
func (e *encoder) finish() error {
	for _, s := range []*stream{e.payload, e.txIDs} {
		if s == nil {
			continue
		}
		if err := s.fill(); err == nil {
			return fmt.Errorf("two reads of the window returned different records: %w", record.ErrCorrupt)
		} else if !errors.Is(err, io.EOF) {
			return err
		}
	}
	if e.written != e.rows.List.Records {
		return fmt.Errorf("read %d records, but the listing has %d: %w",
			e.written, e.rows.List.Records, record.ErrCorrupt)
	}
	return e.w.close()
}
