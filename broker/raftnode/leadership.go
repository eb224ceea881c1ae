package raftnode

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// barrierRetryDelay is how often a new leader retries the barrier that begins its term.
const barrierRetryDelay = 20 * time.Millisecond

// leadershipLoop calls beginTerm whenever this node is elected. beginTerm can fail, because raft
// rejects its barrier while an earlier leadership transfer is pending. That lasts up to rpcTimeout
// if the target does not respond. raft signals the election only once, and no other node will take
// over. The loop therefore retries for as long as this node is raft's leader.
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

		// If leadership was lost, LeaderCh signals the next election.
		if err := n.beginTerm(ctx); err != nil && n.raft.State() == raft.Leader {
			if !logged {
				n.opts.Log.Warn().Err(err).Uint64("term", n.raft.CurrentTerm()).
					Msg("elected leader but cannot accept commands yet, retrying")
			}
			retry = time.After(barrierRetryDelay)
		}
	}
}

// beginTerm starts to accept proposals once a barrier of this term is applied. At that point the
// state holds everything that earlier leaders committed.
func (n *Node) beginTerm(ctx context.Context) error {
	if f := n.findRival(); f.Summary != "" {
		return errors.New(f.Summary)
	}
	if err := n.raft.Barrier(0).Error(); err != nil {
		return err
	}
	if n.hasFailed() || n.opts.Suspended { // only a sole voter is elected while it is suspended
		return nil
	}

	if err := n.awaitVoterClocks(ctx); err != nil {
		return err
	}
	if err := n.beginClockTerm(); err != nil {
		n.fail(err)
		return nil
	}

	n.leading.Store(true)
	if n.opts.Cluster != nil {
		n.opts.Log.Info().Uint64("term", n.raft.CurrentTerm()).Msg("this node is now the leader")
	}
	n.wg.Go(n.tryUpdateAddress)
	select {
	case <-n.becameLeader:
	default:
		close(n.becameLeader)
	}
	return nil
}

// watchLeader logs leader changes, cancels commands forwarded to a previous leader, and signals
// outages.
func (n *Node) watchLeader(ctx context.Context) {
	events := make(chan raft.Observation, 8)
	o := raft.NewObserver(events, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(o)
	defer n.raft.DeregisterObserver(o)

	var outageDue <-chan time.Time // nil while a leader is known
	for {
		if n.knowsLeader() { // ask raft, because it drops events if the channel is full
			outageDue = nil
			n.outage.set(false)
		} else if outageDue == nil {
			outageDue = time.After(outageAfter)
		}

		select {
		case <-ctx.Done():
			return
		case <-outageDue:
			n.outage.set(true)
			n.forwards.cancelAll(fmt.Errorf("no leader for %s", outageAfter))
		case event := <-events:
			l := event.Data.(raft.LeaderObservation)
			if l.LeaderID != "" {
				n.leaderLostAt.Store(nil)
				n.forwards.onLeaderChange(string(l.LeaderID))
			} else {
				n.leaderLostAt.Store(new(n.opts.Elapsed()))
			}

			switch string(l.LeaderID) {
			case "":
				n.opts.Log.Warn().Uint64("term", n.raft.CurrentTerm()).
					Msg("no leader, waiting for an election")
			case n.opts.NodeID: // logged by beginTerm
			default:
				n.opts.Log.Info().Str("node", string(l.LeaderID)).Uint64("term", n.raft.CurrentTerm()).
					Msg("following a new leader")
			}
		}
	}
}
