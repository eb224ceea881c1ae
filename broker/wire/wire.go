// Package wire encodes and decodes the few field types in commands and state entries: fixed-width
// big-endian integers, minimal unsigned LEB128 (uvarint), and strings with a uvarint length in
// front (str).
//
// The package knows only single fields. broker/command and broker/state combine the fields into
// commands and entries of the state. The reader is strict, because what it accepts is replicated: a
// uvarint that is longer than necessary is an error, and so are bytes left over.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// ErrMalformed is wrapped by every error of a Reader.
var ErrMalformed = errors.New("malformed")

// AppendString appends s as a str field.
func AppendString(dst []byte, s string) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(s)))
	return append(dst, s...)
}

// AppendBytes appends b as a str field.
func AppendBytes(dst, b []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(b)))
	return append(dst, b...)
}

// AppendBool appends a byte that is 0 or 1.
func AppendBool(dst []byte, v bool) []byte {
	if v {
		return append(dst, 1)
	}
	return append(dst, 0)
}

// Reader reads fields from the front of a byte slice. After the first error, every read returns a
// zero value, and Err and End return that error. The zero Reader reads an empty slice.
type Reader struct {
	rest []byte
	size int
	err  error
}

// NewReader returns a Reader for b. It does not copy b.
func NewReader(b []byte) *Reader { return &Reader{rest: b, size: len(b)} }

// NewEntryReader returns a Reader for the fields after the version byte of a state entry. If the
// entry has another version, the Reader has already failed.
func NewEntryReader(value []byte, version uint8) *Reader {
	r := NewReader(value)
	if found := r.U8(); found != version {
		r.Failf("unknown entry version %d", found)
	}
	return r
}

// Err returns the first error, or nil.
func (r *Reader) Err() error { return r.err }

// Len returns the number of bytes left.
func (r *Reader) Len() int { return len(r.rest) }

// End returns the first error, or an error if bytes are left.
func (r *Reader) End() error {
	if r.err == nil && len(r.rest) > 0 {
		r.Failf("%d bytes are left over", len(r.rest))
	}
	return r.err
}

// Failf records an error that the caller found at the current position. Only the first error is
// kept.
func (r *Reader) Failf(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("byte %d: %s: %w", r.size-len(r.rest), fmt.Sprintf(format, args...), ErrMalformed)
		r.rest = nil
	}
}

// Take returns the next n bytes. They alias the input.
func (r *Reader) Take(n int) []byte {
	if n < 0 || n > len(r.rest) {
		r.Failf("%d bytes wanted, %d left", n, len(r.rest))
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

// U8 returns the next byte.
func (r *Reader) U8() uint8 {
	if b := r.Take(1); b != nil {
		return b[0]
	}
	return 0
}

// Bool returns the next byte, which must be 0 or 1.
func (r *Reader) Bool() bool { return r.Bounded(0, 1) == 1 }

// Bounded returns the next uvarint, which must be between low and high. Neither bound may be
// negative.
func (r *Reader) Bounded(low, high int64) int64 {
	n := r.Uvarint()
	if n < uint64(low) || n > uint64(high) {
		r.Failf("%d is not between %d and %d", n, low, high)
		return 0
	}
	return int64(n)
}

// U32 returns the next four bytes as a number.
func (r *Reader) U32() uint32 {
	if b := r.Take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

// U64 returns the next eight bytes as a number.
func (r *Reader) U64() uint64 {
	if b := r.Take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// I64 returns the next eight bytes as a signed number.
func (r *Reader) I64() int64 { return int64(r.U64()) }

// ID returns the next sixteen bytes.
func (r *Reader) ID() (id [16]byte) {
	copy(id[:], r.Take(16))
	return id
}

// Uvarint returns the next number in minimal LEB128.
func (r *Reader) Uvarint() uint64 {
	v, n := binary.Uvarint(r.rest)
	switch {
	case n <= 0:
		r.Failf("bad uvarint")
		return 0
	case n > 1 && r.rest[n-1] == 0:
		r.Failf("non-minimal uvarint")
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// Count reads the length of a list whose items take at least size bytes each (size >= 1). Count
// fails if the remaining bytes cannot hold that many items, so the caller can safely allocate the
// list.
func (r *Reader) Count(size int) int {
	n := r.Uvarint()
	if n > uint64(len(r.rest)/size) {
		r.Failf("%d items of %d bytes or more in %d bytes", n, size, len(r.rest))
		return 0
	}
	return int(n)
}

// Bytes returns the next str field. It aliases the input.
func (r *Reader) Bytes() []byte {
	n := r.Uvarint()
	if n > uint64(len(r.rest)) {
		r.Failf("a string of %d bytes in %d bytes", n, len(r.rest))
		return nil
	}
	return r.Take(int(n))
}

// String returns a copy of the next str field.
func (r *Reader) String() string { return string(r.Bytes()) }
