package raftnode

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// barrierRetryDelay is how often a new leader retries the barrier that begins its term.
const barrierRetryDelay = 20 * time.Millisecond

// leadershipLoop follows the leadership, and begins each term in which this node leads. raft
// announces a term only once. It refuses the barrier while it still ends an earlier leadership
// transfer (up to rpcTimeout, if the target does not answer). So lead retries for as long as raft
// leads here: no other node will become leader meanwhile.
func (n *Node) leadershipLoop(ctx context.Context) {
	var retry <-chan time.Time // nil: nothing to retry
	for {
		leader := true
		logged := retry != nil
		select {
		case <-ctx.Done():
			return
		case leader = <-n.raft.LeaderCh():
			n.leading.Store(false)
			if n.progress != nil {
				n.progress.reset()
			}
		case <-retry:
		}
		retry = nil
		if !leader || n.hasFailed() {
			continue
		}
		// A node that is not raft's leader now is told again when its next term begins.
		if err := n.beginTerm(); err != nil && n.raft.State() == raft.Leader {
			if !logged {
				n.opts.Log.Warn().Err(err).Uint64("term", n.raft.CurrentTerm()).
					Msg("this node was elected and cannot take commands yet: it tries until it can")
			}
			retry = time.After(barrierRetryDelay)
		}
	}
}

// beginTerm accepts proposals once a barrier of this term is applied: then the state holds
// everything that earlier leaders committed.
func (n *Node) beginTerm() error {
	if err := n.raft.Barrier(0).Error(); err != nil {
		return err
	}
	if n.hasFailed() {
		return nil
	}
	// a snapshot replaces the state at the next start: until then this node cannot decide anything
	if n.fsm.replaced.Load() {
		n.wg.Go(n.tryTransferLeadership)
		return nil
	}
	n.leading.Store(true)
	if n.opts.Cluster != nil {
		n.opts.Log.Info().Uint64("term", n.raft.CurrentTerm()).Msg("this node leads the cluster")
	}
	n.wg.Go(n.tryUpdateAddress)
	select {
	case <-n.firstLed:
	default:
		close(n.firstLed)
	}
	return nil
}

// watchLeader logs who leads, or that no leader is known. It also ends the wait for commands that
// were forwarded to an earlier leader.
func (n *Node) watchLeader(ctx context.Context) {
	events := make(chan raft.Observation, 8)
	o := raft.NewObserver(events, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(o)
	defer n.raft.DeregisterObserver(o)
	for {
		select {
		case <-ctx.Done():
			return
		case event := <-events:
			l := event.Data.(raft.LeaderObservation)
			if l.LeaderID != "" {
				n.forwards.onLeaderChange(string(l.LeaderID))
			}
			switch string(l.LeaderID) {
			case "":
				n.opts.Log.Warn().Uint64("term", n.raft.CurrentTerm()).
					Msg("no leader is known: commands wait for an election")
			case n.opts.NodeID: // lead logs this, once the node accepts commands
			default:
				n.opts.Log.Info().Str("node", string(l.LeaderID)).Uint64("term", n.raft.CurrentTerm()).
					Msg("another node leads the cluster")
			}
		}
	}
}
