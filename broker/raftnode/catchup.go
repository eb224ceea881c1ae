package raftnode

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftlog"
)

// pollInterval is the poll interval of the loops that wait for this node to catch up.
const pollInterval = 10 * time.Millisecond

// lastCommand returns the index of the last command in the log after applied, or applied if there
// is none.
func lastCommand(l *raftlog.Log, applied, last uint64) (uint64, error) {
	for index := last; index > applied; index-- {
		var e raft.Log
		if err := l.GetLog(index, &e); err != nil {
			return 0, err
		}
		if e.Type == raft.LogCommand {
			return index, nil
		}
	}
	return applied, nil
}

// catchUp waits until a leader is known and the machine has applied the last command that was in
// the log at boot. If the leader lacks some of those entries, they are removed and never applied;
// then the current end of the log is enough.
func (n *Node) catchUp(ctx context.Context, last uint64) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		if _, leader := n.raft.LeaderWithID(); leader != "" && n.raft.CommitIndex() > 0 &&
			n.fsm.state.Applied() >= min(last, n.raft.LastIndex()) {
			// the log clock follows another node's clock: from now on this node's clock has to
			// prove a leap
			if string(leader) != n.opts.NodeID {
				n.clockMu.Lock()
				n.clock.started = true
				n.clockMu.Unlock()
			}
			close(n.caughtUp)
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// CaughtUp returns a channel that is closed once this node has heard from a leader and has applied
// what was in its log at the start.
func (n *Node) CaughtUp() <-chan struct{} { return n.caughtUp }
