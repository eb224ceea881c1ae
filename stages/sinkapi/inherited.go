package sinkapi

import (
	"slices"

	"queen/stages/record"
)

// Inherited describes the windows before a resumed Series that still belong to the queue's history.
//
// For example, a backup is taken during window 5, and the cluster is lost after window 8. The restored cluster
// repeats the offsets that followed the backup, and begins a series with window 9. Its history begins with window
// 1 as before, but excludes the rest of window 5, and the windows 6 to 8.
type Inherited struct {
	First uint64        `json:"first"` // the first window; 0 if the history begins with the series
	From  record.Micros `json:"from"`  // where that window starts
	// Since is the start of the first day that a lost cluster had not dropped from its table, or 0.
	Since    record.Micros `json:"since,omitempty"`
	Excluded Exclusions    `json:"excluded,omitempty"`
}

// Exclusion removes the windows First to Last from a history, with their checkpoints.
type Exclusion struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
	// The records of window First with a timestamp below KeepBefore stay in the history.
	KeepBefore record.Micros `json:"keepBefore,omitempty"`
}

// Exclusions are sorted, and do not overlap.
type Exclusions []Exclusion

// MaxExclusions limits the size of a commit pointer. A resume usually adds one Exclusion. Beyond
// the limit, the history begins after the oldest exclusion, which is dropped.
const MaxExclusions = 64

// Find returns the exclusion that covers window k.
func (e Exclusions) Find(k uint64) (_ Exclusion, found bool) {
	for _, x := range e {
		if x.First <= k && k <= x.Last {
			return x, true
		}
	}
	return Exclusion{}, false
}

// Skip returns the first window from k on that is not excluded as a whole.
func (e Exclusions) Skip(k uint64) uint64 {
	for _, x := range e {
		isPartial := k == x.First && x.KeepBefore != 0
		if x.First <= k && k <= x.Last && !isPartial {
			k = x.Last + 1
		}
	}
	return k
}

// History returns where the queue's history begins, and what it excludes.
func (s Series) History() Inherited {
	if s.Inherited.First != 0 {
		return s.Inherited
	}
	return Inherited{First: s.First, From: s.From}
}

// ResumedSeries returns the series that begins after the pointer, and continues a history. excluded must
// follow the exclusions of that history.
func (p Pointer) ResumedSeries(lake Location, history Inherited, excluded Exclusions) Series {
	history.Excluded = slices.Concat(history.Excluded, excluded)
	if excess := len(history.Excluded) - MaxExclusions; excess > 0 {
		history.First = history.Excluded[excess-1].Last + 1
		history.Excluded = history.Excluded[excess:]
	}

	s := p.NextSeries(lake, OriginResume)
	if history.Excluded.Skip(history.First) <= p.K {
		s.Inherited = history
	}
	return s
}
