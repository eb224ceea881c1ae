package audit

import (
	"cmp"
	"math"
	"slices"

	"queen/internal/lake"
	"queen/stages/record"
)

// partitionProgress is how far a partition has been read.
type partitionProgress struct {
	next int64 // offset that comes next
	ts   record.Micros
}

// minContinuedOffset is the lowest offset at which a cluster continues a queue from its lake.
const minContinuedOffset = 1_000_000_000

// lateStart is the first record of a partition that does not begin at offset 0.
type lateStart struct {
	lake.Row
	from int64 // the offsets from here up to the record are listed as lost
}

// history is the state that an audit carries from one window of a queue to the next.
type history struct {
	end, begin record.Micros // the end of the last window, and the start of the first window
	partitions map[string]*partitionProgress
	// lost holds the ranges of offsets that manifests list as lost, by partition. A range stays
	// here until a later record of the partition has been read. The range is listed in the window
	// of its first lost record, and the partition's next record may come many windows later.
	lost map[string][]lake.LostRange
	// lateStarts holds a partition's first record in the lake, if that record's offset is above 0
	// and the earlier offsets are not listed as lost.
	lateStarts map[string]lateStart
	// lowest is the lowest offset at which a partition has begun.
	lowest  int64
	compare *comparison // nil without a log
}

// newHistory returns an empty history. The next window must not start before the time end.
func newHistory(end record.Micros) *history {
	return &history{
		end:        end,
		begin:      end,
		partitions: map[string]*partitionProgress{},
		lost:       map[string][]lake.LostRange{},
		lateStarts: map[string]lateStart{},
		lowest:     math.MaxInt64,
	}
}

func (h *history) addLost(ranges []lake.LostRange) {
	for _, l := range ranges {
		h.lost[l.Partition] = append(h.lost[l.Partition], l)
	}
}

// skipLost returns the offset at which a partition continues, after skipping the lost ranges that
// begin at the offset from. The result is at most limit.
//
// A queue that is deleted and created again repeats its offsets, and a range does not say whether
// it belongs to the old or the new queue. So a range counts only if it begins exactly where the
// previous range ends. For example, the loss of offsets 5 to 99 in the old queue does not explain a
// gap from 10 to 19 in the new queue.
func (h *history) skipLost(partition string, from, limit int64) int64 {
	ranges := h.lost[partition]
	slices.SortFunc(ranges, func(a, b lake.LostRange) int { return cmp.Compare(a.From, b.From) })
	reached := map[int64]bool{from: true}
	furthest := from
	for _, l := range ranges {
		if reached[l.From] && l.To < limit {
			reached[l.To+1] = true
			furthest = max(furthest, l.To+1)
		}
	}
	return furthest
}

// lostSince returns where the lost ranges that lead up to a record begin, or the record's offset if there are none.
func (h *history) lostSince(row lake.Row) int64 {
	ranges := h.lost[row.Partition]
	slices.SortFunc(ranges, func(a, b lake.LostRange) int { return cmp.Compare(b.From, a.From) })
	from := row.Offset
	for _, l := range ranges {
		if l.To+1 == from {
			from = l.From
		}
	}
	return from
}

// mayRestartAt reports whether a partition of a continued queue may begin again at an offset. All partitions of
// such a queue begin at the same high offset. The lake does not name it, but no record has a lower one.
func (h *history) mayRestartAt(offset int64) bool {
	return minContinuedOffset <= offset && offset <= h.lowest
}

// dropPassedLosses forgets the lost ranges that can no longer explain a gap, because the window m
// has a later record of their partition. If a partition has records in m, a range is kept only if m
// lists the range and it comes after those records.
func (h *history) dropPassedLosses(m *lake.Manifest) {
	hasRecords := func(partition string) bool {
		at := h.partitions[partition]
		return at != nil && at.ts >= m.Start
	}

	for partition := range h.lost {
		if hasRecords(partition) {
			delete(h.lost, partition)
		}
	}

	for _, l := range m.Lost {
		if hasRecords(l.Partition) && l.From >= h.partitions[l.Partition].next {
			h.lost[l.Partition] = append(h.lost[l.Partition], l)
		}
	}
}
