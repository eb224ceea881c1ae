package raftnode

import (
	"context"
	"time"

	"queen/internal/base/retry"
)

// A node has caught up if it has recently reached the leader, and has applied what the leader had
// applied then. Hearing from the leader is not enough: a node on a new disk does so from its first
// entry on, and so does a node that cannot forward a single command.
const (
	// catchUpInterval is how often a node asks the leader for its applied index. Until the node has
	// first caught up, it asks every startupInterval.
	catchUpInterval = time.Second
	startupInterval = 25 * time.Millisecond
	// maxCatchUpAge is what counts as recent. An election and the next question take half of that.
	maxCatchUpAge = 10 * time.Second
)

// watchCatchUp keeps Node.caughtUpAt current.
func (n *Node) watchCatchUp(ctx context.Context) {
	// goal is the oldest answer of the leader that this node has not applied yet. With the newest answer
	// instead, a node that trails a busy leader by a moment would never catch up.
	var goal *leaderProgress
	interval := startupInterval
	for {
		asked := n.opts.Elapsed()
		index, err := n.LeaderApplied(ctx)
		goal = n.checkGoal(goal)
		if err == nil && goal == nil {
			goal = n.checkGoal(&leaderProgress{applied: index, at: asked})
		}

		if interval == startupInterval && n.hasCaughtUp() {
			interval = catchUpInterval
			close(n.caughtUp)
		}

		if retry.Sleep(ctx, interval) != nil {
			return
		}
	}
}

// leaderProgress says that the leader had applied an entry at a value of Options.Elapsed, or later.
type leaderProgress struct {
	applied uint64
	at      time.Duration
}

// checkGoal records a goal that this node has reached, and returns any other goal.
func (n *Node) checkGoal(goal *leaderProgress) *leaderProgress {
	if goal == nil || n.fsm.state.Applied() < goal.applied {
		return goal
	}
	n.caughtUpAt.Store(&goal.at)
	return nil
}

// hasCaughtUp reports whether this node has recently applied everything that the leader had.
func (n *Node) hasCaughtUp() bool {
	if n.opts.Cluster == nil {
		return n.IsLeader()
	}
	// A node that was removed gets no further entries.
	if _, isMember := n.addressOf(n.opts.NodeID); !isMember || n.opts.Suspended {
		return false
	}
	if n.voteGate.isClosed() {
		return false // an operator may stop another node as soon as this one is ready
	}
	if n.losesLargePackets() {
		return false // the node may be up to date, but its clients' writes fail
	}

	select {
	case <-n.Outage():
		return false
	default:
	}

	at := n.caughtUpAt.Load()
	return at != nil && n.opts.Elapsed()-*at <= maxCatchUpAge
}

// CaughtUp returns a channel that is closed once this node has first applied everything that was
// committed at some moment after its start.
func (n *Node) CaughtUp() <-chan struct{} { return n.caughtUp }
