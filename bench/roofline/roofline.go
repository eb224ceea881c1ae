// Package roofline measures the best that a backfill could be: the same windows, with their records
// in memory in the order of the object, through the same encode and upload stages to the same
// server. No log is read, nothing is listed or sorted, no KV entry is written.
//
// load.go takes the records out of a data directory into memory, before any clock runs; run.go
// sends them, and compresses the same bytes with the bare library. The manifests of a backfill say
// which windows there are, so that both make the same objects; their hashes are compared. See
// bench/README.md for what the numbers mean.
package roofline

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"syscall"
	"unsafe"

	"queen/encode"
	"queen/internal/record"
	"queen/upload"
)

// Window is one window in memory.
type Window struct {
	Manifest *upload.Manifest
	list     record.Listing  // its Partitions are sorted; it has no Appends
	appends  []record.Append // in the order of the object; the place is that in data
	data     []byte          // all appends in the same order: header, then records
}

// allocOffHeap allocates outside of the Go heap. With the records on the heap, the collector
// would run far less often than in the process that is compared with this roofline.
func allocOffHeap(size int) ([]byte, error) {
	if size == 0 {
		return nil, nil
	}
	return syscall.Mmap(-1, 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
}

// appendSpace allocates n appends outside of the heap. An Append holds no pointer.
func appendSpace(n int) ([]record.Append, error) {
	raw, err := allocOffHeap(n * int(unsafe.Sizeof(record.Append{})))
	if err != nil || n == 0 {
		return nil, err
	}
	return unsafe.Slice((*record.Append)(unsafe.Pointer(unsafe.SliceData(raw))), n), nil
}

// free releases the window's memory.
func (w *Window) free() error {
	var errs []error
	if len(w.data) > 0 {
		errs = append(errs, syscall.Munmap(w.data))
	}
	if n := len(w.appends); n > 0 {
		raw := unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(w.appends))), n*int(unsafe.Sizeof(record.Append{})))
		errs = append(errs, syscall.Munmap(raw))
	}
	w.data = nil
	w.appends = nil
	return errors.Join(errs...)
}

// headerLen is the length of a header in memory, bytes.
const headerLen = 36

// appendHeader writes the header of an append as it is kept in memory.
func appendHeader(dst []byte, h record.Header) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.TS))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.Partition))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.Base))
	dst = binary.BigEndian.AppendUint32(dst, uint32(h.Count))
	dst = binary.BigEndian.AppendUint32(dst, uint32(h.Weight))
	return binary.BigEndian.AppendUint32(dst, h.Flags)
}

func readHeader(b []byte) record.Header {
	return record.Header{
		TS: record.Micros(binary.BigEndian.Uint64(b)), Partition: record.PartitionID(binary.BigEndian.Uint64(b[8:])),
		Base:  int64(binary.BigEndian.Uint64(b[16:])),
		Count: int32(binary.BigEndian.Uint32(b[24:])), Weight: int32(binary.BigEndian.Uint32(b[28:])),
		Flags: binary.BigEndian.Uint32(b[32:]),
	}
}

// appendRecord writes a record as it is kept in memory: the two lengths, then transaction id and
// payload.
func appendRecord(dst []byte, r record.Record) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(r.TxID)))
	dst = binary.AppendUvarint(dst, uint64(len(r.Payload)))
	return append(append(dst, r.TxID...), r.Payload...)
}

// setPosition and position keep a position of up to 2^64 bytes in an Append.
func setPosition(part uint32, at, size int) record.Append {
	return record.Append{Partition: part, Seg: uint32(uint64(at) >> 32), Off: uint32(at), Len: uint32(size)}
}

func position(a record.Append) (from, to uint64) {
	from = uint64(a.Seg)<<32 | uint64(a.Off)
	return from, from + uint64(a.Len)
}

// body is an append in memory.
type body struct {
	header record.Header
	block  []byte
	seq    iter.Seq2[record.Record, error] // records, bound once
}

var _ record.Body = (*body)(nil)

func (b *body) Header() record.Header                    { return b.header }
func (b *body) Records() iter.Seq2[record.Record, error] { return b.seq }
func (b *body) each(yield func(record.Record, error) bool) {
	offset := b.header.Base
	for rest := b.block; len(rest) > 0; offset++ {
		tx, n := binary.Uvarint(rest)
		payload, m := binary.Uvarint(rest[max(n, 0):])
		if n <= 0 || m <= 0 || uint64(len(rest)-n-m) < tx+payload {
			yield(record.Record{}, fmt.Errorf("roofline: record %d: %w", offset, record.ErrCorrupt))
			return
		}
		rest = rest[n+m:]
		if !yield(record.Record{Offset: offset, TxID: rest[:tx:tx], Payload: rest[tx : tx+payload : tx+payload]}, nil) {
			return
		}
		rest = rest[tx+payload:]
	}
}

// read passes bodies to into, as sinkapi.Log.Bodies does.
func (w *Window) read(ctx context.Context, appends []record.Append, into func(int, record.Body) error) error {
	b := &body{}
	b.seq = b.each
	for i, a := range appends {
		from, to := position(a)
		frame := w.data[from:to]
		b.header = readHeader(frame)
		b.block = frame[headerLen:]
		if err := into(i, b); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// rows returns the window as an encoder takes it.
func (w *Window) rows(readers int) encode.Rows {
	return encode.Rows{Appends: w.appends, List: &w.list, Read: w.read, Readers: readers}
}
