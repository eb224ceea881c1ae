package segment

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sort"

	"queen/broker/state/retention"
	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. A sealed segment is
// complete and has an index file. The open segment still receives appends. An index entry describes
// one frame, including where the frame is in the file. Index files are verified in chunks of 32
// entries.

// View is a snapshot of a queue's log. It is a value, and does not change while the log grows. Many
// goroutines may use it until the store is closed.
//
// Headers of the open segment come from memory. Headers of sealed segments come from index files, a
// few thousand at a time. Each chunk is verified against the checksum taken when the index
// was built. Corruption therefore never yields a wrong or missing header, only an error
// that wraps record.ErrCorrupt and names the file and offset.
type View struct {
	store   *Store
	queue   record.QueueID
	dir     string
	sealed  []*sealedSegment
	entries []byte     // index entries of the open segment, whose number is tail.Seg
	sorted  [][]uint32 // for each full block of entries, the entry numbers by partition (sort.go)
	tail    Tail
	weight  int32 // see MaxWeight

	unlisted retention.GivenUp // see Without
}

// Without returns a view whose listings (List and ListSpans) leave out the given-up appends. The
// other methods still find the headers of these appends.
func (v View) Without(givenUp retention.GivenUp) View {
	v.unlisted = givenUp
	return v
}

// MaxWeight returns an upper bound for the size (Frame.Weight) of any append in the view. The bound
// may come from an append that was removed, so nodes can have different values.
func (v View) MaxWeight() int32 { return v.weight }

// Tail returns the end of the view.
func (v View) Tail() Tail { return v.tail }

// OpenSegment returns the number of appends in the open segment, and the timestamp of the first.
// Both are 0 if there is no open segment.
func (v View) OpenSegment() (appends int, since record.Micros) {
	if len(v.entries) == 0 {
		return 0, 0
	}
	return len(v.entries) / entryLen, entryTS(v.entries)
}

// NumSegments returns the number of segments in the view. Dropped segments do not count, so the
// result may be lower than the number of the last segment.
func (v View) NumSegments() int {
	n := len(v.sealed)
	if len(v.entries) > 0 { // the open segment
		n++
	}
	return n
}

// Size returns the total length of the segments in the view, in bytes.
func (v View) Size() (size int64) {
	for _, sealed := range v.sealed {
		size += sealed.size
	}
	if len(v.entries) > 0 {
		size += v.tail.Len
	}
	return size
}

// IndexSize returns about how many bytes the indexes of the segments take once they are all sealed.
func (v View) IndexSize() int64 {
	frames := len(v.entries) / entryLen
	for _, sealed := range v.sealed {
		frames += sealed.frames
	}
	return int64(frames) * indexBytesPerFrame
}

// SizeFrom returns the length in bytes of the appends with TS >= from, as they are stored. plain
// estimates their length without compression, from the first of them.
func (v View) SizeFrom(from record.Micros) (size, plain int64, err error) {
	err = v.scanRange(from, maxTimestamp, func(seg uint32, entries []byte) (bool, error) {
		if len(entries) == 0 {
			return true, nil
		}

		size = v.Size() - int64(entryOff(entries))
		for _, sealed := range v.sealed {
			if sealed.seg < seg {
				size -= sealed.size
			}
		}

		var sampleSize, samplePlain float64
		for i := range min(len(entries)/entryLen, chunkEntries) {
			h := entryHeader(entryAt(entries, i), 0, seg)
			sampleSize += float64(h.Ref.Len)
			samplePlain += float64(h.PlainSize())
		}
		plain = int64(float64(size) * (samplePlain / sampleSize))
		return false, nil
	})
	return size, plain, err
}

// weightSamples is how many index entries EstimateLast reads.
const weightSamples = 64

// EstimateLast estimates the total Frame.Weight and the number of records in the last size bytes of
// the log. Compression differs from append to append, so the samples are spread evenly over those bytes.
func (v View) EstimateLast(size int64) (weight, records float64, err error) {
	size = min(size, v.Size())
	if size == 0 {
		return 0, 0, nil
	}

	start := v.Size() - size
	step := float64(size) / weightSamples
	for i := range weightSamples {
		h, err := v.headerAt(start + int64((float64(i)+0.5)*step))
		if err != nil {
			return 0, 0, err
		}
		share := step / float64(h.Ref.Len)
		weight += share * float64(h.Weight)
		records += share * float64(h.Count)
	}
	return weight, records, nil
}

// headerAt returns the append at a position below v.Size(), counted through all segments.
func (v View) headerAt(pos int64) (h record.Header, err error) {
	find := func(seg uint32, entries []byte) record.Header {
		i := sort.Search(len(entries)/entryLen-1, func(i int) bool { return entryEnd(entryAt(entries, i)) > pos })
		return entryHeader(entryAt(entries, i), v.store.opts.Generation, seg)
	}

	for _, sealed := range v.sealed {
		if pos >= sealed.size {
			pos -= sealed.size
			continue
		}

		t, err := v.tablesOf(sealed)
		if err != nil {
			return h, err
		}
		c := sort.Search(len(t.chunks)-1, func(c int) bool { return int64(t.chunks[c+1].off) > pos })
		_, err = v.readChunks(sealed, c, c+1, func(entries []byte) (bool, error) {
			h = find(sealed.seg, entries)
			return false, nil
		})
		return h, err
	}
	return find(v.tail.Seg, v.entries), nil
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
			if sealed.seg < t.Seg || (sealed.seg == t.Seg && sealed.size <= t.Len) {
				continue
			}

			start := int64(0)
			if sealed.seg == t.Seg {
				start = t.Len
			}
			tables, err := v.tablesOf(sealed)
			if err != nil {
				yield(record.Header{}, err)
				return
			}

			c := sort.Search(len(tables.chunks), func(i int) bool { return int64(tables.chunks[i].off) > start })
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
// false. more is true if fn never returned false.
func (v View) forEachEntry(sealed *sealedSegment, c int, fn func(e []byte) bool) (more bool, err error) {
	return v.readChunks(sealed, c, tableRows(sealed.frames), func(part []byte) (bool, error) {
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
	t, err := v.tablesOf(sealed)
	if err != nil {
		return false, err
	}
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
		err := v.retryWithNewIndex(sealed, func() error { return sealed.readChunks(f, t, c, last, b) })
		if err != nil {
			return false, err
		}

		c = last + 1
		if more, err := fn(b); !more || err != nil {
			return false, err
		}
	}
	return true, nil
}

// readChunks fills b with the chunks from first to last, and verifies them.
func (s *sealedSegment) readChunks(f *handle, t *indexTables, first, last int, b []byte) error {
	start, _ := s.chunkExtent(first)
	if err := readFull(f, f.path, b, start); err != nil {
		return err
	}
	for c := first; c <= last; c++ {
		off, n := s.chunkExtent(c)
		if checksum(b[off-start:][:n]) != t.chunks[c].crc {
			return corruptionError(f.path, off, errIndexChanged)
		}
	}
	return nil
}

var errIndexChanged = errors.New("index checksum mismatch: file changed since it was verified")

func (v View) openIndex(sealed *sealedSegment) (f *handle, err error) {
	err = v.retryWithNewIndex(sealed, func() error {
		f, err = v.store.handles.acquire(v.store.opts.FS.PathJoin(v.dir, indexName(sealed.seg)))
		return err
	})
	return f, v.store.wrapIfDropped(v.queue, sealed.seg, err)
}

// FirstAppend is the first append of a partition at or after some timestamp.
type FirstAppend struct {
	Partition record.PartitionID
	TS        record.Micros
	Base      int64 // offset of the first record of the append
}

// searchCost is how many entries can be scanned in the time that First needs to search one segment
// for one partition.
const searchCost = 1000

// FirstAppends finds, for each of these partitions, the oldest append with a timestamp >= from.
// Every partition must have such an append.
//
// Most partitions of a busy queue appear early, so FirstAppends scans the entries in timestamp
// order. It switches to First for the remaining partitions as soon as First is cheaper. The scan
// reads at most searchCost entries per partition, so the cost does not grow with the log.
func (v View) FirstAppends(parts []FirstAppend, from record.Micros) error {
	missing := partitionMap{limit: uint64(2*len(parts)) + 1024}
	for i := range parts {
		missing.set(parts[i].Partition, uint32(i))
	}
	found := make([]bool, len(parts))
	remaining := len(parts)
	unscanned := v.estimateCount(from, math.MaxInt64)
	stopAt := unscanned - len(parts)*searchCost
	scanIsCheaper := func() bool {
		return remaining > 0 && unscanned > stopAt && unscanned < remaining*(len(v.sealed)+1)*searchCost
	}

	if scanIsCheaper() {
		err := v.scanRange(from, math.MaxInt64, func(_ uint32, entries []byte) (bool, error) {
			unscanned -= len(entries) / entryLen
			for ; len(entries) > 0 && remaining > 0; entries = entries[entryLen:] {
				if i, ok := missing.get(entryPartition(entries)); ok && !found[i] {
					parts[i].TS = entryTS(entries)
					parts[i].Base = entryBase(entries)
					found[i] = true
					remaining--
				}
			}
			return scanIsCheaper(), nil
		})
		if err != nil {
			return err
		}
	}

	for i := range parts {
		if found[i] {
			continue
		}

		p := &parts[i]
		h, ok, err := v.First(p.Partition, from, 0)
		if err != nil {
			return err
		}
		if !ok {
			return fmt.Errorf("queue %d: partition %d has no append at or after %d: %w",
				v.queue, p.Partition, from, record.ErrCorrupt)
		}
		p.TS = h.TS
		p.Base = h.Base
	}
	return nil
}

// List calls ListSpans with one span: from <= TS < before.
func (v View) List(ctx context.Context, from, before record.Micros) (record.Listing, error) {
	return v.ListSpans(ctx, []retention.Span{{From: from, To: before}})
}

// ListSpans lists the appends of some spans, which are in order and do not overlap. The caller
// fills in the listing's fields K, Start, End and Lost, and the names of the partitions.
//
// ListSpans is the inner loop when a sink lists a window. It takes about 20 ns per append,
// allocates its memory once, and keeps nothing but the list.
func (v View) ListSpans(ctx context.Context, spans []retention.Span) (record.Listing, error) {
	capacity := 0
	for _, span := range spans {
		capacity += v.estimateCount(span.From, span.To)
	}
	if int64(capacity) > math.MaxUint32 {
		return record.Listing{}, fmt.Errorf("queue %d: %d appends are too many for one listing", v.queue, capacity)
	}

	l := newListingBuilder(v.queue, v.store.opts.Generation, capacity)
	for _, span := range spans {
		err := v.scanRange(span.From, span.To, func(seg uint32, entries []byte) (bool, error) {
			l.addExcept(seg, entries, v.unlisted)
			return true, ctx.Err()
		})
		if err != nil {
			return record.Listing{}, err
		}
	}
	return l.finish(), nil
}

// estimateCount returns the number of appends with from <= TS < before. The result may be too high,
// by up to two chunks in each segment that contains a bound of the range.
func (v View) estimateCount(from, before record.Micros) (n int) {
	for _, sealed := range v.sealed {
		// The read that follows reports an error.
		if first, last, _ := v.chunkRange(sealed, from, before); first < last {
			n += min(last*chunkEntries, sealed.frames) - first*chunkEntries
		}
	}
	return n + len(v.openEntriesInRange(from, before))/entryLen
}

// openEntriesInRange returns the entries of the open segment with from <= TS < before.
func (v View) openEntriesInRange(from, before record.Micros) []byte {
	n := len(v.entries) / entryLen
	index := func(ts record.Micros) int {
		return sort.Search(n, func(i int) bool { return entryTS(entryAt(v.entries, i)) >= ts })
	}
	first := index(from)
	return v.entries[first*entryLen : max(first, index(before))*entryLen]
}

// scanRange calls fn with the entries that have from <= TS < before, in timestamp order, until fn
// returns false or an error. Each call gets entries of only one segment.
func (v View) scanRange(from, before record.Micros, fn func(seg uint32, entries []byte) (more bool, err error)) error {
	for _, sealed := range v.sealed {
		first, last, err := v.chunkRange(sealed, from, before)
		if err != nil {
			return err
		}
		if first >= last {
			continue
		}

		more, err := v.readChunks(sealed, first, last, func(part []byte) (bool, error) {
			for len(part) > 0 && entryTS(part) < from {
				part = part[entryLen:]
			}
			for len(part) > 0 && entryTS(part[len(part)-entryLen:]) >= before {
				part = part[:len(part)-entryLen]
			}
			return fn(sealed.seg, part)
		})
		if !more || err != nil {
			return err
		}
	}

	_, err := fn(v.tail.Seg, v.openEntriesInRange(from, before))
	return err
}

// DeadSegments returns the sealed segments that end at or before the position below, and hold no
// append that is still needed. The callback live gets the first and the last timestamp of a segment,
// and reports whether anything between them is still needed.
func (v View) DeadSegments(below Tail, live func(first, last record.Micros) bool) (segs []uint32) {
	for _, sealed := range v.sealed {
		if (sealed.seg < below.Seg || (sealed.seg == below.Seg && sealed.size <= below.Len)) &&
			!live(sealed.firstTS, sealed.lastTS) {
			segs = append(segs, sealed.seg)
		}
	}
	return segs
}

// FilesSize returns about how many bytes the segments that overlap any of the spans take, with their indexes.
// It reads no file.
func (v View) FilesSize(spans ...retention.Span) (size int64) {
	add := func(first, last record.Micros, length int64, frames int) {
		if slices.ContainsFunc(spans, func(s retention.Span) bool { return s.From <= last && first < s.To }) {
			size += length + int64(frames)*indexBytesPerFrame
		}
	}
	for _, sealed := range v.sealed {
		add(sealed.firstTS, sealed.lastTS, sealed.size, sealed.frames)
	}
	if n := len(v.entries) / entryLen; n > 0 {
		add(entryTS(v.entries), entryTS(entryAt(v.entries, n-1)), v.tail.Len, n)
	}
	return size
}

// OldestTimestamp returns the timestamp of the first append with TS >= from. It reads at most one
// chunk of an index file.
func (v View) OldestTimestamp(from record.Micros) (record.Micros, bool, error) {
	i := sort.Search(len(v.sealed), func(i int) bool { return v.sealed[i].lastTS >= from })
	if i < len(v.sealed) {
		sealed := v.sealed[i]
		if sealed.firstTS >= from {
			return sealed.firstTS, true, nil
		}

		t, err := v.tablesOf(sealed)
		if err != nil {
			return 0, false, err
		}
		c := sort.Search(len(t.chunks), func(c int) bool { return t.chunks[c].firstTS >= from })
		oldest := sealed.lastTS
		if c < len(t.chunks) {
			oldest = t.chunks[c].firstTS
		}

		_, err = v.readChunks(sealed, c-1, c, func(part []byte) (bool, error) {
			for ; len(part) > 0; part = part[entryLen:] {
				if ts := entryTS(part); ts >= from {
					oldest = min(oldest, ts)
					return false, nil
				}
			}
			return true, nil
		})
		return oldest, err == nil, err
	}

	if e := v.openEntriesInRange(from, maxTimestamp); len(e) > 0 {
		return entryTS(e), true, nil
	}
	return 0, false, nil
}

// maxTimestamp is later than every timestamp.
const maxTimestamp = record.Micros(1<<63 - 1)

// segmentSize returns the length of a segment up to its last frame, or 0 if there is no such
// segment.
func (v View) segmentSize(seg uint32) int64 {
	if i, ok := slices.BinarySearchFunc(v.sealed, seg, func(x *sealedSegment, seg uint32) int {
		return cmp.Compare(x.seg, seg)
	}); ok {
		return v.sealed[i].size
	}
	if seg == v.tail.Seg && len(v.entries) > 0 {
		return v.tail.Len
	}
	return 0
}
