package segment

import (
	"cmp"
	"context"
	"iter"
	"math"
	"math/bits"
	"sort"

	"queen/stages/record"
)

// A sealed segment is full and has an index file. The open segment still receives appends. Both
// kinds have one index entry per append, and lists of these entries sorted by (partition, offset).
// A sealed segment's list is read in parts, called runs (index.go).

// Appends yields the appends of partition p in offset order. It begins with the oldest append that
// has a timestamp >= from and contains an offset >= low. An error ends the sequence.
//
// In a queue's log, the timestamps and the offsets of a partition increase together. So the
// matching appends are always a suffix of the partition's appends, in each segment and overall, and
// a binary search finds where that suffix begins. The search skips the segments that end before the
// timestamp from. So if from is close to the first match, the cost does not depend on the length of
// the log.
func (v View) Appends(p record.PartitionID, from record.Micros, low int64) iter.Seq2[record.Header, error] {
	return func(yield func(record.Header, error) bool) {
		s := &appendScan{view: v, partition: p, from: from, low: low, minTime: math.MinInt64, yield: yield}
		i := sort.Search(len(v.sealed), func(i int) bool { return v.sealed[i].lastTS >= from })
		for _, sealed := range v.sealed[i:] {
			more, err := s.scanSealed(sealed)
			if err != nil {
				yield(record.Header{}, err)
			}
			if !more {
				return
			}
		}
		s.scanOpen()
	}
}

// First returns the first append that Appends yields.
func (v View) First(p record.PartitionID, from record.Micros, low int64) (record.Header, bool, error) {
	for h, err := range v.Appends(p, from, low) {
		return h, err == nil, err
	}
	return record.Header{}, false, nil
}

// Find returns the append of partition p that holds this offset. Find has no timestamp to start
// from, so it tries the open segment, and then bisects the sealed segments.
func (v View) Find(p record.PartitionID, offset int64) (record.Header, bool, error) {
	var from record.Micros
	if len(v.entries) > 0 { // most readers are near the end
		from = entryTS(v.entries)
	}

	for low, high := 0, len(v.sealed); ; {
		h, ok, err := v.First(p, from, offset)
		switch {
		case err != nil || (ok && h.Base <= offset):
			return h, ok, err
		case low == high:
			return record.Header{}, false, nil
		}

		// Find the last segment from which the search still reaches the offset. From such a segment
		// on, the partition's first append starts at or before the offset.
		for high-low > 1 {
			mid := (low + high) / 2
			h, ok, err := v.First(p, v.sealed[mid].firstTS, 0)
			if err != nil {
				return record.Header{}, false, err
			}
			if ok && h.Base <= offset {
				low = mid
			} else {
				high = mid
			}
		}

		from = v.sealed[low].firstTS
		high = low
	}
}

// appendScan is the state of one iteration over Appends.
type appendScan struct {
	view      View
	partition record.PartitionID
	from      record.Micros
	low       int64
	minTime   int64 // emit skips the appends whose event times are all below it
	yield     func(record.Header, error) bool
}

// reached is the predicate for a binary search over entries sorted by (partition, base). It reports
// whether e is at or after the first matching entry.
func (s *appendScan) reached(e []byte) bool {
	p := entryPartition(e)
	return p > s.partition || (p == s.partition && entryTS(e) >= s.from && entryBase(e)+int64(entryCount(e)) > s.low)
}

func (s *appendScan) emit(e []byte, seg uint32) bool {
	return entryMaxTime(e) < s.minTime || s.yield(entryHeader(e, s.view.store.opts.Generation, seg), nil)
}

// scanOpen searches each sorted block of the open segment, oldest first, then scans the newest
// entries.
func (s *appendScan) scanOpen() {
	v := s.view
	n := len(v.entries) / entryLen
	first := sort.Search(n, func(i int) bool { return entryTS(entryAt(v.entries, i)) >= s.from })
	for _, block := range v.sorted[min(first/sortedBlockLen, len(v.sorted)):] {
		entry := func(i int) []byte { return entryAt(v.entries, int(block[i])) }
		i := sort.Search(len(block), func(i int) bool { return s.reached(entry(i)) })
		for ; i < len(block) && entryPartition(entry(i)) == s.partition; i++ {
			if !s.emit(entry(i), v.tail.Seg) {
				return
			}
		}
	}

	for i := max(first, len(v.sorted)*sortedBlockLen); i < n; i++ {
		if e := entryAt(v.entries, i); entryPartition(e) == s.partition && s.reached(e) && !s.emit(e, v.tail.Seg) {
			return
		}
	}
}

// scanSealed yields the matching appends of a sealed segment. It searches from the run that may
// hold the offset s.low to the partition's last run. Finding the first append usually reads and
// verifies one run.
func (s *appendScan) scanSealed(sealed *sealedSegment) (more bool, err error) {
	if !sealed.partitions.mayContain(s.partition) {
		return true, nil
	}

	t, err := s.view.tablesOf(sealed)
	if err != nil {
		return false, err
	}
	firstRun, endRun := t.runRange(s.partition, s.low)
	f, err := s.view.openIndex(sealed)
	if err != nil {
		return false, err
	}
	defer s.view.store.handles.release(f)

	r := newSortedReader(s.view, f, sealed, t)
	begin := firstRun * runEntries
	end := min(endRun*runEntries, sealed.frames)
	// The first probe is the end of the first run, not the middle of the range. The match is
	// usually in that run, because the offset is usually a stricter bound than the timestamp.
	for high, probe := end, min(begin+runEntries, end)-1; begin < high; probe = (begin + high) / 2 {
		e, err := r.entry(probe)
		if err != nil {
			return false, err
		}
		if s.reached(e) {
			high = probe
		} else {
			begin = probe + 1
		}
	}

	for i := begin; i < end; i++ {
		e, err := r.entry(i)
		if err != nil || entryPartition(e) != s.partition {
			return err == nil, err
		}
		if !s.emit(e, sealed.seg) {
			return false, nil
		}
	}
	return true, nil
}

// partitionFilter is a Bloom filter of the partitions in a sealed segment, with 2 bytes per
// partition. The filter lets a reader skip the segments between two appends of a partition without
// reading them.
type partitionFilter []uint64

func newPartitionFilter(partitions []partitionTime) partitionFilter {
	f := make(partitionFilter, len(partitions)/4+1)
	for _, p := range partitions {
		word, mask := f.locate(p.partition)
		*word |= mask
	}
	return f
}

func (f partitionFilter) mayContain(p record.PartitionID) bool {
	word, mask := f.locate(p)
	return *word&mask == mask
}

func (f partitionFilter) locate(p record.PartitionID) (word *uint64, mask uint64) {
	high, low := bits.Mul64(uint64(p)^0x2d358dccaa6c78a5, 0x9e3779b97f4a7c15)
	hash := (high ^ low) * 0xbf58476d1ce4e5b9
	index, _ := bits.Mul64(hash, uint64(len(f)))
	return &f[index], 1<<(hash>>8&63) | 1<<(hash>>14&63) | 1<<(hash>>20&63) | 1<<(hash>>26&63)
}

// Read calls visit for each record of the given appends, in order. The appends must belong to the
// view. The message is valid until visit returns. Read returns the same errors as Store.Bodies.
func (v View) Read(
	ctx context.Context, appends []record.Header, visit func(h *record.Header, offset int64, m Message) error,
) error {
	return v.ReadFrom(ctx, appends, 0, visit)
}

// ReadFrom is like Read, but skips the records below an offset.
func (v View) ReadFrom(
	ctx context.Context, appends []record.Header, from int64,
	visit func(h *record.Header, offset int64, m Message) error,
) error {
	list := NewListing(v.queue, appends)
	list.MinOffset = from
	return v.store.Bodies(ctx, &list, list.Appends, func(i int, body record.Body) (visitErr error) {
		err := body.(*frameBody).forEach(func(offset int64, m *Message) bool {
			visitErr = visit(&appends[i], offset, *m)
			return visitErr == nil
		})
		return cmp.Or(visitErr, err)
	})
}
