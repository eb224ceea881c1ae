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
// Headers of the open segment come from RAM. Those of sealed segments come from index files, a few
// thousand at a time. Each chunk read is verified against the checksum taken at boot or when the
// segment was sealed. So damage is never a wrong or missing header: it is an error that wraps
// record.ErrCorrupt and names file and position.
type View struct {
	s       *Store
	queue   record.QueueID
	dir     string
	sealed  []*sealed
	entries []byte     // of the open segment, whose number is tail.Seg
	sorted  [][]uint32 // each block has sortedBlock positions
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

// Headers yields the appends with from <= TS < before in stamp order. An error ends the sequence.
func (v View) Headers(from, before record.Micros) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		err := v.between(from, before, func(seg uint32, entries []byte) (bool, error) {
			for ; len(entries) > 0; entries = entries[entryLen:] {
				if !yield(entryHeader(entries[:entryLen], v.s.o.Generation, seg), nil) {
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
		for _, x := range v.sealed {
			if x.seg < t.Seg || x.seg == t.Seg && x.size <= t.Len {
				continue
			}
			start := int64(0)
			if x.seg == t.Seg {
				start = t.Len
			}
			c := sort.Search(len(x.chunks), func(i int) bool { return int64(x.chunks[i].off) > start })
			more, err := v.each(x, max(c-1, 0), func(e []byte) bool {
				return int64(entryOff(e)) < start || yield(entryHeader(e, v.s.o.Generation, x.seg), nil)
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
			if !yield(entryHeader(entryAt(v.entries, i), v.s.o.Generation, v.tail.Seg), nil) {
				return
			}
		}
	}
}

// chunksPerRead is how many chunks of an index file are read at once: 96 KiB.
const chunksPerRead = 64

// each calls fn for the entries of a sealed segment from chunk c on, until fn returns false. more
// is true if it never did.
func (v View) each(x *sealed, c int, fn func(e []byte) bool) (more bool, err error) {
	return v.eachPiece(x, c, len(x.chunks), func(part []byte) (bool, error) {
		for ; len(part) > 0; part = part[entryLen:] {
			if !fn(part[:entryLen]) {
				return false, nil
			}
		}
		return true, nil
	})
}

// eachPiece calls fn for the entries of chunks c to end-1 of a sealed segment, several chunks at a
// time, until fn returns false or an error.
func (v View) eachPiece(x *sealed, c, end int, fn func(entries []byte) (more bool, err error)) (more bool, err error) {
	f, err := v.openIndex(x)
	if err != nil {
		return false, err
	}
	defer v.s.handles.release(f)
	buf := make([]byte, min(chunksPerRead, end-c)*chunkEntries*entryLen)
	for c < end {
		last := min(c+chunksPerRead, end) - 1
		start, _ := x.chunkPlace(c)
		stop, length := x.chunkPlace(last)
		b := buf[:stop+int64(length)-start]
		if err := readFull(f, f.path, b, start); err != nil {
			return false, err
		}
		for ; c <= last; c++ {
			off, n := x.chunkPlace(c)
			if checksum(b[off-start:][:n]) != x.chunks[c].sum {
				return false, damaged(f.path, off, errChanged)
			}
		}
		if more, err := fn(b); !more || err != nil {
			return false, err
		}
	}
	return true, nil
}

var errChanged = errors.New("index differs from what was verified when it was opened")

func (v View) openIndex(x *sealed) (*handle, error) {
	f, err := v.s.handles.acquire(v.s.o.FS.PathJoin(v.dir, indexName(x.seg)))
	return f, v.s.stale(v.queue, x.seg, err)
}

// Find returns the append of partition p that holds this offset. It searches from the newest
// segment to the oldest.
func (v View) Find(p record.PartitionID, offset int64) (record.Header, bool, error) {
	if e := v.findOpen(p, offset); e != nil {
		return entryHeader(e, v.s.o.Generation, v.tail.Seg), true, nil
	}
	for _, x := range slices.Backward(v.sealed) {
		e, err := v.findSealed(x, p, offset)
		if err != nil {
			return record.Header{}, false, err
		}
		if e != nil {
			return entryHeader(e, v.s.o.Generation, x.seg), true, nil
		}
	}
	return record.Header{}, false, nil
}

// findOpen scans the youngest entries backwards, then searches each sorted block.
func (v View) findOpen(p record.PartitionID, offset int64) []byte {
	for i := len(v.entries)/entryLen - 1; i >= len(v.sorted)*sortedBlock; i-- {
		if e := entryAt(v.entries, i); holds(e, p, offset) {
			return e
		}
	}
	for _, block := range slices.Backward(v.sorted) {
		entry := func(i int) []byte { return entryAt(v.entries, int(block[i])) }
		n := sort.Search(len(block), func(i int) bool {
			return compareKey(entryPartition(entry(i)), entryBase(entry(i)), p, offset) > 0
		})
		if n > 0 && holds(entry(n-1), p, offset) {
			return entry(n - 1)
		}
	}
	return nil
}

// findSealed finds the run in RAM, reads it, and does a binary search in it. It reads the chunk of
// each entry that it looks at: about six reads of 1.5 KiB, each verified.
func (v View) findSealed(x *sealed, p record.PartitionID, offset int64) ([]byte, error) {
	r := sort.Search(len(x.runs), func(i int) bool {
		return compareKey(x.runs[i].partition, x.runs[i].base, p, offset) > 0
	}) - 1
	if r < 0 {
		return nil, nil
	}
	f, err := v.openIndex(x)
	if err != nil {
		return nil, err
	}
	defer v.s.handles.release(f)
	return findInRun(f, x, r, p, offset)
}

func findInRun(f *handle, x *sealed, r int, p record.PartitionID, offset int64) ([]byte, error) {
	s := newSortedReader(f, x)
	first := r * runEntries
	n, err := lastAtOrBelow(min(runEntries, x.n-first), p, offset, func(i int) (record.PartitionID, int64, error) {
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
	if err != nil || !holds(e, p, offset) {
		return nil, err
	}
	return e, nil
}
