package raftnode

import (
	"context"
	"fmt"
	"time"

	"queen/internal/base/retry"
	"queen/stages/record"
)

// ClockTolerance is how far two clocks may differ without a warning.
const ClockTolerance = 30 * time.Second

const (
	clockPollInterval  = time.Second // how often a leader asks the voters for their clocks
	clockCheckInterval = 5 * time.Second
	clockWarnInterval  = 10 * time.Minute // between two warnings about the clock
)

// clockOf returns what a voter's clock reads now, given this node's wall clock and monotonic clock. A
// difference that the delay of the answer could explain does not count. So the log clock follows the
// leader's own clock exactly, as long as a majority is within a second of it.
func clockOf(r voterReport, wall record.Micros, mono time.Duration) record.Micros {
	theirs := r.Wall + micros(mono-r.at)
	if theirs.Sub(wall).Abs() <= pollTimeout {
		return wall
	}
	return theirs
}

// majorityWall returns the wall clock that the log clock may follow. Unless the clocks of a majority say
// otherwise, that is the log clock itself, running at its normal rate. The caller holds clockMu.
func (n *Node) majorityWall(mono time.Duration) record.Micros {
	wall := record.MicrosOf(n.opts.Now())
	if n.opts.Cluster == nil {
		return wall
	}
	clocks := make([]record.Micros, 0, 8)
	for id, report := range n.voterClocks.answers {
		if id == n.opts.NodeID {
			clocks = append(clocks, wall)
		} else {
			clocks = append(clocks, clockOf(report, wall, mono))
		}
	}
	return MajorityTime(n.clock.steady(mono), clocks, n.voterClocks.quorum())
}

// nextTime returns the time of the next entry.
func (n *Node) nextTime() record.Micros {
	n.clockMu.Lock()
	defer n.clockMu.Unlock()
	mono := n.opts.Elapsed()
	return n.clock.Propose(n.majorityWall(mono), mono)
}

// EstimateTime returns the time that an entry would get if it were proposed now. Unlike the log clock of
// the state, the result also advances between two entries.
func (n *Node) EstimateTime() record.Micros {
	applied := n.fsm.state.Now()
	n.clockMu.Lock()
	defer n.clockMu.Unlock()
	mono := n.opts.Elapsed()
	scratch := n.clock
	return max(scratch.Propose(n.majorityWall(mono), mono), applied)
}

func (n *Node) setVoterClocks(p poll) {
	n.clockMu.Lock()
	defer n.clockMu.Unlock()
	n.voterClocks = p
}

// pollClocks keeps Node.voterClocks current while this node leads.
func (n *Node) pollClocks(ctx context.Context) {
	for retry.Sleep(ctx, clockPollInterval) == nil {
		if n.IsLeader() {
			// Wait for all answers, because a request that is canceled costs its connection.
			n.setVoterClocks(n.pollVoters(ctx, func(voterReport) bool { return false }))
		}
	}
}

// awaitVoterClocks gets the clocks of a majority for a new leader that has not seen the log clock run. The
// cluster may have been off for days, and the first push must not get a timestamp from that past. Any
// other leader can let the log clock run on until pollClocks has the answers.
func (n *Node) awaitVoterClocks(ctx context.Context) error {
	n.clockMu.Lock()
	seenRunning := n.clock.seenRunning
	n.voterClocks = poll{} // the answers of an earlier term are out of date
	n.clockMu.Unlock()
	if seenRunning {
		return nil
	}

	p := n.pollVoters(ctx, func(r voterReport) bool {
		wall := record.MicrosOf(n.opts.Now())
		return clockOf(r, wall, n.opts.Elapsed()) == wall
	})
	if len(p.answers) < p.quorum() {
		return fmt.Errorf("only %d of %d voters have told their time", len(p.answers), len(p.voters))
	}
	n.setVoterClocks(p)
	return nil
}

// beginClockTerm fails if this node must not lead until the operator confirms the date. The check
// runs after an election, because only then is the node's log known to be current. A follower that
// was off for 40 days has an old log, although nothing is wrong with its clock.
func (n *Node) beginClockTerm() error {
	n.clockMu.Lock()
	mono := n.opts.Elapsed()
	wall := n.majorityWall(mono)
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
	n.clockMu.Lock()
	defer n.clockMu.Unlock()

	mono := n.opts.Elapsed()
	majority := n.majorityWall(mono)
	switch {
	case logClock.Sub(wall) > ClockTolerance:
		return "the log clock is ahead of the wall clock: check the clocks of all nodes"
	case !n.IsLeader():
	case n.clock.ExceedsLimit(majority, mono):
		return "the wall clock jumped too far ahead, and the log clock does not follow it: " + confirmAdvice(majority)
	case wall.Sub(majority) > ClockTolerance:
		return "the wall clock is ahead of the other nodes, and the log clock does not follow it: " +
			"check the clocks of all nodes"
	}
	return ""
}

func confirmAdvice(wall record.Micros) string {
	return "correct this machine's clock, or, if its date is right, restart with QUEEN_CONFIRM_CLOCK_DATE=" +
		wall.Time().Format(time.DateOnly) + " (retention then removes what has expired by that date)"
}

func formatTime(t record.Micros) string { return t.Time().Format(time.RFC3339) }
