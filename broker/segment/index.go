package segment

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync/atomic"

	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. A sealed segment
// has an index file with two lists:
//   - The entries describe the frames, in file order. A chunk is chunkEntries consecutive entries.
//   - The sorted entries are the same entries, ordered by (partition, offset). A run is runEntries
//     consecutive sorted entries. So one read finds an append of a partition, and its next appends.

// Each sealed segment has two sparse tables (indexTables). The chunk table has 16 bytes per chunk, and
// finds a chunk by timestamp or file offset. The run table has 32 bytes per run, and finds a run by
// (partition, offset). Each element includes the CRC of its part of the index file.
//
// Together the tables take 1.5 bytes per frame: 240 KB for a segment of 400-byte frames. Larger
// runs would slow down View.Appends, which reads and verifies whole runs.
const (
	chunkEntries = 32
	runEntries   = chunkEntries
)

// indexChunk describes a chunk by its first entry.
type indexChunk struct {
	firstTS record.Micros
	off     uint32
	crc     uint32
}

// sortedRun describes a run by the partition and offset of its first entry.
type sortedRun struct {
	partition record.PartitionID
	base      int64
	maxTime   int64 // latest event time of all its entries
	crc       uint32
}

// indexTables are the tables of a sealed segment. They are immutable.
type indexTables struct {
	chunks []indexChunk
	runs   []sortedRun
}

// sealedSegment describes a sealed segment. It is immutable, except that its tables come and go.
//
// The partition filter stays in memory, because a search for a partition's next append may ask the
// filter of every segment, while it blocks Apply.
type sealedSegment struct {
	indexHeader     [indexHeaderLen]byte
	tables          *atomic.Pointer[indexTables] // holds nil while they are not loaded; see View.tablesOf
	seg             uint32
	frames          int   // number of frames
	size            int64 // length of the .seg file
	firstTS, lastTS record.Micros
	maxWeight       int32 // highest Frame.Weight in the segment
	partitions      partitionFilter
	maxTime         int64           // latest event time in the segment
	times           []partitionTime // by partition; nil if there are more than maxTimedPartitions
}

// encodeIndex returns the content of the index file for these entries. Its header ends with a CRC32C
// of the two lists.
func encodeIndex(queue record.QueueID, seg uint32, entries []byte) []byte {
	b := make([]byte, 0, indexHeaderLen+2*len(entries))
	b = append(b, indexMagic...)
	b = binary.BigEndian.AppendUint16(b, formatVersion)
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint32(b, seg)
	b = binary.BigEndian.AppendUint64(b, uint64(queue))
	b = binary.BigEndian.AppendUint32(b, uint32(len(entries)/entryLen))
	b = binary.BigEndian.AppendUint32(b, 0)

	b = append(b, entries...)
	for _, position := range sortedPositions(entries) {
		b = append(b, entryAt(entries, int(position))...)
	}
	binary.BigEndian.PutUint32(b[indexHeaderLen-4:], checksum(b[indexHeaderLen:]))
	return b
}

// newEmptySealed returns a sealedSegment with only the fields that a verified index header determines.
func newEmptySealed(header [indexHeaderLen]byte) *sealedSegment {
	return &sealedSegment{
		indexHeader: header,
		tables:      new(atomic.Pointer[indexTables]),
		seg:         binary.BigEndian.Uint32(header[12:]),
		frames:      int(binary.BigEndian.Uint32(header[24:])),
	}
}

// newSealedSegment builds the tables in memory from a verified index file with at least one entry.
func newSealedSegment(index []byte) *sealedSegment {
	n := int(binary.BigEndian.Uint32(index[24:]))
	entries := index[indexHeaderLen : indexHeaderLen+n*entryLen]
	sorted := index[indexHeaderLen+n*entryLen:]
	s := newEmptySealed([indexHeaderLen]byte(index))
	s.size = entryEnd(entryAt(entries, n-1))
	s.firstTS = entryTS(entries)
	s.lastTS = entryTS(entryAt(entries, n-1))

	t := &indexTables{chunks: make([]indexChunk, 0, tableRows(n)), runs: make([]sortedRun, 0, tableRows(n))}
	s.tables.Store(t)
	s.maxWeight = maxWeight(entries)
	for i := 0; i < n; i += chunkEntries {
		part := entries[i*entryLen : min(i+chunkEntries, n)*entryLen]
		t.chunks = append(t.chunks, indexChunk{firstTS: entryTS(part), off: entryOff(part), crc: checksum(part)})
	}

	for i := 0; i < n; i += runEntries {
		part := sorted[i*entryLen : min(i+runEntries, n)*entryLen]
		t.runs = append(t.runs, sortedRun{
			partition: entryPartition(part), base: entryBase(part), maxTime: maxEventTime(part), crc: checksum(part),
		})
	}

	s.maxTime = maxEventTime(entries)
	partitions := partitionTimes(sorted)
	s.partitions = newPartitionFilter(partitions)
	if len(partitions) <= maxTimedPartitions {
		s.times = slices.Clone(partitions) // without spare capacity
	}
	return s
}

// maxWeight returns the highest Frame.Weight among the entries, or 0 if there are none.
func maxWeight(entries []byte) (weight int32) {
	for ; len(entries) > 0; entries = entries[entryLen:] {
		weight = max(weight, entryWeight(entries))
	}
	return weight
}

// decodeIndex verifies a whole index file and returns an error if it is unusable. The index is
// derived data, so the caller can always rebuild it from the segment.
func decodeIndex(b []byte, queue record.QueueID, seg uint32) (*sealedSegment, error) {
	n, err := checkIndexHeader(b, int64(len(b)), queue, seg)
	if err != nil {
		return nil, err
	}
	if checksum(b[indexHeaderLen:]) != binary.BigEndian.Uint32(b[indexHeaderLen-4:]) {
		return nil, errors.New("checksum mismatch")
	}

	entries := b[indexHeaderLen : indexHeaderLen+n*entryLen]
	if err := checkEntries(entries); err != nil {
		return nil, err
	}

	sorted := b[indexHeaderLen+n*entryLen:]
	for i, position := range sortedPositions(entries) {
		if !bytes.Equal(entryAt(sorted, i), entryAt(entries, int(position))) {
			return nil, fmt.Errorf("sorted entry %d is wrong", i)
		}
	}
	return newSealedSegment(b), nil
}

// checkIndexHeader verifies the header of an index file of the given size, except for its checksum.
func checkIndexHeader(b []byte, size int64, queue record.QueueID, seg uint32) (frames int, _ error) {
	if len(b) < indexHeaderLen || string(b[:8]) != indexMagic {
		return 0, errors.New("not an index file")
	}
	n := int(binary.BigEndian.Uint32(b[24:]))
	switch {
	case binary.BigEndian.Uint16(b[8:]) != formatVersion || binary.BigEndian.Uint16(b[10:]) != 0:
		return 0, errors.New("unknown version")
	case binary.BigEndian.Uint32(b[12:]) != seg || binary.BigEndian.Uint64(b[16:]) != uint64(queue):
		return 0, errors.New("wrong queue or segment number")
	case n == 0 || size != indexHeaderLen+int64(n)*indexBytesPerFrame:
		return 0, fmt.Errorf("invalid length %d for %d frames", size, n)
	}
	return n, nil
}

// checkEntries verifies what the writer guarantees: the frames are contiguous from the segment
// header on, and timestamps never decrease.
func checkEntries(entries []byte) error {
	end := int64(segmentHeaderLen)
	last := record.Beginning
	for i := range len(entries) / entryLen {
		e := entryAt(entries, i)
		if int64(entryOff(e)) != end || entryTS(e) < last || entryFrameLen(e) <= frameHeaderLen {
			return fmt.Errorf("entry %d is inconsistent with the previous entry", i)
		}
		end = entryEnd(e)
		last = entryTS(e)
	}
	return nil
}

// chunkExtent returns the position of chunk c in the index file.
func (s *sealedSegment) chunkExtent(c int) (off int64, length int) {
	n := min(chunkEntries, s.frames-c*chunkEntries)
	return indexHeaderLen + int64(c)*chunkEntries*entryLen, n * entryLen
}

// runExtent returns the position of run r in the index file.
func (s *sealedSegment) runExtent(r int) (off int64, length int) {
	n := min(runEntries, s.frames-r*runEntries)
	return indexHeaderLen + int64(s.frames+r*runEntries)*entryLen, n * entryLen
}

// runRange returns the range of runs [first, end) that contains all appends of partition p with an
// offset >= low.
func (t *indexTables) runRange(p record.PartitionID, low int64) (first, end int) {
	first = sort.Search(len(t.runs), func(i int) bool {
		return compareKey(t.runs[i].partition, t.runs[i].base, p, low) > 0
	})
	return max(first-1, 0), sort.Search(len(t.runs), func(i int) bool { return t.runs[i].partition > p })
}

// chunkRange returns the range of chunks [first, last) that contains all appends with from <= TS <
// before.
func (v View) chunkRange(s *sealedSegment, from, before record.Micros) (first, last int, _ error) {
	if s.lastTS < from || s.firstTS >= before {
		return 0, 0, nil
	}
	if from <= s.firstTS && s.lastTS < before {
		return 0, tableRows(s.frames), nil
	}

	t, err := v.tablesOf(s)
	if err != nil {
		return 0, 0, err
	}
	// Start one chunk before the first chunk with firstTS >= from, because the end of that earlier
	// chunk may match too.
	first = sort.Search(len(t.chunks), func(i int) bool { return t.chunks[i].firstTS >= from })
	last = sort.Search(len(t.chunks), func(i int) bool { return t.chunks[i].firstTS >= before })
	return max(first-1, 0), last, nil
}

// sortedReader reads the sorted entries of a sealed segment. It caches the last run.
type sortedReader struct {
	view    View
	file    *handle
	sealed  *sealedSegment
	runs    []sortedRun
	run     int // number of the run that is in entries, or -1
	entries [runEntries * entryLen]byte
}

func newSortedReader(view View, f *handle, sealed *sealedSegment, t *indexTables) *sortedReader {
	return &sortedReader{view: view, file: f, sealed: sealed, runs: t.runs, run: -1}
}

// entry returns sorted entry i. The result is valid until the next call.
func (r *sortedReader) entry(i int) ([]byte, error) {
	if run := i / runEntries; run != r.run {
		r.run = -1
		if err := r.view.retryWithNewIndex(r.sealed, func() error { return r.read(run) }); err != nil {
			return nil, err
		}
		r.run = run
	}
	return entryAt(r.entries[:], i%runEntries), nil
}

// read reads a run, and verifies it against the checksum in memory.
func (r *sortedReader) read(run int) error {
	off, n := r.sealed.runExtent(run)
	if err := readFull(r.file, r.file.path, r.entries[:n], off); err != nil {
		return err
	}
	if checksum(r.entries[:n]) != r.runs[run].crc {
		return corruptionError(r.file.path, off, errIndexChanged)
	}
	return nil
}
