package segment

import (
	"encoding/binary"
	"errors"
	"fmt"

	"queen/internal/record"
)

// RAM holds two small tables for each sealed segment. One has 16 bytes per chunkEntries frames, to
// find a chunk of the index file by stamp or position. The other has 24 bytes per runEntries sorted
// positions, to find a run by (partition, offset). Each element includes the CRC of its part of the
// file. That is 1.25 bytes per frame: 200 KB for a segment of frames of 400 bytes. Larger chunks
// would make Find slower, because it reads and verifies one chunk for each step of its search in a
// run.
const (
	chunkEntries = 32
	runEntries   = 32
)

type chunk struct {
	first record.Micros
	off   uint32
	sum   uint32
}

type run struct {
	partition record.PartitionID
	base      int64
	sum       uint32
}

// sealed describes a sealed segment. It is immutable.
type sealed struct {
	seg         uint32
	n           int   // number of frames
	size        int64 // length of the .seg file
	first, last record.Micros
	chunks      []chunk
	runs        []run
}

// encodeIndex returns the content of the index file for these entries (docs/formats.md 4.3).
func encodeIndex(queue record.QueueID, seg uint32, entries []byte, positions []uint32) []byte {
	b := make([]byte, 0, indexHeaderLen+len(entries)+4*len(positions))
	b = append(b, indexMagic...)
	b = binary.BigEndian.AppendUint16(b, version)
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint32(b, seg)
	b = binary.BigEndian.AppendUint64(b, uint64(queue))
	b = binary.BigEndian.AppendUint32(b, uint32(len(positions)))
	b = binary.BigEndian.AppendUint32(b, 0)
	b = append(b, entries...)
	b = appendPositions(b, positions)
	binary.BigEndian.PutUint32(b[indexHeaderLen-4:], checksum(b[indexHeaderLen:]))
	return b
}

// newSealed builds the tables in RAM from a verified index file with at least one entry.
func newSealed(seg uint32, index []byte) *sealed {
	n := int(binary.BigEndian.Uint32(index[24:]))
	entries := index[indexHeaderLen : indexHeaderLen+n*entryLen]
	positions := index[indexHeaderLen+n*entryLen:]
	x := &sealed{
		seg:    seg,
		n:      n,
		size:   entryEnd(entryAt(entries, n-1)),
		first:  entryTS(entries),
		last:   entryTS(entryAt(entries, n-1)),
		chunks: make([]chunk, 0, (n+chunkEntries-1)/chunkEntries),
		runs:   make([]run, 0, (n+runEntries-1)/runEntries),
	}
	for i := 0; i < n; i += chunkEntries {
		part := entries[i*entryLen : min(i+chunkEntries, n)*entryLen]
		x.chunks = append(x.chunks, chunk{first: entryTS(part), off: entryOff(part), sum: checksum(part)})
	}
	for i := 0; i < n; i += runEntries {
		part := positions[i*4 : min(i+runEntries, n)*4]
		e := entryAt(entries, int(binary.BigEndian.Uint32(part)))
		x.runs = append(x.runs, run{partition: entryPartition(e), base: entryBase(e), sum: checksum(part)})
	}
	return x
}

// decodeIndex verifies a whole index file, and returns an error if it cannot be used. The index is
// derived data, so whatever is wrong with it, the segment file decides.
func decodeIndex(b []byte, queue record.QueueID, seg uint32) (*sealed, error) {
	if len(b) < indexHeaderLen || string(b[:8]) != indexMagic {
		return nil, errors.New("not an index file")
	}
	n := int(binary.BigEndian.Uint32(b[24:]))
	switch {
	case binary.BigEndian.Uint16(b[8:]) != version || binary.BigEndian.Uint16(b[10:]) != 0:
		return nil, errors.New("unknown version")
	case binary.BigEndian.Uint32(b[12:]) != seg || binary.BigEndian.Uint64(b[16:]) != uint64(queue):
		return nil, errors.New("not of this queue and segment")
	case n == 0 || len(b) != indexHeaderLen+n*(entryLen+4):
		return nil, fmt.Errorf("%d bytes for %d frames", len(b), n)
	case checksum(b[indexHeaderLen:]) != binary.BigEndian.Uint32(b[indexHeaderLen-4:]):
		return nil, errors.New("checksum differs")
	}
	entries := b[indexHeaderLen : indexHeaderLen+n*entryLen]
	if err := checkEntries(entries); err != nil {
		return nil, err
	}
	if err := checkPositions(entries, b[indexHeaderLen+n*entryLen:]); err != nil {
		return nil, err
	}
	return newSealed(seg, b), nil
}

// checkEntries verifies what the writer guarantees: the frames are contiguous from the header on,
// and stamps never fall.
func checkEntries(entries []byte) error {
	end := int64(segmentHeaderLen)
	last := record.Beginning
	for i := range len(entries) / entryLen {
		e := entryAt(entries, i)
		if int64(entryOff(e)) != end || entryTS(e) < last || entryFrame(e) <= frameHeaderLen {
			return fmt.Errorf("entry %d does not follow the one before", i)
		}
		end, last = entryEnd(e), entryTS(e)
	}
	return nil
}

// checkPositions verifies that the positions are sorted and that none occurs twice. Strictly rising
// (partition, base, offset in the file) implies both. The entries lie all over the file, which
// makes this most of the cost of a start: so the last key is kept instead of being read again.
func checkPositions(entries, positions []byte) error {
	n := len(entries) / entryLen
	var lastPartition record.PartitionID
	var lastBase int64
	var lastOff uint32
	for i := range n {
		p := int(binary.BigEndian.Uint32(positions[4*i:]))
		if p >= n {
			return fmt.Errorf("position %d of %d frames", p, n)
		}
		e := entryAt(entries, p)
		partition := entryPartition(e)
		base := entryBase(e)
		off := entryOff(e)
		if i > 0 && (partition < lastPartition ||
			partition == lastPartition && (base < lastBase || base == lastBase && off <= lastOff)) {
			return fmt.Errorf("positions are not sorted at %d", i)
		}
		lastPartition = partition
		lastBase = base
		lastOff = off
	}
	return nil
}

// chunkPlace returns the position of chunk c in the index file.
func (x *sealed) chunkPlace(c int) (off int64, length int) {
	n := min(chunkEntries, x.n-c*chunkEntries)
	return indexHeaderLen + int64(c)*chunkEntries*entryLen, n * entryLen
}

// runPlace returns the position of run r in the index file.
func (x *sealed) runPlace(r int) (off int64, length int) {
	n := min(runEntries, x.n-r*runEntries)
	return indexHeaderLen + int64(x.n)*entryLen + int64(r)*runEntries*4, n * 4
}
