package retention

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"queen/stages/record"
)

// MaxGivenUp limits the given-up appends of a queue. Each retain command that removes records of the
// queue stores the whole list again, which is then about 200 KB.
const MaxGivenUp = 10_000

// Append names the records that one push wrote to one partition.
type Append struct {
	Partition record.PartitionID
	TS        record.Micros
	Base, End int64 // offsets; End is exclusive
}

// AppendOf returns the append that a header describes.
func AppendOf(h record.Header) Append {
	return Append{Partition: h.Partition, TS: h.TS, Base: h.Base, End: h.Base + int64(h.Count)}
}

// GivenUp lists the appends that an operator has given up, because no node could read them. Their
// headers stay in the log, but their bodies must never be read.
//
// Invariants: the list is sorted by partition and offset, and its appends do not overlap. A list is
// never modified, so a reader may keep it without a lock.
type GivenUp []Append

// With returns a new list that also has these appends. None of them may be in g already.
func (g GivenUp) With(appends []Append) GivenUp {
	all := slices.Concat(g, appends)
	slices.SortFunc(all, func(a, b Append) int {
		return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Base, b.Base))
	})
	return all
}

// from returns the rest of the list, beginning with the partition's first append that ends after an
// offset. If the partition has no such append, the result begins with a later partition.
func (g GivenUp) from(p record.PartitionID, offset int64) GivenUp {
	return g[sort.Search(len(g), func(i int) bool {
		return g[i].Partition > p || (g[i].Partition == p && g[i].End > offset)
	}):]
}

// Next returns the first given-up append of a partition that ends after an offset. If there is no
// such append, the result begins after all offsets.
func (g GivenUp) Next(p record.PartitionID, offset int64) Append {
	if rest := g.from(p, offset); len(rest) > 0 && rest[0].Partition == p {
		return rest[0]
	}
	return Append{Partition: p, Base: math.MaxInt64, End: math.MaxInt64}
}

// Has reports whether the record at an offset was given up.
func (g GivenUp) Has(p record.PartitionID, offset int64) bool {
	return g.Next(p, offset).Base <= offset
}

// Skip returns the first offset, at or after this one, that was not given up.
func (g GivenUp) Skip(p record.PartitionID, offset int64) int64 {
	for _, a := range g.from(p, offset) {
		if a.Partition != p || a.Base > offset {
			break
		}
		offset = a.End
	}
	return offset
}

// Count returns how many records with from <= offset < end were given up.
func (g GivenUp) Count(p record.PartitionID, from, end int64) (records int64) {
	for _, a := range g.from(p, from) {
		if a.Partition != p || a.Base >= end {
			break
		}
		records += min(a.End, end) - max(a.Base, from)
	}
	return records
}

// Within returns the appends whose timestamps are in a span.
func (g GivenUp) Within(span Span) GivenUp {
	return g.filter(func(ts record.Micros) bool { return span.From <= ts && ts < span.To })
}

func (g GivenUp) filter(keep func(record.Micros) bool) (kept GivenUp) {
	for _, a := range g {
		if keep(a.TS) {
			kept = append(kept, a)
		}
	}
	return kept
}

// Merged returns the list with each run of adjacent appends joined into one element, which has the
// timestamp of the run's first append.
func (g GivenUp) Merged() (runs []Append) {
	for _, a := range g {
		if n := len(runs); n > 0 && runs[n-1].Partition == a.Partition && runs[n-1].End == a.Base {
			runs[n-1].End = a.End
			continue
		}
		runs = append(runs, a)
	}
	return runs
}

// Records returns the number of records in all appends.
func (g GivenUp) Records() (records int64) {
	for _, a := range g {
		records += a.End - a.Base
	}
	return records
}
