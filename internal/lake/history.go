package lake

import (
	"cmp"
	"slices"

	"queen/stages/record"
)

// partitionProgress is how far a partition has been read.
type partitionProgress struct {
	next int64 // offset that comes next
	ts   record.Micros
}

// history is the state that an audit carries from one window of a queue to the next.
type history struct {
	end, begin record.Micros // end of the last window; start of the first
	partitions map[string]*partitionProgress
	// lost holds, by partition, the lost ranges that no record has followed yet. They must be
	// remembered across windows: a range is listed in the window of its first lost record, and the
	// partition's next record may come many windows later.
	lost map[string][]LostRange
	// lateStarts holds the first record of each partition that begins above offset 0 without the
	// earlier offsets being listed as lost.
	lateStarts map[string]Row
	compare    *comparison // nil without a log
}

// newHistory returns the history of a log whose first window comes after end.
func newHistory(end record.Micros) *history {
	return &history{
		end:        end,
		begin:      end,
		partitions: map[string]*partitionProgress{},
		lost:       map[string][]LostRange{},
		lateStarts: map[string]Row{},
	}
}

func (h *history) addLost(ranges []LostRange) {
	for _, l := range ranges {
		h.lost[l.Partition] = append(h.lost[l.Partition], l)
	}
}

// skipLost returns the offset at which a partition continues after the lost ranges that begin at
// from. It goes no further than limit.
//
// A queue that is deleted and created again repeats its offsets, and a range does not say which
// incarnation it belongs to. So a range counts only if it begins exactly where the previous one
// ends: the loss of 5 to 99 in an old incarnation does not explain a gap from 10 to 19 in a new
// one.
func (h *history) skipLost(partition string, from, limit int64) int64 {
	ranges := h.lost[partition]
	slices.SortFunc(ranges, func(a, b LostRange) int { return cmp.Compare(a.From, b.From) })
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

// dropPassedLosses forgets the lost ranges that can no longer explain a gap, because the window m
// has a later record of their partition. For each partition with records in m, that leaves only m's
// own ranges after the partition's last record.
func (h *history) dropPassedLosses(m *Manifest) {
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
