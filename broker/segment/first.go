package segment

import (
	"encoding/binary"
	"sort"

	"queen/internal/record"
)

// First returns the oldest append of partition p that is timestamped at or after from and holds a
// record at offset low or above.
//
// In a queue's log, the timestamps and the offsets of a partition increase together. So the
// matching appends are always the last ones of the partition, in each segment and overall, and
// First does a binary search for their beginning. It starts with the oldest segment that ends at or
// after from. In a segment that has the partition it reads about ten chunks of the index file, each
// verified.
func (v View) First(p record.PartitionID, from record.Micros, low int64) (record.Header, bool, error) {
	matches := func(e []byte) bool {
		return entryTS(e) >= from && entryBase(e)+int64(entryCount(e)) > low
	}
	i := sort.Search(len(v.sealed), func(i int) bool { return v.sealed[i].lastTS >= from })
	for _, sealed := range v.sealed[i:] {
		e, err := v.firstSealed(sealed, p, low, matches)
		if err != nil {
			return record.Header{}, false, err
		}
		if e != nil {
			return entryHeader(e, v.store.opts.Generation, sealed.seg), true, nil
		}
	}
	if e := v.firstOpen(p, matches); e != nil {
		return entryHeader(e, v.store.opts.Generation, v.tail.Seg), true, nil
	}
	return record.Header{}, false, nil
}

// firstOpen searches each sorted block, oldest first, then scans the newest entries.
func (v View) firstOpen(p record.PartitionID, matches func(e []byte) bool) []byte {
	for _, block := range v.sorted {
		entry := func(i int) []byte { return entryAt(v.entries, int(block[i])) }
		i := sort.Search(len(block), func(i int) bool { return atOrAfterMatch(entry(i), p, matches) })
		if i < len(block) && entryPartition(entry(i)) == p {
			return entry(i)
		}
	}
	for i := len(v.sorted) * sortedBlockLen; i < len(v.entries)/entryLen; i++ {
		if e := entryAt(v.entries, i); entryPartition(e) == p && matches(e) {
			return e
		}
	}
	return nil
}

// atOrAfterMatch is the predicate for a binary search over entries sorted by (partition, base). It
// reports whether e is at or after the first matching entry of partition p.
func atOrAfterMatch(e []byte, p record.PartitionID, matches func(e []byte) bool) bool {
	q := entryPartition(e)
	return q > p || q == p && matches(e)
}

// firstSealed searches the sorted positions of a sealed segment, from the run that may hold offset
// low up to the runs of higher partitions.
func (v View) firstSealed(
	sealed *sealedSegment, p record.PartitionID, low int64, matches func(e []byte) bool,
) ([]byte, error) {
	first := sort.Search(len(sealed.runs), func(i int) bool {
		return compareKey(sealed.runs[i].partition, sealed.runs[i].base, p, low) > 0
	}) - 1
	last := sort.Search(len(sealed.runs), func(i int) bool { return sealed.runs[i].partition > p })
	if last == 0 {
		return nil, nil // all partitions in the segment are higher
	}
	f, err := v.openIndex(sealed)
	if err != nil {
		return nil, err
	}
	defer v.store.handles.release(f)
	r := newSortedReader(f, sealed)
	begin := max(first, 0) * runEntries
	end := min(last*runEntries, sealed.frames)
	for low, high := begin, end; low < high; {
		mid := int(uint(low+high) >> 1)
		e, err := r.entry(mid)
		if err != nil {
			return nil, err
		}
		if atOrAfterMatch(e, p, matches) {
			high = mid
		} else {
			low = mid + 1
		}
		begin = low
	}
	if begin == end {
		return nil, nil
	}
	e, err := r.entry(begin)
	if err != nil || entryPartition(e) != p {
		return nil, err
	}
	return e, nil
}

// sortedReader reads the entries of a sealed segment in the order of (partition, base). It caches
// the last run and the last chunk.
type sortedReader struct {
	file      *handle
	sealed    *sealedSegment
	run       int // the run in positions; -1: none
	positions [runEntries * 4]byte
	chunk     int // the chunk in entries; -1: none
	entries   [chunkEntries * entryLen]byte
}

func newSortedReader(f *handle, sealed *sealedSegment) *sortedReader {
	return &sortedReader{file: f, sealed: sealed, run: -1, chunk: -1}
}

// entry returns entry i of the sorted order. The result is valid until the next call.
func (r *sortedReader) entry(i int) ([]byte, error) {
	if run := i / runEntries; run != r.run {
		off, n := r.sealed.runExtent(run)
		r.run = -1
		if err := r.read(r.positions[:n], off, r.sealed.runs[run].crc); err != nil {
			return nil, err
		}
		r.run = run
	}
	pos := int(binary.BigEndian.Uint32(r.positions[i%runEntries*4:]))
	if chunk := pos / chunkEntries; chunk != r.chunk {
		off, n := r.sealed.chunkExtent(chunk)
		r.chunk = -1
		if err := r.read(r.entries[:n], off, r.sealed.chunks[chunk].crc); err != nil {
			return nil, err
		}
		r.chunk = chunk
	}
	return entryAt(r.entries[:], pos%chunkEntries), nil
}

// read fills b from the index file and verifies it against the checksum in memory.
func (r *sortedReader) read(b []byte, off int64, sum uint32) error {
	if err := readFull(r.file, r.file.path, b, off); err != nil {
		return err
	}
	if checksum(b) != sum {
		return corruptionError(r.file.path, off, errIndexChanged)
	}
	return nil
}
