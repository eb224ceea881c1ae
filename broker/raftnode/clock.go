package raftnode

import (
	"slices"
	"time"

	"queen/stages/record"
)

// The log clock is the time that the entries of the log carry. These limits say how it follows the
// wall clock. The log clock never goes back, so if it follows a wrong jump, that cannot be undone
// (design invariant 1).
const (
	jumpThreshold   = 10 * time.Second // a wall clock further ahead than this has jumped
	jumpAcceptDelay = 60 * time.Second // how long a jump must persist to be accepted
)

// confirmationLifetime is how long JumpLimit.Confirmed is valid: the confirmed day and the next, so
// that a date which the operator copies shortly before midnight still works.
const confirmationLifetime = 48 * time.Hour

// JumpLimit says which forward jumps of the wall clock need the operator's confirmation. The log
// clock never goes back, so following a wrong date cannot be undone: retention removes records
// early, and all later timestamps are wrong.
type JumpLimit struct {
	Max time.Duration // the largest jump that needs no confirmation; 0 means no limit
	// Confirmed is the start of the day that the operator has confirmed as today, or zero. It
	// allows a jump only to that day or the next. So a setting that the operator forgets to remove
	// allows no later jumps.
	Confirmed time.Time
	// NoDelay accepts a jump within the limit at once, without waiting for a correction.
	NoDelay bool
}

func (l JumpLimit) confirms(wall record.Micros) bool {
	t := wall.Time()
	return !t.Before(l.Confirmed) && t.Before(l.Confirmed.Add(confirmationLifetime))
}

// MajorityTime returns the time nearest to t that the wall clocks of the voters support: a majority of
// them has reached it, and a majority has not passed it. clocks has the voters that have answered, and
// gets sorted. The result is t if they are fewer than quorum.
//
// With three clocks of three, the result is the middle one. With two of three, nobody can tell which
// clock is right, so any t between the two stays as it is.
func MajorityTime(t record.Micros, clocks []record.Micros, quorum int) record.Micros {
	if len(clocks) < quorum {
		return t
	}
	slices.Sort(clocks)
	reached := clocks[len(clocks)-quorum]
	notPassed := clocks[quorum-1]
	return min(max(t, reached), notPassed)
}

// Clock decides which time a leader proposes. It reads no clock itself, and is not safe for
// concurrent use. The "wall clock" that it gets is that of a majority of the voters (Node.majorityWall).
//
// Clock remembers one reference point: the value of the log clock at some moment of the monotonic
// clock. From that point it extrapolates two values: "steady" advances at the rate of the monotonic
// clock, and "floor" at half that rate. Clock proposes the wall clock, with three exceptions:
//
//   - A proposal is never below the floor. So the log clock never runs slower than half the
//     monotonic clock, however far the wall clock was set back.
//   - If the wall clock is more than 10 s above steady, the wall clock has jumped. A jump is
//     accepted after it has lasted for 60 s. Until then the log clock follows steady, so that a
//     jump which is corrected leaves no trace. A process that has not seen the log clock run
//     trusts the wall clock immediately, because the whole cluster may have been off.
//   - Within one term, the log clock gains at most Limit.Max on the monotonic clock. With a limit
//     of 30 days, the log clock follows one jump of 20 days but not a second jump. Beyond the limit
//     the log clock follows steady, until the wall clock is corrected or the operator confirms the
//     date.
//
// Each proposal becomes the new reference point. An applied entry above the floor also becomes the
// reference point: either it came from another leader, or the state machine moved the log clock
// ahead to give its commands distinct timestamps. An applied entry below the floor is ignored.
// Otherwise the delay between proposing and applying an entry would slow the clock.
type Clock struct {
	Limit JumpLimit

	last   record.Micros // reference point: log clock
	lastAt time.Duration // reference point: monotonic time
	// baseOffset is the lowest value of log clock minus monotonic clock since the term began or the
	// date was confirmed. Limit.Max counts from this value.
	baseOffset  record.Micros
	seenRunning bool // this process has advanced the log clock, or has seen a leader do so

	jumpPending bool          // a jump has not lasted for jumpAcceptDelay yet
	jumpAt      time.Duration // monotonic moment of the jump
	jumpOffset  record.Micros // wall minus monotonic clock at jumpAt; changes with another jump
}

// Applied records that the log clock had the value now when the monotonic clock read mono.
func (c *Clock) Applied(now record.Micros, mono time.Duration) {
	if now > c.floor(mono) {
		c.last = now
		c.lastAt = mono
	}
}

// MarkRunning records that a leader is advancing the log clock now. A wall clock that is far ahead
// of the log clock has therefore jumped; the gap cannot come from downtime of the cluster.
func (c *Clock) MarkRunning() { c.seenRunning = true }

// BeginTerm prepares the clock of a new leader, which has applied all earlier entries. It returns
// false if the node must not lead. That happens if the wall clock is more than Limit.Max ahead of
// the log clock, and this process has never seen a leader advance the log clock. Then only the
// operator knows whether the date is wrong or the cluster was off.
func (c *Clock) BeginTerm(wall record.Micros, mono time.Duration) bool {
	c.baseOffset = c.steady(mono) - micros(mono)
	if c.seenRunning {
		return true
	}
	emptyLog := c.last == 0
	if !emptyLog && c.ExceedsLimit(wall, mono) {
		return false
	}
	c.baseOffset = max(c.baseOffset, wall-micros(mono)) // downtime does not count against later jumps
	return true
}

// ExceedsLimit reports whether the wall clock is too far ahead for the leader to follow it.
func (c *Clock) ExceedsLimit(wall record.Micros, mono time.Duration) bool {
	gain := wall - micros(mono) - c.baseOffset
	return c.Limit.Max > 0 && gain > micros(c.Limit.Max) && !c.Limit.confirms(wall)
}

// Propose returns the time that the next entry carries, given the wall clock and the monotonic
// clock (time since any fixed moment of this process).
func (c *Clock) Propose(wall record.Micros, mono time.Duration) record.Micros {
	p := c.choose(wall, mono)
	offset := p - micros(mono)
	if offset < c.baseOffset || c.Limit.confirms(p) {
		c.baseOffset = offset
	}
	c.seenRunning = true
	c.last = p
	c.lastAt = max(mono, c.lastAt)
	return p
}

func (c *Clock) choose(wall record.Micros, mono time.Duration) record.Micros {
	steady := c.steady(mono)
	if c.ExceedsLimit(wall, mono) {
		c.jumpPending = false
		return steady
	}
	if !c.seenRunning || c.Limit.NoDelay || wall-steady <= micros(jumpThreshold) {
		c.jumpPending = false
		return max(wall, c.floor(mono))
	}

	off := wall - micros(mono)
	if !c.jumpPending || off-c.jumpOffset > micros(jumpThreshold) || c.jumpOffset-off > micros(jumpThreshold) {
		c.jumpPending = true
		c.jumpAt = mono
		c.jumpOffset = off
	}
	if mono-c.jumpAt < jumpAcceptDelay {
		return steady
	}

	c.jumpPending = false
	return wall
}

func (c *Clock) steady(mono time.Duration) record.Micros {
	return c.last + micros(max(0, mono-c.lastAt))
}

func (c *Clock) floor(mono time.Duration) record.Micros {
	return c.last + micros(max(0, mono-c.lastAt)/2)
}

func micros(d time.Duration) record.Micros { return record.Micros(d / time.Microsecond) }
