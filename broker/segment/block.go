package segment

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/klauspost/compress/s2"

	"queen/stages/record"
)

// The node that receives a push compresses its blocks before proposing them, so the raft log and
// the segments hold the same bytes. Apply never compresses, because the output of s2 may differ
// between architectures.
//
// An append may have 48 MiB, and a pop may want one record of it. So a compressed block consists of
// pieces, which end between two records and are compressed separately. A reader skips the pieces that
// it does not need, and holds one piece at a time.

const (
	// MaxPieceBytes is the most that a piece has after decompression, and so the most that a
	// BlockReader allocates. A larger record is stored uncompressed.
	MaxPieceBytes = 256 << 10
	// pieceBytes is the size in bytes that a piece with several records does not exceed.
	pieceBytes = 32 << 10
)

// The codecs of a piece.
const (
	codecNone = 0
	codecS2   = 1
)

// MayCompress reports whether it is worth trying to compress a block with this many bytes and
// records.
func MayCompress(size, count int) bool { return size >= 1<<10 && size/count <= MaxPieceBytes }

// Compress replaces a block with its compressed form, in place, and returns the new length. If that
// would save less than an eighth, the block stays as it is, and ok is false. The block must be
// valid. scratch is working memory, which should have the capacity CompressScratch(len(block)).
func Compress(block, scratch []byte) (n int, ok bool) {
	limit := len(block) - len(block)/8
	out := scratch[:0]
	for rest := block; len(rest) > 0; {
		size, count := measurePiece(rest)
		if len(out) > limit || (size > MaxPieceBytes && len(out)+size > limit) {
			return len(block), false
		}
		out = appendPiece(out, rest[:size], count)
		rest = rest[size:]
	}

	if len(out) > limit {
		return len(block), false
	}
	return copy(block, out), true
}

// CompressScratch returns how many bytes of working memory Compress needs for a block of n bytes.
func CompressScratch(n int) int { return n + min(n, MaxPieceBytes) + 64 }

// measurePiece returns the size and the number of the records that form the first piece of a block.
func measurePiece(block []byte) (size, count int) {
	for size < len(block) {
		_, rest, err := NextMessage(block[size:])
		if err != nil {
			panic(fmt.Sprintf("segment: compress an invalid block: %v", err))
		}
		end := len(block) - len(rest)
		if count > 0 && end > pieceBytes {
			break
		}
		size = end
		count++
	}
	return size, count
}

// pieceHeaderLen is the length of a piece's header: its codec, its number of records, and the length
// of its data.
const pieceHeaderLen = 1 + 2 + 4

func appendPiece(dst, records []byte, count int) []byte {
	header := len(dst)
	dst = binary.BigEndian.AppendUint16(append(dst, codecNone), uint16(count)) // a record has 19 bytes or more
	dst = append(dst, 0, 0, 0, 0)

	start := len(dst)
	data := records
	if len(records) <= MaxPieceBytes {
		dst = slices.Grow(dst, s2.MaxEncodedLen(len(records)))
		if packed := s2.Encode(dst[start:cap(dst)], records); len(packed) < len(records) {
			dst[header] = codecS2
			data = packed
		}
	}

	binary.BigEndian.PutUint32(dst[start-4:], uint32(len(data)))
	return append(dst, data...)
}

// piece is a part of a block.
type piece struct {
	codec byte
	count int // number of records
	data  []byte
}

var (
	errInvalidPiece   = errors.New("compressed block has an invalid piece")
	errTooManyRecords = errors.New("block has more records than its header declares")
	errTooFewRecords  = errors.New("block has fewer records than its header declares")
)

// cutPiece returns the first piece of a compressed block, and the rest of the block.
func cutPiece(b []byte) (p piece, rest []byte, err error) {
	if len(b) < pieceHeaderLen {
		return p, nil, errInvalidPiece
	}
	p = piece{codec: b[0], count: int(binary.BigEndian.Uint16(b[1:]))}
	size := int64(binary.BigEndian.Uint32(b[3:]))
	b = b[pieceHeaderLen:]
	if p.codec > codecS2 || p.count == 0 || size > int64(len(b)) {
		return p, nil, errInvalidPiece
	}
	p.data = b[:size]
	return p, b[size:], nil
}

// BlockReader reads the records of a block, whether or not the block is compressed. A damaged block
// gives an error, and never a panic. The zero value is ready for Reset.
type BlockReader struct {
	pieces  []byte // the pieces after the current piece
	records []byte // the unread records of the current piece
	left    int    // how many records the current piece still declares
	buf     []byte // holds the current piece after decompression
}

// Reset starts reading a block of count records, from the record with the index first. flags are
// those of the block's append. A block that is not compressed counts as one piece.
func (r *BlockReader) Reset(block []byte, flags uint32, count, first int) error {
	*r = BlockReader{records: block, left: count, buf: r.buf}
	first = min(first, count)
	if flags&record.FlagCompressed != 0 {
		*r = BlockReader{buf: r.buf}
		skipped, total := 0, 0
		for r.pieces = block; len(block) > 0; {
			p, rest, err := cutPiece(block)
			if err != nil {
				return err
			}
			block = rest
			total += p.count
			if total <= first {
				r.pieces = rest
				skipped = total
			}
		}

		if total != count {
			return fmt.Errorf("block has %d records, header declares %d", total, count)
		}
		first -= skipped
	}

	var m Message
	for range first {
		if err := r.Next(&m); err != nil {
			return err
		}
	}
	return nil
}

// Next decodes the next record into m, or returns io.EOF after the last record. The slices of m are
// valid until the next call.
func (r *BlockReader) Next(m *Message) (err error) {
	if r.left == 0 {
		if err := r.nextPiece(); err != nil {
			return err
		}
	}
	if len(r.records) == 0 {
		return errTooFewRecords
	}
	r.left--
	*m, r.records, err = NextMessage(r.records)
	return err
}

func (r *BlockReader) nextPiece() error {
	switch {
	case len(r.records) > 0:
		return errTooManyRecords
	case len(r.pieces) == 0:
		return io.EOF
	}

	p, rest, err := cutPiece(r.pieces)
	if err != nil {
		return err
	}

	if p.codec == codecS2 {
		size, err := s2.DecodedLen(p.data)
		if err != nil || size > MaxPieceBytes {
			return errInvalidPiece
		}
		if size > cap(r.buf) {
			r.buf = make([]byte, min(max(size, 2*cap(r.buf)), MaxPieceBytes))
		}
		if p.data, err = s2.Decode(r.buf[:cap(r.buf)], p.data); err != nil {
			return fmt.Errorf("%w: %w", errInvalidPiece, err)
		}
	}

	r.pieces = rest
	r.records = p.data
	r.left = p.count
	return nil
}
