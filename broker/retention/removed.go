// Package retention decides which records of a queue may be removed, and remembers which were. It
// is pure: it computes spans of stamps from options, positions of sinks and the log clock.
// broker/state/retain.go applies the result to rows, broker/state/reclaim.go to files, and
// broker/retain.go decides when to ask.
//
// A queue's log is in stamp order and retention goes by age, so the removed records are those below
// one stamp. There is one exception: a window whose intent is open does not change, whatever
// retention or a delete demands (design invariant 2). When the stamp moves past such a window, the
// window is kept as an island until its pointer has moved. Records may have been removed from the
// window before its intent came. They are listed in its `lost`, and nothing is removed while it is
// open, so every listing of it is the same.
//
// Read this file, then rules.go.
package retention

import (
	"cmp"
	"slices"

	"queen/internal/record"
)

// Span is the range of stamps From <= ts < To.
type Span struct{ From, To record.Micros }

// Empty says whether the span contains no stamp.
func (s Span) Empty() bool { return s.From >= s.To }

func (s Span) and(o Span) Span { return Span{From: max(s.From, o.From), To: min(s.To, o.To)} }

// Removed says what was removed from a queue: all stamps below Below, except those in the spans of
// Kept.
//
// Invariant: the spans of Kept are not empty, are in order, do not touch, and end at or below
// Below. Below only rises.
type Removed struct {
	Below record.Micros // 0: nothing was ever removed
	Kept  []Span
}

// Live returns the spans that still exist within from <= ts < before, in order.
func (r Removed) Live(from, before record.Micros) []Span {
	var live []Span
	wanted := Span{From: from, To: before}
	for _, k := range r.Kept {
		if x := k.and(wanted); !x.Empty() {
			live = append(live, x)
		}
	}
	if x := (Span{From: r.Below, To: before}).and(wanted); !x.Empty() {
		live = append(live, x)
	}
	return live
}

// Has says whether records with this stamp still exist.
func (r Removed) Has(ts record.Micros) bool {
	return ts >= r.Below || holds(r.Kept, ts)
}

func holds(spans []Span, ts record.Micros) bool {
	return slices.ContainsFunc(spans, func(s Span) bool { return s.From <= ts && ts < s.To })
}

// Go returns the spans that will be removed, in order, if everything below before is removed except
// what is frozen.
func (r Removed) Go(before record.Micros, frozen []Span) []Span {
	return without(r.Live(record.Beginning, before), frozen)
}

// Remove returns the state after that removal.
func (r Removed) Remove(before record.Micros, frozen []Span) Removed {
	var kept []Span
	for _, k := range r.Kept {
		kept = append(kept, Span{From: max(k.From, before), To: k.To}) // the part of an island above the new cut-off
	}
	for _, live := range r.Live(record.Beginning, before) {
		for _, f := range frozen {
			if x := live.and(f); !x.Empty() {
				kept = append(kept, x)
			}
		}
	}
	out := Removed{Below: max(r.Below, before), Kept: union(kept)}
	return out
}

// without returns the parts of spans that are in none of others. spans must be in order.
func without(spans, others []Span) []Span {
	for _, o := range union(others) {
		var rest []Span
		for _, s := range spans {
			for _, x := range []Span{{s.From, min(s.To, o.From)}, {max(s.From, o.To), s.To}} {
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
