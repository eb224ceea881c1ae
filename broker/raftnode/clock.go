package raftnode

import (
	"time"

	"queen/internal/record"
)

// The limits of the log clock (contract R4, design invariant 1).
const (
	jumpThreshold    = 10 * time.Second // a wall clock further ahead than this has jumped
	jumpConfirmDelay = 60 * time.Second // how long a jump must persist to be accepted
)

// Clock decides which time a leader proposes. It reads no clock itself, and is not safe for
// concurrent use.
//
// It remembers one point: the value of the log clock at a monotonic moment. Two lines rise from
// this point: the floor at half the monotonic rate, and steady at the full rate. A proposal is the
// wall clock, with two exceptions:
//
//   - It is never below the floor: the log clock never runs slower than half the monotonic clock,
//     however far the wall clock was set back.
//   - If the wall clock is more than 10 s above steady, it has jumped. A jump is accepted once it
//     has lasted for 60 s. Until then the log clock follows steady, so that a jump which is
//     corrected leaves no trace. The first proposal of a process trusts the wall clock immediately,
//     because there is no monotonic time to compare with.
//
// Each proposal becomes the new point. So does an applied entry above the floor (it came from
// another leader, or its commands were spread over time). An applied entry below the floor does
// not: the time from proposal to apply must not slow the clock.
type Clock struct {
	last   record.Micros // reference point: log clock
	lastAt time.Duration // reference point: monotonic time

	started     bool          // forward jumps need confirmation from now on
	jumpPending bool          // a jump awaits confirmation
	jumpAt      time.Duration // monotonic moment of the jump
	jumpOffset  record.Micros // wall minus monotonic at that moment; a different value means another jump
}

// Applied records that the log clock has the value now, at the monotonic moment mono.
func (c *Clock) Applied(now record.Micros, mono time.Duration) {
	if now > c.floor(mono) {
		c.last = now
		c.lastAt = mono
	}
}

// Propose returns the time that the next entry carries, given the wall clock and the monotonic
// clock (time since any fixed moment of this process).
func (c *Clock) Propose(wall record.Micros, mono time.Duration) record.Micros {
	p := c.choose(wall, mono)
	c.started = true
	c.last = p
	c.lastAt = max(mono, c.lastAt)
	return p
}

func (c *Clock) choose(wall record.Micros, mono time.Duration) record.Micros {
	steady := c.last + micros(max(0, mono-c.lastAt))
	if !c.started || wall-steady <= micros(jumpThreshold) {
		c.jumpPending = false
		return max(wall, c.floor(mono))
	}
	off := wall - micros(mono)
	if !c.jumpPending || off-c.jumpOffset > micros(jumpThreshold) || c.jumpOffset-off > micros(jumpThreshold) {
		c.jumpPending = true
		c.jumpAt = mono
		c.jumpOffset = off
	}
	if mono-c.jumpAt < jumpConfirmDelay {
		return steady
	}
	c.jumpPending = false
	return wall
}

func (c *Clock) floor(mono time.Duration) record.Micros {
	return c.last + micros(max(0, mono-c.lastAt)/2)
}

func micros(d time.Duration) record.Micros { return record.Micros(d / time.Microsecond) }
