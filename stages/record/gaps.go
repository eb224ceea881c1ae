package record

import "slices"

// Gap is a range of a partition's offsets, From <= offset < To, that contains no record. A cluster that
// continues from a lake leaves a gap, so that it repeats no offset of the lost cluster.
type Gap struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

// Gaps are the gaps of one partition. They are sorted, and neither overlap nor adjoin. A Gaps value
// is immutable.
type Gaps []Gap

// MaxGaps is how many gaps a partition stores. The offsets of older gaps count as records when a
// consumer's lag is computed.
const MaxGaps = 32

// Add returns the list with a new gap added. The new gap must not end before any existing gap.
func (g Gaps) Add(next Gap) Gaps {
	for len(g) > 0 && g[len(g)-1].To >= next.From {
		next.From = min(next.From, g[len(g)-1].From)
		g = g[:len(g)-1]
	}
	return append(slices.Clone(g[max(len(g)-MaxGaps+1, 0):]), next)
}

// Skip returns the end of the gap that contains an offset, or the offset itself if no gap does.
func (g Gaps) Skip(offset int64) int64 {
	for _, gap := range g {
		if gap.From <= offset && offset < gap.To {
			return gap.To
		}
	}
	return offset
}

// EndAt reports whether an offset is the first after a gap.
func (g Gaps) EndAt(offset int64) bool {
	return slices.ContainsFunc(g, func(gap Gap) bool { return gap.To == offset })
}

// InRange reports whether a consumer may fetch at an offset, if the partition's earliest offset is start. If
// start is the end of a gap, an older offset is in range too, and the consumer skips to start. Otherwise a consumer
// that resets its offset to the end would miss the records that follow the gap.
func (g Gaps) InRange(offset, start int64) bool {
	return offset >= start || (offset >= 0 && g.EndAt(start))
}

// Records returns how many offsets with from <= offset < to are outside the gaps. It is 0 if to <= from.
func (g Gaps) Records(from, to int64) int64 {
	records := max(to-from, 0)
	for _, gap := range g {
		records -= max(min(to, gap.To)-max(from, gap.From), 0)
	}
	return records
}
