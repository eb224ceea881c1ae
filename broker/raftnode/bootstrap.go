package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftlog"
)

// A node with an empty log is either new or has lost its disk, and cannot tell which. After a disk
// loss it has forgotten its votes and acknowledged entries, so its vote could elect a leader that
// lacks these entries. Such a node therefore neither votes nor campaigns until it has every entry
// that was committed at the time of its start. The node stores this restriction under voteGateKey,
// before it stores any vote or entry.
//
// A node bootstraps a cluster when it reaches a majority of the initial voters, itself included,
// and none of them knows of an existing cluster. Members that were added later are not among the
// initial voters, so the node does not probe them. But those members dial this node at least once
// per dial timeout, and any contact from them prevents a bootstrap. A sole initial voter has no
// peer to probe, so it first waits soleVoterDelay to be contacted.
const (
	voteGateKey    = "Fresh"
	soleVoterDelay = 6 * time.Second // longer than the peers' dial timeout of 5 s
	probeInterval  = 200 * time.Millisecond
	probeTimeout   = 2 * time.Second
	neverElect     = 24 * time.Hour // election timeout while the node may not campaign
)

// BootstrapEntries is the number of entries that bootstrapping writes. Any further entry comes from
// a leader.
const BootstrapEntries = 1

// errCannotVote rejects a vote request. Peers compare the error's text, so the text is part of the
// protocol.
var errCannotVote = errors.New("this node came with an empty log and does not vote before it has what the cluster has")

// voteGate blocks voting on a node that started with an empty log, and tracks the commit index that
// the node must reach.
type voteGate struct {
	mu     sync.Mutex
	closed bool
	commit uint64 // the latest commit index that a leader sent
	term   uint64 // the term of that leader
}

func (g *voteGate) isClosed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.closed
}

func (g *voteGate) observeCommit(commit, term uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed && commit > 0 {
		g.commit = commit
		g.term = term
	}
}

// leaderCommit returns the values last recorded by observeCommit.
func (g *voteGate) leaderCommit() (commit, term uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.commit, g.term
}

// loadVoteGate restores the gate from the stable store. If the log is empty, it durably closes the
// gate.
func (n *Node) loadVoteGate(applied uint64) error {
	if n.opts.Cluster == nil {
		return nil
	}
	value, err := n.store.GetUint64([]byte(voteGateKey))
	if err != nil && err.Error() != notFound {
		return err
	}
	last, err := n.store.LastIndex()
	if err != nil {
		return err
	}
	n.voteGate.closed = value == 1
	if last > 0 || applied > 0 {
		return nil
	}
	if !n.voteGate.closed {
		n.voteGate.closed = true
		if err := n.store.SetUint64([]byte(voteGateKey), 1); err != nil {
			return err
		}
	}
	return n.undoPartialBootstrap()
}

// undoPartialBootstrap repairs the log after a power loss between the two writes of
// raft.BootstrapCluster. In that case term 1 is stored, but entry 1 is not. raft would mistake such
// a log for an existing cluster, and no node would ever lead. Resetting the term is safe because no
// vote is given in term 1: the first election is for term 2.
func (n *Node) undoPartialBootstrap() error {
	switch term, err := n.store.GetUint64([]byte(raftlog.CurrentTermKey)); {
	case err != nil && err.Error() != notFound:
		return err
	case term == 1:
		return n.store.SetUint64([]byte(raftlog.CurrentTermKey), 0)
	}
	return nil
}

// waitUntilCanVote waits until this node may vote: the node has either bootstrapped a cluster with
// other nodes, or caught up with an existing cluster.
func (n *Node) waitUntilCanVote(ctx context.Context) {
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	logged := false
	start := n.opts.Elapsed()
	for n.voteGate.isClosed() {
		done, err := n.reachedLeaderCommit()
		inGracePeriod := len(n.opts.Cluster.InitialVoters) == 1 && n.opts.Elapsed()-start < soleVoterDelay
		if err == nil && !done && !inGracePeriod && len(n.opts.Cluster.InitialVoters) > 0 &&
			n.raft.LastIndex() <= BootstrapEntries {
			done, err = n.tryBootstrap(ctx)
		}
		if err == nil && done {
			err = n.enableVoting()
		}
		if err != nil {
			n.fail(fmt.Errorf("bootstrap or join cluster: %w", err))
			return
		}
		if !logged && !done {
			logged = true
			n.opts.Log.Info().
				Msg("raft log is empty: not voting until a majority of the initial voters is reachable or this node " +
					"has caught up with the cluster")
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// enableVoting lets this node vote and stand for election from now on.
func (n *Node) enableVoting() error {
	if err := n.store.SetUint64([]byte(voteGateKey), 0); err != nil {
		return err
	}
	r := n.raft.ReloadableConfig()
	r.HeartbeatTimeout = heartbeatTimeout
	r.ElectionTimeout = heartbeatTimeout
	if err := n.raft.ReloadConfig(r); err != nil {
		return err
	}
	n.voteGate.mu.Lock()
	defer n.voteGate.mu.Unlock()
	n.voteGate.closed = false
	return nil
}

// reachedLeaderCommit reports whether this node has everything that was committed when the node
// started. A new leader's commit index may be too low at first. The index is sure to cover all
// earlier commits only once it points to an entry of the leader's own term.
func (n *Node) reachedLeaderCommit() (bool, error) {
	commit, term := n.voteGate.leaderCommit()
	if commit == 0 || n.raft.CommitIndex() < commit {
		return false, nil
	}
	var e raft.Log
	switch err := n.raftLog.GetLog(commit, &e); {
	case errors.Is(err, raft.ErrLogNotFound): // a snapshot covers the entry, so it has an earlier term
		return false, nil
	case err != nil:
		return false, err
	}
	return e.Term == term, nil
}

// tryBootstrap bootstraps a cluster if a majority of the initial voters responds and none of them
// knows of an existing cluster.
func (n *Node) tryBootstrap(ctx context.Context) (bool, error) {
	voters := n.opts.Cluster.InitialVoters
	var wg sync.WaitGroup
	var known atomic.Bool // a member knows of an existing cluster
	var live atomic.Int64 // members that responded, including this one
	live.Store(1)
	for _, m := range voters {
		if m.ID == n.opts.NodeID {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			clusterID, err := n.opts.Cluster.Mux.ProbeClusterID(ctx, m.ID, m.Address())
			if err != nil { // not up yet; the next round retries
				return
			}
			live.Add(1)
			if clusterID != [16]byte{} {
				known.Store(true)
			}
		})
	}
	wg.Wait()
	if known.Load() || n.opts.Cluster.Mux.ClusterExists() || ctx.Err() != nil || int(live.Load()) < len(voters)/2+1 {
		return false, nil
	}
	if n.raft.LastIndex() > 0 { // an earlier attempt was interrupted halfway, or a leader was quicker
		return true, nil
	}
	if err := n.raft.BootstrapCluster(n.opts.initialConfiguration()).Error(); err != nil &&
		!errors.Is(err, raft.ErrCantBootstrap) {
		return false, err
	}
	return true, nil
}
