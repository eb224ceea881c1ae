package segment

import (
	"errors"
	"iter"
	"slices"
	"sort"

	"queen/internal/record"
)

// View is a snapshot of a queue's log. It is a value, and does not change while the log grows. Many
// goroutines may use it until the store is closed.
//
// Headers of the open segment come from memory. Those of sealed segments come from index files, a
// few thousand at a time. Each chunk is verified against the checksum taken at startup or when the
// segment was sealed. Corruption therefore never yields a wrong or missing header, only an error
// that wraps record.ErrCorrupt and names the file and offset.
type View struct {
	store   *Store
	queue   record.QueueID
	dir     string
	sealed  []*sealedSegment
	entries []byte     // of the open segment, whose number is tail.Seg
	sorted  [][]uint32 // each block has sortedBlockLen positions
	tail    Tail
}

// Tail returns the end of the view.
func (v View) Tail() Tail { return v.tail }

// Segments returns the number of segments in the view. Dropped ones do not count, so it may be
// lower than the number of the last segment.
func (v View) Segments() int {
	n := len(v.sealed)
	if len(v.entries) > 0 { // the open segment
		n++
	}
	return n
}

// Headers yields the appends with from <= TS < before in timestamp order. An error ends the
// sequence.
func (v View) Headers(from, before record.Micros) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		err := v.scanRange(from, before, func(seg uint32, entries []byte) (bool, error) {
			for ; len(entries) > 0; entries = entries[entryLen:] {
				if !yield(entryHeader(entries[:entryLen], v.store.opts.Generation, seg), nil) {
					return false, nil
				}
			}
			return true, nil
		})
		if err != nil {
			yield(record.Header{}, err)
		}
	}
}

// After yields the frames that begin at or after t, in file order. An error ends the sequence.
func (v View) After(t Tail) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		for _, sealed := range v.sealed {
			if sealed.seg < t.Seg || sealed.seg == t.Seg && sealed.size <= t.Len {
				continue
			}
			start := int64(0)
			if sealed.seg == t.Seg {
				start = t.Len
			}
			c := sort.Search(len(sealed.chunks), func(i int) bool { return int64(sealed.chunks[i].off) > start })
			more, err := v.forEachEntry(sealed, max(c-1, 0), func(e []byte) bool {
				return int64(entryOff(e)) < start || yield(entryHeader(e, v.store.opts.Generation, sealed.seg), nil)
			})
			if err != nil {
				yield(record.Header{}, err)
			}
			if !more {
				return
			}
		}
		if v.tail.Seg < t.Seg {
			return
		}
		n := len(v.entries) / entryLen
		i := 0
		if v.tail.Seg == t.Seg {
			i = sort.Search(n, func(i int) bool { return int64(entryOff(entryAt(v.entries, i))) >= t.Len })
		}
		for ; i < n; i++ {
			if !yield(entryHeader(entryAt(v.entries, i), v.store.opts.Generation, v.tail.Seg), nil) {
				return
			}
		}
	}
}

// chunksPerRead is how many chunks of an index file are read at once: 96 KiB.
const chunksPerRead = 64

// forEachEntry calls fn for the entries of a sealed segment from chunk c on, until fn returns
// false. more is true if it never did.
func (v View) forEachEntry(sealed *sealedSegment, c int, fn func(e []byte) bool) (more bool, err error) {
	return v.readChunks(sealed, c, len(sealed.chunks), func(part []byte) (bool, error) {
		for ; len(part) > 0; part = part[entryLen:] {
			if !fn(part[:entryLen]) {
				return false, nil
			}
		}
		return true, nil
	})
}

// readChunks calls fn for the entries of chunks c to end-1 of a sealed segment, several chunks at a
// time, until fn returns false or an error.
func (v View) readChunks(
	sealed *sealedSegment, c, end int, fn func(entries []byte) (more bool, err error),
) (more bool, err error) {
	f, err := v.openIndex(sealed)
	if err != nil {
		return false, err
	}
	defer v.store.handles.release(f)
	buf := make([]byte, min(chunksPerRead, end-c)*chunkEntries*entryLen)
	for c < end {
		last := min(c+chunksPerRead, end) - 1
		start, _ := sealed.chunkExtent(c)
		stop, length := sealed.chunkExtent(last)
		b := buf[:stop+int64(length)-start]
		if err := readFull(f, f.path, b, start); err != nil {
			return false, err
		}
		for ; c <= last; c++ {
			off, n := sealed.chunkExtent(c)
			if checksum(b[off-start:][:n]) != sealed.chunks[c].crc {
				return false, corruptionError(f.path, off, errIndexChanged)
			}
		}
		if more, err := fn(b); !more || err != nil {
			return false, err
		}
	}
	return true, nil
}

var errIndexChanged = errors.New("index checksum mismatch: file changed since it was verified")

func (v View) openIndex(sealed *sealedSegment) (*handle, error) {
	f, err := v.store.handles.acquire(v.store.opts.FS.PathJoin(v.dir, indexName(sealed.seg)))
	return f, v.store.wrapIfDropped(v.queue, sealed.seg, err)
}

// Find returns the append of partition p that holds this offset. It searches from the newest
// segment to the oldest.
func (v View) Find(p record.PartitionID, offset int64) (record.Header, bool, error) {
	if e := v.findOpen(p, offset); e != nil {
		return entryHeader(e, v.store.opts.Generation, v.tail.Seg), true, nil
	}
	for _, sealed := range slices.Backward(v.sealed) {
		e, err := v.findSealed(sealed, p, offset)
		if err != nil {
			return record.Header{}, false, err
		}
		if e != nil {
			return entryHeader(e, v.store.opts.Generation, sealed.seg), true, nil
		}
	}
	return record.Header{}, false, nil
}

// findOpen scans the newest entries backwards, then searches each sorted block.
func (v View) findOpen(p record.PartitionID, offset int64) []byte {
	for i := len(v.entries)/entryLen - 1; i >= len(v.sorted)*sortedBlockLen; i-- {
		if e := entryAt(v.entries, i); containsOffset(e, p, offset) {
			return e
		}
	}
	for _, block := range slices.Backward(v.sorted) {
		entry := func(i int) []byte { return entryAt(v.entries, int(block[i])) }
		n := sort.Search(len(block), func(i int) bool {
			return compareKey(entryPartition(entry(i)), entryBase(entry(i)), p, offset) > 0
		})
		if n > 0 && containsOffset(entry(n-1), p, offset) {
			return entry(n - 1)
		}
	}
	return nil
}

// findSealed finds the run in memory, reads it, and does a binary search in it. It reads the chunk
// of each entry that it probes: about six reads of 1.5 KiB, each verified.
func (v View) findSealed(sealed *sealedSegment, p record.PartitionID, offset int64) ([]byte, error) {
	r := sort.Search(len(sealed.runs), func(i int) bool {
		return compareKey(sealed.runs[i].partition, sealed.runs[i].base, p, offset) > 0
	}) - 1
	if r < 0 {
		return nil, nil
	}
	f, err := v.openIndex(sealed)
	if err != nil {
		return nil, err
	}
	defer v.store.handles.release(f)
	return findInRun(f, sealed, r, p, offset)
}

func findInRun(f *handle, sealed *sealedSegment, r int, p record.PartitionID, offset int64) ([]byte, error) {
	s := newSortedReader(f, sealed)
	first := r * runEntries
	n, err := countAtOrBelow(min(runEntries, sealed.frames-first), p, offset,
		func(i int) (record.PartitionID, int64, error) {
			e, err := s.entry(first + i)
			if err != nil {
				return 0, 0, err
			}
			return entryPartition(e), entryBase(e), nil
		})
	if err != nil || n == 0 {
		return nil, err
	}
	e, err := s.entry(first + n - 1)
	if err != nil || !containsOffset(e, p, offset) {
		return nil, err
	}
	return e, nil
}
