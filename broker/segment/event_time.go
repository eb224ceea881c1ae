package segment

import (
	"cmp"
	"errors"
	"iter"
	"math"
	"slices"
	"sort"

	"queen/broker/kafka/eventtime"
	"queen/stages/record"
)

// Producers choose the event times of their records (package eventtime), so these times have no
// order. A running maximum per partition would allow a binary search, but would keep the time of a
// record from the far future after retention has removed that record. Instead, each index entry has
// the maximum of its own append. Memory has three levels of maxima above the entries of a sealed
// segment: for the segment, for each of its partitions, and for each run of sorted entries. A search
// reads only the runs that all three levels point to.

// maxTimedPartitions is the most partitions for which a sealed segment keeps maxima, in 16 KiB. A
// Kafka topic has no more. Without that level, a search may read the two runs that a partition shares
// with its neighbors in vain.
const maxTimedPartitions = 1024

// partitionTime is the latest event time of a partition in a sealed segment.
type partitionTime struct {
	partition record.PartitionID
	maxTime   int64
}

// partitionTimes returns an element for each partition of the sorted entries.
func partitionTimes(sorted []byte) (times []partitionTime) {
	for ; len(sorted) > 0; sorted = sorted[entryLen:] {
		p := entryPartition(sorted)
		if len(times) == 0 || times[len(times)-1].partition != p {
			times = append(times, partitionTime{partition: p, maxTime: math.MinInt64})
		}
		last := &times[len(times)-1]
		last.maxTime = max(last.maxTime, entryMaxTime(sorted))
	}
	return times
}

// maxEventTime returns the latest event time of the entries.
func maxEventTime(entries []byte) int64 {
	latest := int64(math.MinInt64)
	for ; len(entries) > 0; entries = entries[entryLen:] {
		latest = max(latest, entryMaxTime(entries))
	}
	return latest
}

// mayReach reports whether partition p may have an event time >= millis in the segment.
func (s *sealedSegment) mayReach(p record.PartitionID, millis int64) bool {
	if s.maxTime < millis || !s.partitions.mayContain(p) {
		return false
	}
	latest, found := s.timeOf(p)
	return s.times == nil || (found && latest >= millis)
}

// timeOf returns the element of s.times for a partition.
func (s *sealedSegment) timeOf(p record.PartitionID) (millis int64, found bool) {
	i, found := slices.BinarySearchFunc(s.times, p, func(t partitionTime, p record.PartitionID) int {
		return cmp.Compare(t.partition, p)
	})
	if !found {
		return 0, false
	}
	return s.times[i].maxTime, true
}

// TimedHeader is a header with the append's Frame.MaxTime, after eventtime.Clamp.
type TimedHeader struct {
	record.Header
	MaxTime int64
}

// TimedHeaders is like Headers.
func (v View) TimedHeaders(from, before record.Micros) iter.Seq2[TimedHeader, error] {
	return func(yield func(TimedHeader, error) bool) {
		err := v.scanRange(from, before, func(seg uint32, entries []byte) (bool, error) {
			for ; len(entries) > 0; entries = entries[entryLen:] {
				h := entryHeader(entries[:entryLen], v.store.opts.Generation, seg)
				if !yield(TimedHeader{Header: h, MaxTime: entryMaxTime(entries)}, nil) {
					return false, nil
				}
			}
			return true, nil
		})
		if err != nil {
			yield(TimedHeader{}, err)
		}
	}
}

// LatestEventTime returns the highest TimedHeader.MaxTime of the appends of partition p with from <= TS <
// before, or floor if that is higher. next is the offset at which those appends end.
//
// Event times mostly rise, so it goes from the newest append to the oldest, and the maxima in memory rule out
// most of the rest. It usually reads one or two runs, however long the log is.
func (v View) LatestEventTime(
	p record.PartitionID, from, before record.Micros, next, floor int64,
) (latest int64, _ error) {
	latest = floor
	add := func(e []byte) {
		if entryPartition(e) == p && from <= entryTS(e) && entryTS(e) < before {
			latest = max(latest, entryMaxTime(e))
		}
	}

	for _, block := range v.sorted {
		entry := func(i int) []byte { return entryAt(v.entries, int(block[i])) }
		i := sort.Search(len(block), func(i int) bool { return entryPartition(entry(i)) >= p })
		for ; i < len(block) && entryPartition(entry(i)) == p; i++ {
			add(entry(i))
		}
	}
	for i := len(v.sorted) * sortedBlockLen; i < len(v.entries)/entryLen; i++ {
		add(entryAt(v.entries, i))
	}

	for _, sealed := range slices.Backward(v.sealed) {
		if sealed.lastTS < from || sealed.firstTS >= before || !sealed.mayReach(p, latest+1) {
			continue
		}
		if millis, found := sealed.timeOf(p); found && from <= sealed.firstTS && sealed.lastTS < before {
			latest = millis
		} else if err := v.scanLaterRuns(sealed, p, next, &latest, add); err != nil {
			return 0, err
		}
	}
	return latest, nil
}

// scanLaterRuns passes to visit the runs that may have appends of partition p below the offset next, from the
// last to the first. It skips the runs without an event time after *latest, which visit may raise.
func (v View) scanLaterRuns(
	sealed *sealedSegment, p record.PartitionID, next int64, latest *int64, visit func(e []byte),
) error {
	t, err := v.tablesOf(sealed)
	if err != nil {
		return err
	}
	f, err := v.openIndex(sealed)
	if err != nil {
		return err
	}
	defer v.store.handles.release(f)

	r := newSortedReader(v, f, sealed, t)
	first, _ := t.runRange(p, 0)
	last, _ := t.runRange(p, next-1)
	for run := last; run >= first; run-- {
		if t.runs[run].maxTime <= *latest {
			continue
		}
		for i := run * runEntries; i < min((run+1)*runEntries, sealed.frames); i++ {
			e, err := r.entry(i)
			if err != nil {
				return err
			}
			visit(e)
		}
	}
	return nil
}

// ErrReadLimit means that a search has used up the reads that its caller allowed.
var ErrReadLimit = errors.New("the search has reached its limit of index reads")

// FirstReaching returns the first append that Appends would yield and that may have a record with an
// event time >= millis. No earlier append has such a record. The result may have none either, because
// Frame.MaxTime is only an upper bound.
//
// FirstReaching counts reads down: once for the call, and once for each read of an index file. Most
// calls read once or twice, however long the log is.
func (v View) FirstReaching(
	p record.PartitionID, from record.Micros, low, millis int64, reads *int,
) (first record.Header, found bool, err error) {
	if err := countRead(reads); err != nil {
		return first, false, err
	}

	s := &appendScan{view: v, partition: p, from: from, low: low, minTime: eventtime.Clamp(millis)}
	s.yield = func(h record.Header, _ error) bool {
		first = h
		found = true
		return false
	}

	i := sort.Search(len(v.sealed), func(i int) bool { return v.sealed[i].lastTS >= from })
	for _, sealed := range v.sealed[i:] {
		if !sealed.mayReach(p, s.minTime) {
			continue
		}
		if more, err := s.scanReachingRuns(sealed, reads); !more {
			return first, found, err
		}
	}
	s.scanOpen()
	return first, found, nil
}

// scanReachingRuns is like scanSealed, but skips the runs whose event times are all below s.minTime.
func (s *appendScan) scanReachingRuns(sealed *sealedSegment, reads *int) (more bool, err error) {
	var r *sortedReader
	t, err := s.view.tablesOf(sealed)
	if err != nil {
		return false, err
	}

	first, end := t.runRange(s.partition, s.low)
	for run := first; run < end; run++ {
		if t.runs[run].maxTime < s.minTime {
			continue
		}
		if err := countRead(reads); err != nil {
			return false, err
		}

		if r == nil {
			f, err := s.view.openIndex(sealed)
			if err != nil {
				return false, err
			}
			defer s.view.store.handles.release(f)
			r = newSortedReader(s.view, f, sealed, t)
		}

		for i := run * runEntries; i < min((run+1)*runEntries, sealed.frames); i++ {
			e, err := r.entry(i)
			if err != nil {
				return false, err
			}
			if entryPartition(e) == s.partition && s.reached(e) && !s.emit(e, sealed.seg) {
				return false, nil
			}
		}
	}
	return true, nil
}

func countRead(reads *int) error {
	if *reads <= 0 {
		return ErrReadLimit
	}
	*reads--
	return nil
}
