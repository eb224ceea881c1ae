package retention

import (
	"math"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

const (
	second = record.Micros(1_000_000)

	// Forever is a cutoff above every timestamp. It is used for a deleted queue.
	Forever = record.Micros(math.MaxInt64)

	// Unlimited is the limit of an Exemption that never ends. It is more seconds than any
	// clock shows, and small enough to be added to another limit.
	Unlimited = math.MaxInt64 / 4
)

// Rules are the retention options of a queue.
type Rules struct {
	Seconds int64 // records older than this many seconds are removed; 0 means never
	MaxWait int64 // like Seconds, but ignores every Exemption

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

// Exemption keeps the records that a sink has not mirrored from all rules except MaxWait.
type Exemption struct {
	From record.Micros // records with this timestamp or a later one are kept
	// Margin extends the exemption to this long before From, for the rules by age. It cannot apply
	// to Bytes, whose cutoff stands still when the pushes stop.
	Margin record.Micros
	// The exemption ends when a record is this many seconds old, outside pauses (see Clock). AgeLimit
	// applies to the rules Seconds and Completed, and SizeLimit to Bytes.
	AgeLimit, SizeLimit int64
}

// Sink is the progress of a sink on one queue, as recorded in the KV store.
type Sink struct {
	Name     string
	Position record.Micros // earlier records are in the lake or were skipped; initially record.Beginning
	Open     Span          // the open window, which begins at Position; empty means none
	Wait     record.Micros // how long retention waits for this sink where no Exemption applies
	// Relation says whether the sink owes the queue's records. If it does not, Wait is 0. Losses are still
	// recorded, so that the lake has no unexplained gap if the sink comes back.
	Relation sinkstate.Relation
	// Rewound means that the queue waits to be mirrored again from Position.
	Rewound bool
	// OverdueBelow is what Rules.ExcessBelow was one Wait ago. The wait for this sink is over for
	// the records below that timestamp.
	OverdueBelow record.Micros
}

// Cutoff returns the timestamp below which records are removed.
func (r Rules) Cutoff(clock Clock, sinks []Sink, exemptions []Exemption) record.Micros {
	under := func(e Exemption) record.Micros {
		return max(r.cutoffByAge(clock, sinks, e), r.cutoffBySize(clock, sinks, e))
	}
	cutoff := under(Exemption{From: Forever})
	for _, e := range exemptions {
		cutoff = min(cutoff, under(e))
	}
	return cutoff
}

// cutoffBySize is Cutoff for the rule Bytes. Unlike a cutoff by age, ExcessBelow stands still when
// the pushes stop. So a margin of one Wait below it would never shrink, and cannot be used.
func (r Rules) cutoffBySize(clock Clock, sinks []Sink, e Exemption) record.Micros {
	cutoff := min(r.ExcessBelow, max(e.From, exemptionFloor(clock, e.SizeLimit)))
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
func (r Rules) cutoffByAge(clock Clock, sinks []Sink, e Exemption) record.Micros {
	expired := r.expiredBelow(clock, e)
	cutoff := expired
	for _, s := range sinks {
		overdue := min(expired-s.Wait, r.expiredBelow(clock.Rewind(s.Wait), e))
		cutoff = min(cutoff, max(s.Position, overdue))
	}
	return max(cutoff, 0)
}

// expiredBelow is cutoffByAge without the wait for sinks.
func (r Rules) expiredBelow(clock Clock, e Exemption) record.Micros {
	cutoff := record.Micros(0)
	if r.Seconds > 0 {
		cutoff = secondsBefore(clock.Now, r.Seconds)
	}
	if r.Completed > 0 {
		cutoff = max(cutoff, min(secondsBefore(clock.Now, r.Completed), r.CompletedBelow))
	}
	cutoff = min(cutoff, max(max(e.From, 0)-e.Margin, exemptionFloor(clock, e.AgeLimit)))

	if r.MaxWait > 0 {
		cutoff = max(cutoff, secondsBefore(clock.Now, r.MaxWait))
	}
	return cutoff
}

// exemptionFloor returns the timestamp below which an exemption with a limit of some seconds is over.
func exemptionFloor(clock Clock, limit int64) record.Micros {
	if limit > int64(clock.Now/second) { // the product could overflow
		return 0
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
