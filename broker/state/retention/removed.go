// Package retention decides which records of a queue may be removed and tracks which have been. It
// computes timestamp spans as a pure function of queue options, sink positions and the log clock.
// The broker schedules retention, broker/state/retain.go applies the result to the state, and
// broker/state/reclaim.go to the segment files.
//
// A queue's log is ordered by timestamp and the oldest records go first, so the removed records are
// below a cutoff. The exception is a window with an open intent, which neither retention nor a
// delete may change (design invariant 2). When the cutoff passes such a window, the window's
// records are kept until the window is committed. Records removed before the intent was written are
// listed in the window's `lost` field, so every listing of the window is the same.
//
// Read this file, then rules.go.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package retention

import (
	"cmp"
	"slices"

	"queen/stages/record"
)

// Span is the range of timestamps From <= ts < To.
type Span struct{ From, To record.Micros }

// Empty reports whether the span contains no timestamp.
func (s Span) Empty() bool { return s.From >= s.To }

func (s Span) intersect(o Span) Span { return Span{From: max(s.From, o.From), To: min(s.To, o.To)} }

// Removed describes which records were removed from a queue: all records with a timestamp < Below,
// except the records within the spans in Kept.
//
// Invariants: the spans in Kept are sorted, are not empty, do not touch, and have To <= Below.
// Below only increases.
type Removed struct {
	Below record.Micros // 0 means nothing was ever removed
	Kept  []Span

	// GivenUp has the appends that are live by their timestamps, but that no node can read.
	GivenUp GivenUp

	// TimedFrom is the timestamp from which the event times of removed appends are kept, in their
	// partitions. It is 0 while only earlier builds have run retention, and is set once.
	TimedFrom record.Micros
}

// Live returns the spans that still exist within from <= ts < before, in order.
func (r Removed) Live(from, before record.Micros) []Span {
	var live []Span
	wanted := Span{From: from, To: before}
	for _, k := range r.Kept {
		if x := k.intersect(wanted); !x.Empty() {
			live = append(live, x)
		}
	}
	if x := (Span{From: r.Below, To: before}).intersect(wanted); !x.Empty() {
		live = append(live, x)
	}
	return live
}

// IsLive reports whether records with this timestamp still exist.
func (r Removed) IsLive(ts record.Micros) bool {
	return ts >= r.Below || contains(r.Kept, ts)
}

// Keeps reports whether an append still exists, and was not given up.
func (r Removed) Keeps(h record.Header) bool {
	return r.IsLive(h.TS) && !r.GivenUp.Has(h.Partition, h.Base)
}

func contains(spans []Span, ts record.Micros) bool {
	return slices.ContainsFunc(spans, func(s Span) bool { return s.From <= ts && ts < s.To })
}

// Removable returns, in order, the spans that Remove would remove with the same arguments.
func (r Removed) Removable(before record.Micros, frozen []Span) []Span {
	return subtract(r.Live(record.Beginning, before), frozen)
}

// Remove returns r after removing all records with a timestamp < before, except the records within
// the frozen spans.
func (r Removed) Remove(before record.Micros, frozen []Span) Removed {
	var kept []Span
	for _, k := range r.Kept {
		kept = append(kept, Span{From: max(k.From, before), To: k.To}) // the part at or above the new cutoff
	}
	for _, live := range r.Live(record.Beginning, before) {
		for _, f := range frozen {
			if x := live.intersect(f); !x.Empty() {
				kept = append(kept, x)
			}
		}
	}

	after := Removed{Below: max(r.Below, before), Kept: union(kept), TimedFrom: r.TimedFrom}
	after.GivenUp = r.GivenUp.filter(after.IsLive)
	return after
}

// subtract returns the parts of spans that overlap no span in others. spans must be sorted.
func subtract(spans, others []Span) []Span {
	for _, o := range union(others) {
		var rest []Span
		for _, s := range spans {
			for _, x := range []Span{{From: s.From, To: min(s.To, o.From)}, {From: max(s.From, o.To), To: s.To}} {
				if !x.Empty() {
					rest = append(rest, x)
				}
			}
		}
		spans = rest
	}
	return spans
}

// union sorts spans and merges those that touch.
func union(spans []Span) []Span {
	spans = slices.DeleteFunc(slices.Clone(spans), Span.Empty)
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.From, b.From) })
	var out []Span
	for _, s := range spans {
		if n := len(out); n > 0 && s.From <= out[n-1].To {
			out[n-1].To = max(out[n-1].To, s.To)
			continue
		}
		out = append(out, s)
	}
	return out
}
