package retention

import (
	"math"

	"queen/internal/record"
)

const (
	second = record.Micros(1_000_000)

	// holdSlack is the safety margin of a held queue: it keeps its records down to this far below
	// the pointer of the sink that it waits for (reference: the floor of the hold).
	holdSlack = 60 * second

	// Forever is a cut-off above every stamp. It is used for a deleted queue.
	Forever = record.Micros(math.MaxInt64)
)

// Rules are the retention options of a queue.
type Rules struct {
	Seconds int64  // records older than this are removed; 0: never
	MaxWait int64  // the same, but without regard to the hold; 0: never
	Hold    string // name of the sink that Seconds waits for; "": none
	HoldMax int64  // how long it waits at most, in seconds
}

// Any says whether the rules ever remove anything.
func (r Rules) Any() bool { return r.Seconds > 0 || r.MaxWait > 0 }

// Sink says how far a sink that has adopted the queue is, according to its rows.
type Sink struct {
	Name     string
	Position record.Micros // everything below is in the lake or was not wanted; record.Beginning: nothing is
	Open     Span          // the open window, which begins at Position; empty: none
	Wait     record.Micros // how long all kinds of retention wait for this sink (contract S10)
}

// Cutoff returns the stamp below which records are removed. end is the tEnd of the pointer of the
// sink for which the queue is held; known says whether there is one.
func (r Rules) Cutoff(now record.Micros, sinks []Sink, end record.Micros, known bool) record.Micros {
	cutoff := record.Micros(0)
	if r.Seconds > 0 {
		cutoff = ago(now, r.Seconds)
		if r.Hold != "" {
			floor := ago(now, r.HoldMax)
			if known {
				floor = max(floor, end-holdSlack)
			}
			cutoff = min(cutoff, floor)
		}
	}
	if r.MaxWait > 0 {
		cutoff = max(cutoff, ago(now, r.MaxWait))
	}
	return await(cutoff, sinks)
}

// await lowers a cut-off to the position of the slowest sink, but for each sink by no more than its
// Wait.
func await(cutoff record.Micros, sinks []Sink) record.Micros {
	least := cutoff
	for _, s := range sinks {
		least = min(least, max(s.Position, cutoff-s.Wait))
	}
	return max(least, 0)
}

// Frozen returns what must not be removed: the open windows of all sinks.
func Frozen(sinks []Sink) []Span {
	var frozen []Span
	for _, s := range sinks {
		if !s.Open.Empty() {
			frozen = append(frozen, s.Open)
		}
	}
	return frozen
}

// ago returns the stamp this many seconds before now, or 0 if that is before the epoch.
func ago(now record.Micros, seconds int64) record.Micros {
	if seconds > int64(now/second) {
		return 0
	}
	return now - record.Micros(seconds)*second
}
