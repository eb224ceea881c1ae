package retention

import (
	"math"

	"queen/stages/record"
)

const (
	second = record.Micros(1_000_000)

	// holdSlack is the margin of retentionSinkHold, as Queen MQ documents it. Records are kept from
	// this long before the sink's commit pointer onwards.
	holdSlack = 60 * second

	// Forever is a cutoff above every timestamp. It is used for a deleted queue.
	Forever = record.Micros(math.MaxInt64)
)

// Rules are the retention options of a queue.
type Rules struct {
	Seconds int64  // records older than this many seconds are removed; 0 means never
	MaxWait int64  // like Seconds, but ignores Hold
	Hold    string // the other rules remove only what this sink has committed; "" means no sink
	HoldMax int64  // the longest wait for that sink, in seconds outside pauses (see Clock)
	// ForHistory means that Hold is the hold which a history implies. It has no margin, because the
	// margin would keep the last records of a quiet queue for all of HoldMax. Its limit is HoldMax plus
	// Seconds or Completed, so a long retention cannot use up the wait.
	ForHistory bool

	// Records older than Completed seconds are removed if all consumer groups have completed them.
	// The groups have completed every record with a timestamp < CompletedBelow. If Completed is 0,
	// this rule is off.
	Completed      int64
	CompletedBelow record.Micros

	// The oldest records are removed while the queue has more than Bytes bytes. These are the
	// records with a timestamp < ExcessBelow. If Bytes is 0, this rule is off.
	Bytes       int64
	ExcessBelow record.Micros
}

// Enabled reports whether the rules ever remove anything.
func (r Rules) Enabled() bool { return r.HasLimit() || r.MaxWait > 0 }

// HasLimit reports whether any rule other than MaxWait is on.
func (r Rules) HasLimit() bool { return r.Seconds > 0 || r.Completed > 0 || r.Bytes > 0 }

// Sink is the progress of a sink on one queue, as recorded in the KV store.
type Sink struct {
	Name     string
	Position record.Micros // earlier records are in the lake or were skipped; initially record.Beginning
	Open     Span          // the open window, which begins at Position; empty means none
	Wait     record.Micros // how long all kinds of retention wait for this sink
	// Retired means that the sink is no longer registered to mirror the queue. Wait is then 0.
	// Losses are still recorded, so that the lake has no unexplained gap if the sink comes back.
	Retired bool
	// OverdueBelow is what Rules.ExcessBelow was one Wait ago. The wait for this sink is over for
	// the records below that timestamp.
	OverdueBelow record.Micros
}

// Cutoff returns the timestamp below which records are removed. end is where the last committed
// window of the sink r.Hold ends. end is valid only if known is true.
func (r Rules) Cutoff(clock Clock, sinks []Sink, end record.Micros, known bool) record.Micros {
	return max(r.cutoffByAge(clock, sinks, end, known), r.cutoffBySize(clock, sinks, end, known))
}

// cutoffBySize is Cutoff for the rule Bytes. Unlike a cutoff by age, ExcessBelow stands still when
// the pushes stop. So a margin below it would never shrink, and neither holdSlack nor a margin of
// one Wait can be used.
func (r Rules) cutoffBySize(clock Clock, sinks []Sink, end record.Micros, known bool) record.Micros {
	cutoff := r.ExcessBelow
	if r.Hold != "" {
		floor := r.holdFloor(clock)
		if known {
			floor = max(floor, end)
		}
		cutoff = min(cutoff, floor)
	}
	for _, s := range sinks {
		cutoff = min(cutoff, max(s.Position, s.OverdueBelow))
	}
	return cutoff
}

// cutoffByAge is Cutoff for the rules Seconds, Completed and MaxWait.
//
// A sink lowers the cutoff to its position, but by at most its Wait. For example, with a cutoff of
// 10:00 and a Wait of 10 minutes, a sink at 9:55 lowers the cutoff to 9:55, and a sink at 9:00
// lowers it to 9:50. After a pause, a sink also keeps what had not expired when its wait began.
func (r Rules) cutoffByAge(clock Clock, sinks []Sink, end record.Micros, known bool) record.Micros {
	expired := r.expiredBelow(clock, end, known)
	cutoff := expired
	for _, s := range sinks {
		overdue := min(expired-s.Wait, r.expiredBelow(clock.Rewind(s.Wait), end, known))
		cutoff = min(cutoff, max(s.Position, overdue))
	}
	return max(cutoff, 0)
}

// expiredBelow is cutoffByAge without the wait for sinks.
func (r Rules) expiredBelow(clock Clock, end record.Micros, known bool) record.Micros {
	cutoff := record.Micros(0)
	if r.Seconds > 0 {
		cutoff = secondsBefore(clock.Now, r.Seconds)
	}
	if r.Completed > 0 {
		cutoff = max(cutoff, min(secondsBefore(clock.Now, r.Completed), r.CompletedBelow))
	}

	if r.Hold != "" {
		floor := r.holdFloor(clock)
		if known {
			floor = max(floor, end-r.holdMargin())
		}
		cutoff = min(cutoff, floor)
	}

	if r.MaxWait > 0 {
		cutoff = max(cutoff, secondsBefore(clock.Now, r.MaxWait))
	}
	return cutoff
}

// holdMargin returns for how long before the commit pointer the hold keeps records.
func (r Rules) holdMargin() record.Micros {
	if r.ForHistory {
		return 0
	}
	return holdSlack
}

// holdFloor returns the timestamp below which the hold is over.
func (r Rules) holdFloor(clock Clock) record.Micros {
	limit := r.HoldMax
	if r.ForHistory {
		// An age beyond the epoch changes nothing, and could overflow.
		limit += min(max(r.Seconds, r.Completed, 0), int64(clock.Now/second))
	}
	return max(0, clock.Rewind(record.Micros(limit)*second).Now)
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

// secondsBefore returns the timestamp the given number of seconds before now, or 0 if that is
// before the epoch.
func secondsBefore(now record.Micros, seconds int64) record.Micros {
	if seconds > int64(now/second) {
		return 0
	}
	return now - record.Micros(seconds)*second
}
