package record

import (
	"cmp"
	"slices"
	"sort"
	"strings"
)

// Run names the records of a partition that have one timestamp and the offsets From <= offset <= To. A partition
// that is created again repeats its offsets, so only the timestamp makes the name of a record unique.
type Run struct {
	Partition string `json:"partition"`
	TS        Micros `json:"ts"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}

// RunBytes is about the memory of a Run in a list, without the name of its partition.
const RunBytes = 40

// compareAppends orders the appends that two runs belong to.
func compareAppends(a, b Run) int {
	if a.TS != b.TS {
		return cmp.Compare(a.TS, b.TS)
	}
	return strings.Compare(a.Partition, b.Partition)
}

// Runs is a set of records. The runs are sorted by timestamp, partition and offset, and neither overlap nor adjoin.
// No method changes its receiver.
type Runs []Run

// NewRuns returns the set of the records in a list of runs, which may be in any order and may overlap. It reuses
// the memory of list.
func NewRuns(list []Run) Runs {
	slices.SortFunc(list, func(a, b Run) int { return cmp.Or(compareAppends(a, b), cmp.Compare(a.From, b.From)) })
	set := list[:0]
	for _, r := range list {
		set = AppendRun(set, r)
	}
	return set
}

// AppendRun appends a run to a list, or extends the last run of the list if the two overlap or adjoin.
func AppendRun(list []Run, r Run) []Run {
	if n := len(list); n > 0 {
		last := &list[n-1]
		if compareAppends(*last, r) == 0 && last.From <= r.From && r.From-1 <= last.To {
			last.To = max(last.To, r.To)
			return list
		}
	}
	return append(list, r)
}

// Records returns the number of records.
func (s Runs) Records() (n int64) {
	for _, r := range s {
		n += r.To - r.From + 1
	}
	return n
}

// from returns the runs that do not end before the first record of r.
func (s Runs) from(r Run) Runs {
	return s[sort.Search(len(s), func(i int) bool {
		return cmp.Or(compareAppends(s[i], r), cmp.Compare(s[i].To, r.From)) >= 0
	}):]
}

// Has reports whether the set contains a record.
func (s Runs) Has(partition string, ts Micros, offset int64) bool {
	r := Run{Partition: partition, TS: ts, From: offset}
	rest := s.from(r)
	return len(rest) > 0 && compareAppends(rest[0], r) == 0 && rest[0].From <= offset
}

// Between returns the records with from <= timestamp < before.
func (s Runs) Between(from, before Micros) Runs {
	first := sort.Search(len(s), func(i int) bool { return s[i].TS >= from })
	end := sort.Search(len(s), func(i int) bool { return s[i].TS >= before })
	return slices.Clip(s[first:max(first, end)])
}

// Union returns the records that are in either set.
func (s Runs) Union(other Runs) Runs { return NewRuns(slices.Concat(s, other)) }

// Minus returns the records that are not in other.
func (s Runs) Minus(other Runs) (rest Runs) {
	for _, r := range s {
		for _, o := range other.from(r) {
			if compareAppends(o, r) != 0 || o.From > r.To {
				break
			}
			if o.From > r.From {
				rest = append(rest, Run{Partition: r.Partition, TS: r.TS, From: r.From, To: o.From - 1})
			}
			r.From = o.To + 1
		}
		if r.From <= r.To {
			rest = append(rest, r)
		}
	}
	return rest
}

// ByPartition returns the records of each partition.
func (s Runs) ByPartition() map[string]Runs {
	sets := map[string]Runs{}
	for _, r := range s {
		sets[r.Partition] = append(sets[r.Partition], r)
	}
	return sets
}
