package parquet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"queen/encode/rows"
	"queen/stages/record"
)

// A stream (stream.go) carries records in buffers, called pieces. It uses one of two internal
// encodings, which never leave the process:
//
//	ids     per append: timestamp (8 bytes), base offset (8), count (4); then per record:
//	        transaction id length (uvarint), payload length (uvarint), transaction id
//	values  per record: length (uvarint) and bytes of one field
//
// A record never spans two pieces of a stream, and an append's header is in the same piece as its
// first record.

// appendHeaderBytes is the size of the per-append fields of the ids encoding.
const appendHeaderBytes = 8 + 8 + 4

// streamFormatter checks the records of an append against its header, and encodes them.
type streamFormatter struct {
	reserve   rows.ReserveFunc
	yield     func(record.Record, error) bool // appendRecord, stored here to avoid an allocation per append
	encode    func(record.Record) error       // appends a record to dst
	dst       []byte
	h         *record.Header
	next, end int64
	err       error
}

func (f *streamFormatter) Append(dst []byte, name string, h *record.Header, body record.Body) ([]byte, error) {
	f.dst = dst
	f.h = h
	f.next = h.Base
	f.end = h.Base + int64(h.Count)
	f.err = nil
	body.Records()(f.yield)
	dst = f.dst
	f.dst = nil
	f.h = nil
	if f.err == nil && f.next != f.end {
		f.err = fmt.Errorf("got %d records, expected %d: %w", f.next-h.Base, h.Count, record.ErrCorrupt)
	}
	if f.err != nil {
		return dst, fmt.Errorf("partition %q: %w", name, f.err)
	}
	return dst, nil
}

func (f *streamFormatter) appendRecord(rec record.Record, err error) bool {
	switch {
	case err != nil:
		f.err = fmt.Errorf("offset %d: %w", f.next, err)
	case rec.Offset != f.next || f.next == f.end:
		f.err = fmt.Errorf("got offset %d, expected %d (the append ends before %d): %w",
			rec.Offset, f.next, f.end, record.ErrCorrupt)
	default:
		f.err = f.encode(rec)
		f.next++
	}
	return f.err == nil
}

// grow ensures that dst has capacity for n more bytes.
func (f *streamFormatter) grow(n int) (err error) {
	if cap(f.dst)-len(f.dst) < n {
		f.dst, err = f.reserve(f.dst, n)
	}
	return err
}

// newIDFormatter returns a formatter for the ids encoding.
func newIDFormatter(reserve rows.ReserveFunc) rows.Formatter {
	f := &streamFormatter{reserve: reserve}
	f.yield = f.appendRecord
	f.encode = func(rec record.Record) error {
		if err := f.grow(appendHeaderBytes + 2*binary.MaxVarintLen32 + len(rec.TxID)); err != nil {
			return err
		}
		if rec.Offset == f.h.Base {
			f.dst = binary.LittleEndian.AppendUint64(f.dst, uint64(f.h.TS))
			f.dst = binary.LittleEndian.AppendUint64(f.dst, uint64(f.h.Base))
			f.dst = binary.LittleEndian.AppendUint32(f.dst, uint32(f.h.Count))
		}
		f.dst = binary.AppendUvarint(f.dst, uint64(len(rec.TxID)))
		f.dst = binary.AppendUvarint(f.dst, uint64(rows.PayloadLen(&rec)))
		f.dst = append(f.dst, rec.TxID...)
		return nil
	}
	return f
}

// valueFormatter returns a constructor of formatters for the values encoding. The function field
// returns the value to encode for a record. It may build that value in scratch, a buffer that is
// private to each worker.
func valueFormatter(field func(rec *record.Record, scratch *[]byte) []byte) func(rows.ReserveFunc) rows.Formatter {
	return func(reserve rows.ReserveFunc) rows.Formatter {
		f := &streamFormatter{reserve: reserve}
		f.yield = f.appendRecord
		var scratch []byte
		f.encode = func(rec record.Record) error {
			v := field(&rec, &scratch)
			if err := f.grow(binary.MaxVarintLen32 + len(v)); err != nil {
				return err
			}
			f.dst = binary.AppendUvarint(f.dst, uint64(len(v)))
			f.dst = append(f.dst, v...)
			return nil
		}
		return f
	}
}

func payloadField(rec *record.Record, scratch *[]byte) []byte {
	if !rec.Encrypted {
		return rec.Payload
	}
	*scratch = rows.AppendEncrypted((*scratch)[:0], rec)
	return *scratch
}

func txIDField(rec *record.Record, _ *[]byte) []byte { return rec.TxID }

// errMalformedPiece indicates a bug: the two ends of a stream disagree on the encoding.
var errMalformedPiece = errors.New("parquet: malformed internal record stream")

// cutValue splits the first value off text, which is in the values encoding.
func cutValue(text []byte) (v, rest []byte, err error) {
	n, size := binary.Uvarint(text)
	if size <= 0 || n > uint64(len(text)-size) {
		return nil, nil, errMalformedPiece
	}
	return text[size : size+int(n)], text[size+int(n):], nil
}

// nextValue reads from a stream in the values encoding. The result is valid until the next piece is
// read.
func (s *stream) nextValue() (v []byte, err error) {
	if err := s.fill(); err != nil {
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("two reads of the window returned different records: %w", record.ErrCorrupt)
		}
		return nil, err
	}
	v, s.piece, err = cutValue(s.piece)
	return v, err
}

// idRecord is one record of the ids encoding.
type idRecord struct {
	appendIndex int // index of its append in the window
	index       int // index within its append
	remaining   int // records that follow it in the same append
	ts          record.Micros
	offset      int64
	txID        []byte // valid until the next record is read
	payloadLen  int    // bytes
}

// idReader decodes a stream in the ids encoding.
type idReader struct {
	s      *stream
	last   idRecord
	unread bool // if set, next returns last again
}

// next reads the next record into last. It returns io.EOF at the end of the stream.
func (r *idReader) next() error {
	if r.unread {
		r.unread = false
		return nil
	}
	if err := r.s.fill(); err != nil {
		if r.last.remaining > 0 && errors.Is(err, io.EOF) {
			err = errMalformedPiece
		}
		return err
	}
	p := r.s.piece
	if r.last.remaining > 0 {
		r.last.remaining--
		r.last.index++
		r.last.offset++
	} else {
		if len(p) < appendHeaderBytes {
			return errMalformedPiece
		}
		r.last.appendIndex++
		r.last.index = 0
		r.last.ts = record.Micros(binary.LittleEndian.Uint64(p))
		r.last.offset = int64(binary.LittleEndian.Uint64(p[8:]))
		r.last.remaining = int(binary.LittleEndian.Uint32(p[16:])) - 1
		p = p[appendHeaderBytes:]
	}
	tx, n := binary.Uvarint(p)
	payload, m := binary.Uvarint(p[max(n, 0):])
	if n <= 0 || m <= 0 || tx > uint64(len(p)-n-m) {
		return errMalformedPiece
	}
	p = p[n+m:]
	r.last.txID = p[:tx]
	r.last.payloadLen = int(payload)
	r.s.piece = p[tx:]
	return nil
}
