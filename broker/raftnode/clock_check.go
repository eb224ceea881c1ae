package raftnode

import (
	"context"
	"fmt"
	"time"

	"queen/stages/record"
)

const (
	clockCheckInterval = 5 * time.Second
	clockWarnInterval  = 10 * time.Minute // between two warnings about the clock
	// clockAheadThreshold is how far the log clock may be ahead of the wall clock without a
	// warning. The alert QueenLogClockAhead has the same threshold.
	clockAheadThreshold = 30 * time.Second
)

// beginClockTerm fails if this node must not lead until the operator confirms the date. The check
// runs after an election, because only then is the node's log known to be current. A follower that
// was off for 40 days has an old log, although nothing is wrong with its clock.
func (n *Node) beginClockTerm() error {
	wall := record.MicrosOf(n.opts.Now())
	mono := n.opts.Elapsed()
	n.clockMu.Lock()
	ok := n.clock.BeginTerm(wall, mono)
	n.clockMu.Unlock()
	if ok {
		return nil
	}
	return fmt.Errorf("the wall clock (%s) is more than %g days ahead of the log clock (%s): %s",
		formatTime(wall), n.opts.JumpLimit.Max.Hours()/24, formatTime(n.fsm.state.Now()), confirmAdvice(wall))
}

// watchClock warns for as long as the log clock and the wall clock disagree.
func (n *Node) watchClock(ctx context.Context) {
	timer := time.NewTimer(clockCheckInterval)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		logClock := n.fsm.state.Now()
		wall := record.MicrosOf(n.opts.Now())
		warning := n.clockWarning(logClock, wall)
		if warning == "" {
			timer.Reset(clockCheckInterval)
			continue
		}
		n.opts.Log.Warn().Str("log_clock", formatTime(logClock)).Str("wall_clock", formatTime(wall)).Msg(warning)
		timer.Reset(clockWarnInterval)
	}
}

// clockWarning returns what is wrong with the clocks, or "" if nothing is.
func (n *Node) clockWarning(logClock, wall record.Micros) string {
	mono := n.opts.Elapsed()
	n.clockMu.Lock()
	defer n.clockMu.Unlock()
	switch {
	case logClock.Sub(wall) > clockAheadThreshold:
		return "the log clock is ahead of the wall clock: check the clocks of all nodes"
	case n.IsLeader() && n.clock.ExceedsLimit(wall, mono):
		return "the wall clock jumped too far ahead, and the log clock does not follow it: " + confirmAdvice(wall)
	}
	return ""
}

func confirmAdvice(wall record.Micros) string {
	return "correct this machine's clock, or, if its date is right, restart with QUEEN_CONFIRM_CLOCK_DATE=" +
		wall.Time().Format(time.DateOnly) + " (retention then removes what has expired by that date)"
}

func formatTime(t record.Micros) string { return t.Time().Format(time.RFC3339) }
