package retention

import (
	"slices"

	"queen/stages/record"
)

// maxPauses limits the pauses that a Clock remembers. The cluster runs for at least a second
// between two pauses, so the newest 1,024 cover more than the default wait of 11 minutes.
const maxPauses = 1024

// Clock is the log clock, and the pauses in which the cluster did not run.
//
// Records expire by the log clock, which follows the wall clock. But a sink cannot work while all
// nodes are down, while there is no quorum, or in the time that a jump of the wall clock skips. So
// every wait for a sink counts only the time outside the pauses. A pause neither uses up a wait nor
// starts it again: after 4 of 11 minutes and a day of downtime, 7 minutes are left.
type Clock struct {
	Now    record.Micros
	Pauses []Span // oldest first; they do not overlap, and end at or before Now
}

// AddPause appends a pause to pauses, and drops the oldest pause if there are too many.
func AddPause(pauses []Span, pause Span) []Span {
	return append(pauses[max(0, len(pauses)+1-maxPauses):], pause)
}

// Rewind returns the clock as it was when a wait began that is over now. Its Now is negative if the
// wait is longer than the clock has run.
func (c Clock) Rewind(wait record.Micros) Clock {
	c.Now -= wait
	for _, pause := range slices.Backward(c.Pauses) {
		if pause.To <= c.Now {
			break
		}
		c.Now -= pause.To - pause.From
		c.Pauses = c.Pauses[:len(c.Pauses)-1]
	}
	return c
}
