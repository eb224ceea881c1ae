package raftnode

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// barrierEvery is how often a new leader retries the barrier that begins its term.
const barrierEvery = 20 * time.Millisecond

// lead follows the leadership, and begins each term in which this node leads. raft announces a term
// only once. It refuses the barrier while it still ends an earlier leadership transfer (up to
// callTimeout, if the target does not answer). So lead retries for as long as raft leads here: no
// other node will become leader meanwhile.
func (n *Node) lead(ctx context.Context) {
	var again <-chan time.Time // nil: nothing to retry
	for {
		leader := true
		said := again != nil
		select {
		case <-ctx.Done():
			return
		case leader = <-n.raft.LeaderCh():
			n.leads.Store(false)
			if n.followers != nil {
				n.followers.forget()
			}
		case <-again:
		}
		again = nil
		if !leader || n.dead() {
			continue
		}
		// A node that is not raft's leader now is told again when its next term begins.
		if err := n.beginTerm(); err != nil && n.raft.State() == raft.Leader {
			if !said {
				n.o.Log.Warn().Err(err).Uint64("term", n.raft.CurrentTerm()).
					Msg("this node was elected and cannot take commands yet: it tries until it can")
			}
			again = time.After(barrierEvery)
		}
	}
}

// beginTerm accepts proposals once a barrier of this term is applied: then the state holds
// everything that earlier leaders committed.
func (n *Node) beginTerm() error {
	if err := n.raft.Barrier(0).Error(); err != nil {
		return err
	}
	if n.dead() {
		return nil
	}
	// a snapshot replaces the state at the next start: until then this node cannot decide anything
	if n.machine.replaced.Load() {
		n.done.Go(n.tryHandOver)
		return nil
	}
	n.leads.Store(true)
	if n.o.Cluster != nil {
		n.o.Log.Info().Uint64("term", n.raft.CurrentTerm()).Msg("this node leads the cluster")
	}
	n.done.Go(n.tryRename)
	select {
	case <-n.led:
	default:
		close(n.led)
	}
	return nil
}

// watchLeader logs who leads, or that no leader is known. It also ends the wait for commands that
// were forwarded to an earlier leader.
func (n *Node) watchLeader(ctx context.Context) {
	seen := make(chan raft.Observation, 8)
	o := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(o)
	defer n.raft.DeregisterObserver(o)
	for {
		select {
		case <-ctx.Done():
			return
		case one := <-seen:
			l := one.Data.(raft.LeaderObservation)
			if l.LeaderID != "" {
				n.handed.leads(string(l.LeaderID))
			}
			switch string(l.LeaderID) {
			case "":
				n.o.Log.Warn().Uint64("term", n.raft.CurrentTerm()).
					Msg("no leader is known: commands wait for an election")
			case n.o.NodeID: // lead logs this, once the node accepts commands
			default:
				n.o.Log.Info().Str("node", string(l.LeaderID)).Uint64("term", n.raft.CurrentTerm()).
					Msg("another node leads the cluster")
			}
		}
	}
}
