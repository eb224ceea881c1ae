package raftnode

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"queen/internal/base/retry"
)

// When a leader stops, the clients of the other nodes see no error:
//
//  1. The leader rejects new commands with ErrNoLeader, and finishes the commands in flight
//     (Close). Otherwise raft would fail them with an unknown outcome when the leader steps down.
//  2. The leader transfers its leadership, and keeps rejecting commands until no more arrive. If
//     the leader closed its connections instead, a node that had forwarded a command could not know
//     whether its command was applied.
//  3. The other nodes send rejected commands again, until the new leader accepts them (Propose).
const (
	// leaderWait is how long a command waits for a leader. The wait is long enough for the election
	// after a crash.
	leaderWait = 4 * time.Second
	// Bounds of the delay between two attempts of a command.
	minRetryDelay = 5 * time.Millisecond
	maxRetryDelay = 50 * time.Millisecond
	// quietPeriod is the time without forwarded commands after which a former leader stops.
	quietPeriod = 5 * maxRetryDelay
	// responseGrace is how long a former leader has to respond once the new leader is known.
	responseGrace = time.Second
)

// retryWithoutLeader repeats an attempt that no leader has accepted, for up to leaderWait. A node
// that has been without a leader for that long fails at once, so that requests do not pile up.
func (n *Node) retryWithoutLeader(ctx context.Context, attempt func() (any, error)) (any, error) {
	start := n.opts.Elapsed()
	for delay := minRetryDelay; ; delay = min(2*delay, maxRetryDelay) {
		result, err := attempt()
		if !errors.Is(err, ErrNoLeader) || errors.Is(err, ErrOutcomeUnknown) { // a timeout can match both errors
			return result, err
		}

		if lost := n.leaderLostAt.Load(); lost != nil && !n.knowsLeader() {
			start = min(start, *lost)
		}
		if n.opts.Elapsed()-start >= leaderWait {
			return nil, err
		}

		select {
		case <-time.After(delay):
			continue
		case <-ctx.Done():
		case <-n.closed:
		case <-n.failed:
		}
		return nil, err
	}
}

func (n *Node) knowsLeader() bool {
	_, leader := n.raft.LeaderWithID()
	return leader != ""
}

// transferLeadership transfers the leadership of a stopping node. It then waits, for up to
// transferTimeout, until there is a new leader and no more commands arrive from other nodes.
func (n *Node) transferLeadership() {
	if !n.tryTransferLeadership() {
		return
	}
	for range transferTimeout / quietPeriod {
		before := n.forwarder.received.Load()
		time.Sleep(quietPeriod)
		if n.knowsLeader() && n.forwarder.received.Load() == before {
			return
		}
	}
}

// tryTransferLeadership hands leadership to another voter, so that a shutdown does not cost an
// election timeout. It reports whether this node was the leader and has stepped down.
func (n *Node) tryTransferLeadership() bool {
	if n.opts.Cluster == nil || n.raft.State() != raft.Leader || len(n.Members()) < 2 {
		return false
	}
	return n.awaitTransfer(n.raft.LeadershipTransfer)
}

// HandOverToIntactVoter transfers the leadership to a voter that has no damaged file, and has applied
// what this node had applied a moment ago. Without such a voter, this node remains the leader.
func (n *Node) HandOverToIntactVoter(ctx context.Context) {
	if n.forwarder == nil || !n.IsLeader() {
		return
	}

	applied := n.fsm.state.Applied()
	if retry.Sleep(ctx, responseGrace) != nil {
		return
	}

	voters, _ := n.otherVoters()
	for _, id := range voters {
		askCtx, cancel := context.WithTimeout(ctx, responseGrace)
		report, err := n.AskSpace(askCtx, id)
		cancel()
		if err != nil || report.Damaged || report.Applied < applied {
			continue
		}

		n.opts.Log.Warn().Str("to", id).Msg("handing over the leadership, because this node has a damaged file")
		n.transferTo(id)
		return
	}
}

// transferTo transfers the leadership to a voter, and reports whether that has succeeded in time.
func (n *Node) transferTo(id string) bool {
	address, _ := n.addressOf(id)
	return n.awaitTransfer(func() raft.Future {
		return n.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(address))
	})
}

// awaitTransfer starts a transfer of the leadership, and reports whether it has succeeded in time.
func (n *Node) awaitTransfer(start func() raft.Future) bool {
	done := make(chan error, 1)
	go func() { done <- start().Error() }()
	select {
	case err := <-done:
		if err != nil {
			n.opts.Log.Warn().Err(err).Msg("leadership transfer failed, the remaining nodes will hold an election")
		}
		return err == nil
	case <-time.After(transferTimeout):
		n.opts.Log.Warn().Dur("within", transferTimeout).
			Msg("leadership transfer timed out, the remaining nodes will hold an election")
		return false
	}
}
