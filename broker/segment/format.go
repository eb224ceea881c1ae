package segment

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"

	"queen/broker/kafka/eventtime"
	"queen/stages/record"
)

// A segment file is a header followed by frames. A frame is one append: a header, one checksum per
// block of the body, and the body with the records. An index entry describes one frame, including
// where the frame is in the file.

// Format version and sizes in bytes; see docs/internals/formats.md section 4.
const (
	formatVersion = 1

	segmentHeaderLen = 32
	frameHeaderLen   = 64
	blockLen         = 256 << 10
	indexHeaderLen   = 32
	entryLen         = 48
	// indexBytesPerFrame is what a frame takes in an index file, which has each entry twice.
	indexBytesPerFrame = 2 * entryLen

	// DefaultSealBytes is the length at which a segment is sealed: the segment gets an index file,
	// and takes no more appends.
	DefaultSealBytes = 64 << 20

	maxBodyLen    = 1 << 30        // a greater length indicates corruption
	maxSegmentLen = math.MaxUint32 // offsets in a segment are 32 bits
)

const (
	segmentMagic = "QUEENSEG"
	indexMagic   = "QUEENIDX"
	frameMagic   = "QFR1"
)

// checksum returns the CRC32C of b. Calling crc32.MakeTable each time is cheap, because it returns
// a shared table.
func checksum(b []byte) uint32 { return extendChecksum(0, b) }

// extendChecksum continues a checksum with b.
func extendChecksum(sum uint32, b []byte) uint32 {
	return crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), b)
}

func appendSegmentHeader(dst []byte, queue record.QueueID, seg uint32) []byte {
	start := len(dst)
	dst = append(dst, segmentMagic...)
	dst = binary.BigEndian.AppendUint16(dst, formatVersion)
	dst = binary.BigEndian.AppendUint16(dst, 0)
	dst = binary.BigEndian.AppendUint32(dst, seg)
	dst = binary.BigEndian.AppendUint64(dst, uint64(queue))
	dst = binary.BigEndian.AppendUint32(dst, 0)
	return binary.BigEndian.AppendUint32(dst, checksum(dst[start:]))
}

// checkSegmentHeader verifies the header of a segment file. An unknown version has its own error
// message, so that a newer format is not mistaken for corruption.
func checkSegmentHeader(b []byte, queue record.QueueID, seg uint32) error {
	if checksum(b[:28]) != binary.BigEndian.Uint32(b[28:]) {
		return errors.New("segment header: checksum mismatch")
	}
	if v := binary.BigEndian.Uint16(b[8:]); v != formatVersion && string(b[:8]) == segmentMagic {
		return fmt.Errorf("segment header: unknown version %d", v)
	}
	if !bytes.Equal(b, appendSegmentHeader(nil, queue, seg)) {
		return errors.New("segment header: wrong queue or segment number")
	}
	return nil
}

// frameHeader is a frame's header without its checksums.
type frameHeader struct {
	queue       record.QueueID
	partition   record.PartitionID
	ts          record.Micros
	base        int64
	count       int32
	weight      int32
	flags       uint32
	bodyLen     uint32
	maxTime     int64
	fingerprint uint32 // set by decodeFrameHeader
}

func blockCount(body int) int { return (body + blockLen - 1) / blockLen }

// frameLen returns the length of a whole frame with a body of this length.
func frameLen(body int) int64 { return frameHeaderLen + 4*int64(blockCount(body)) + int64(body) }

func appendFrame(dst []byte, queue record.QueueID, f Frame) []byte {
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0)
	dst = append(dst, frameMagic...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(queue))
	dst = binary.BigEndian.AppendUint64(dst, uint64(f.Partition))
	dst = binary.BigEndian.AppendUint64(dst, uint64(f.TS))
	dst = binary.BigEndian.AppendUint64(dst, uint64(f.Base))
	dst = binary.BigEndian.AppendUint32(dst, uint32(f.Count))
	dst = binary.BigEndian.AppendUint32(dst, uint32(f.Weight))
	dst = binary.BigEndian.AppendUint32(dst, f.Flags)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(f.Body)))
	dst = binary.BigEndian.AppendUint64(dst, uint64(f.MaxTime))

	for b := f.Body; len(b) > 0; {
		n := min(len(b), blockLen)
		dst = binary.BigEndian.AppendUint32(dst, checksum(b[:n]))
		b = b[n:]
	}
	binary.BigEndian.PutUint32(dst[start:], checksum(dst[start+4:]))
	return append(dst, f.Body...)
}

// newFiller returns a frame that takes the place of an append whose header is lost. The checksums of its
// blocks are zero, so it is never taken for a good copy of the append, or for another append.
func newFiller(queue record.QueueID, h record.Header, maxTime int64) []byte {
	body := make([]byte, bodyLen(h.Ref.Len))
	frame := appendFrame(nil, queue, Frame{
		Partition: h.Partition, TS: h.TS, Base: h.Base, Count: h.Count, Weight: h.Weight, Flags: h.Flags, Body: body,
		MaxTime: maxTime,
	})
	clear(frame[frameHeaderLen:])
	binary.BigEndian.PutUint32(frame, checksum(frame[4:len(frame)-len(body)]))
	return frame
}

// isFiller reports whether a header, with its block checksums, is that of a filler.
func isFiller(header []byte) bool { return len(bytes.TrimLeft(header[frameHeaderLen:], "\x00")) == 0 }

// fullHeaderLen returns the length of a frame's header with its block checksums. b is the first 64
// bytes of the frame. fullHeaderLen only verifies the magic and that the body length is possible.
func fullHeaderLen(b []byte) (int, error) {
	if string(b[4:8]) != frameMagic {
		return 0, errors.New("frame header: bad magic")
	}
	body := binary.BigEndian.Uint32(b[52:])
	if body == 0 || body > maxBodyLen {
		return 0, fmt.Errorf("frame header: invalid body length %d", body)
	}
	return frameHeaderLen + 4*blockCount(int(body)), nil
}

// fingerprintEnd is the end of the header fields that a record.Header repeats. A frame's fingerprint
// is the checksum of these fields, and shows whether the frame matches its index entry. The
// header's own checksum begins with the same bytes, so verifying a header yields the fingerprint as
// well.
const fingerprintEnd = 56

// decodeFrameHeader verifies and decodes a frame header with its block checksums. b must have
// exactly the length that fullHeaderLen returned.
func decodeFrameHeader(b []byte) (frameHeader, error) {
	fingerprint := checksum(b[4:fingerprintEnd])
	if extendChecksum(fingerprint, b[fingerprintEnd:]) != binary.BigEndian.Uint32(b) {
		return frameHeader{}, errors.New("frame header: checksum mismatch")
	}

	h := frameHeader{
		fingerprint: fingerprint,
		queue:       record.QueueID(binary.BigEndian.Uint64(b[8:])),
		partition:   record.PartitionID(binary.BigEndian.Uint64(b[16:])),
		ts:          record.Micros(binary.BigEndian.Uint64(b[24:])),
		base:        int64(binary.BigEndian.Uint64(b[32:])),
		count:       int32(binary.BigEndian.Uint32(b[40:])),
		weight:      int32(binary.BigEndian.Uint32(b[44:])),
		flags:       binary.BigEndian.Uint32(b[48:]),
		bodyLen:     binary.BigEndian.Uint32(b[52:]),
		maxTime:     int64(binary.BigEndian.Uint64(b[56:])),
	}
	if err := validateFrameFields(h.base, h.count, h.weight, h.flags); err != nil {
		return frameHeader{}, fmt.Errorf("frame header: %w", err)
	}
	return h, nil
}

// validateFrameFields checks the constraints that apply to every frame, written or read.
func validateFrameFields(base int64, count, weight int32, flags uint32) error {
	switch {
	case count < 1:
		return fmt.Errorf("invalid record count %d", count)
	case base < 0 || base > math.MaxInt64-int64(count):
		return fmt.Errorf("invalid base offset %d", base)
	case weight < 0:
		return fmt.Errorf("negative weight %d", weight)
	case flags&^record.KnownFlags != 0:
		return fmt.Errorf("unknown flags %#x", flags)
	}
	return nil
}

// decodeFrame verifies a whole frame, the header and every block. It returns the body, which
// aliases b.
func decodeFrame(b []byte) (frameHeader, []byte, error) {
	if len(b) < frameHeaderLen {
		return frameHeader{}, nil, errors.New("truncated frame")
	}
	n, err := fullHeaderLen(b)
	if err != nil {
		return frameHeader{}, nil, err
	}
	if len(b) < n {
		return frameHeader{}, nil, errors.New("truncated frame")
	}

	h, err := decodeFrameHeader(b[:n])
	if err != nil {
		return frameHeader{}, nil, err
	}

	body := b[n:]
	if len(body) != int(h.bodyLen) {
		return frameHeader{}, nil, fmt.Errorf("frame body: length is %d, header declares %d", len(body), h.bodyLen)
	}
	for i, rest := 0, body; len(rest) > 0; i++ {
		k := min(len(rest), blockLen)
		if checksum(rest[:k]) != binary.BigEndian.Uint32(b[frameHeaderLen+4*i:]) {
			return frameHeader{}, nil, fmt.Errorf("frame body: checksum mismatch in block %d", i)
		}
		rest = rest[k:]
	}
	return h, body, nil
}

// appendEntry encodes a frame's index entry. The index file and the in-memory index of the newest
// segment use the same encoding.
func appendEntry(dst []byte, h frameHeader, off, length uint32) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.ts))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.partition))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.base))
	dst = binary.BigEndian.AppendUint32(dst, uint32(h.count))
	dst = binary.BigEndian.AppendUint32(dst, uint32(h.weight))
	dst = binary.BigEndian.AppendUint32(dst, off)
	dst = binary.BigEndian.AppendUint32(dst, length)
	return binary.BigEndian.AppendUint64(dst, uint64(eventtime.Clamp(h.maxTime))<<16|uint64(h.flags))
}

// An entry has 16 bits for the flags.
const _ = uint16(record.KnownFlags)

func entryAt(entries []byte, i int) []byte { return entries[i*entryLen : (i+1)*entryLen] }

func entryTS(e []byte) record.Micros { return record.Micros(binary.BigEndian.Uint64(e)) }
func entryBase(e []byte) int64       { return int64(binary.BigEndian.Uint64(e[16:])) }
func entryCount(e []byte) int32      { return int32(binary.BigEndian.Uint32(e[24:])) }
func entryWeight(e []byte) int32     { return int32(binary.BigEndian.Uint32(e[28:])) }
func entryOff(e []byte) uint32       { return binary.BigEndian.Uint32(e[32:]) }
func entryFrameLen(e []byte) uint32  { return binary.BigEndian.Uint32(e[36:]) }
func entryMaxTime(e []byte) int64    { return int64(binary.BigEndian.Uint64(e[40:])) >> 16 }
func entryFlags(e []byte) uint32     { return uint32(binary.BigEndian.Uint16(e[46:])) }
func entryEnd(e []byte) int64        { return int64(entryOff(e)) + int64(entryFrameLen(e)) }
func entryPartition(e []byte) record.PartitionID {
	return record.PartitionID(binary.BigEndian.Uint64(e[8:]))
}

func entryHeader(e []byte, gen, seg uint32) record.Header {
	return record.Header{
		TS:        entryTS(e),
		Partition: entryPartition(e),
		Base:      entryBase(e),
		Count:     entryCount(e),
		Weight:    entryWeight(e),
		Flags:     entryFlags(e),
		Ref:       record.Ref{Gen: gen, Seg: seg, Off: entryOff(e), Len: entryFrameLen(e)},
	}
}
