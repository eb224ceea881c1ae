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

// A node with an empty log is either new or has lost its disk. In the second case it has voted, and
// has acknowledged entries that it no longer has: its vote could elect a leader without them. The
// two cases look the same. So such a node neither votes nor stands for election until it has
// everything that the cluster had when the node came. It stores this rule in the stable store
// (freshKey) before anything else.
//
// A cluster begins when a node reaches a majority of its first members, itself included, and none
// of them has heard of an existing cluster. Members that were added later are in no list of first
// members, but they call each other and this node at least once per dial timeout. So a node founds
// nothing once a node of a cluster has called it. If it is the only one in its list, it has nobody
// to ask, and first gives others the time to call.
const (
	freshKey   = "Fresh"
	aloneFor   = 6 * time.Second // longer than one dial of the other nodes, which retry all the time (peer: 5 s)
	askEvery   = 200 * time.Millisecond
	askLimit   = 2 * time.Second
	neverElect = 24 * time.Hour // the election timeout of a node that may not stand for election
)

// FreshEntries is how many entries a founder writes by itself. A longer log holds an entry of a
// leader.
const FreshEntries = 1

var errFresh = errors.New("this node came with an empty log and does not vote before it has what the cluster has")

// fresh holds whether this node is fresh (see above), and what the leader has committed.
type fresh struct {
	mu     sync.Mutex
	is     bool
	commit uint64 // the newest commit index that a leader sent
	term   uint64 // of that leader
}

func (f *fresh) holds() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.is
}

func (f *fresh) heard(commit, term uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.is && commit > 0 {
		f.commit = commit
		f.term = term
	}
}

// told returns the values of the last call of heard.
func (f *fresh) told() (commit, term uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.commit, f.term
}

// readFresh reads whether this node may not vote yet. With an empty log it also stores that rule.
func (n *Node) readFresh(applied uint64) error {
	if n.o.Cluster == nil {
		return nil
	}
	value, err := n.store.GetUint64([]byte(freshKey))
	if err != nil && err.Error() != notFound {
		return err
	}
	last, err := n.store.LastIndex()
	if err != nil {
		return err
	}
	n.fresh.is = value == 1
	if last > 0 || applied > 0 {
		return nil
	}
	if !n.fresh.is {
		n.fresh.is = true
		if err := n.store.SetUint64([]byte(freshKey), 1); err != nil {
			return err
		}
	}
	return n.forgetHalfBeginning()
}

// forgetHalfBeginning undoes what a power loss between the two writes of raft.BootstrapCluster
// leaves: term 1 without entry 1. raft would take that for a cluster, and no node would ever lead.
// This is safe because no vote is given in term 1: the first election is for term 2.
func (n *Node) forgetHalfBeginning() error {
	switch term, err := n.store.GetUint64([]byte(raftlog.CurrentTermKey)); {
	case err != nil && err.Error() != notFound:
		return err
	case term == 1:
		return n.store.SetUint64([]byte(raftlog.CurrentTermKey), 0)
	}
	return nil
}

// waitUntilCanVote waits until this node may vote: either it founds a cluster with others, or it
// has caught up with an existing one.
func (n *Node) waitUntilCanVote(ctx context.Context) {
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	said := false
	began := n.o.Elapsed()
	for n.fresh.holds() {
		done, err := n.caughtUpFresh()
		alone := len(n.o.Cluster.First) == 1 && n.o.Elapsed()-began < aloneFor
		if err == nil && !done && !alone && len(n.o.Cluster.First) > 0 && n.raft.LastIndex() <= FreshEntries {
			done, err = n.tryBegin(ctx)
		}
		if err == nil && done {
			err = n.vote()
		}
		if err != nil {
			n.fail(fmt.Errorf("begin in a cluster: %w", err))
			return
		}
		if !said && !done {
			said = true
			n.o.Log.Info().
				Msg("the log of this node is empty: it waits for a majority of the first members, " +
					"or for what the cluster has, before it votes")
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// vote lets this node vote and stand for election from now on.
func (n *Node) vote() error {
	if err := n.store.SetUint64([]byte(freshKey), 0); err != nil {
		return err
	}
	r := n.raft.ReloadableConfig()
	r.HeartbeatTimeout = heartbeatTimeout
	r.ElectionTimeout = heartbeatTimeout
	if err := n.raft.ReloadConfig(r); err != nil {
		return err
	}
	n.fresh.mu.Lock()
	defer n.fresh.mu.Unlock()
	n.fresh.is = false
	return nil
}

// caughtUpFresh says whether this node has everything that was committed when it came. A leader's
// commit index counts once it points to an entry of that leader's own term: everything that was
// committed earlier lies below it.
func (n *Node) caughtUpFresh() (bool, error) {
	commit, term := n.fresh.told()
	if commit == 0 || n.raft.CommitIndex() < commit {
		return false, nil
	}
	var e raft.Log
	switch err := n.logs.GetLog(commit, &e); {
	case errors.Is(err, raft.ErrLogNotFound): // covered by a snapshot, so it is of an earlier term
		return false, nil
	case err != nil:
		return false, err
	}
	return e.Term == term, nil
}

// tryBegin founds a cluster if a majority of the first members answers and none has heard of an
// existing one.
func (n *Node) tryBegin(ctx context.Context) (bool, error) {
	first := n.o.Cluster.First
	var asking sync.WaitGroup
	var known atomic.Bool // a member has heard of a cluster
	var live atomic.Int64 // members that answer, including this one
	live.Store(1)
	for _, m := range first {
		if m.ID == n.o.NodeID {
			continue
		}
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, askLimit)
			defer cancel()
			seed, err := n.o.Cluster.Port.Seed(ctx, m.ID, m.Address())
			if err != nil { // it is not up yet; the next round asks again
				return
			}
			live.Add(1)
			if seed != [16]byte{} {
				known.Store(true)
			}
		})
	}
	asking.Wait()
	if known.Load() || n.o.Cluster.Port.Heard() || ctx.Err() != nil || int(live.Load()) < len(first)/2+1 {
		return false, nil
	}
	if n.raft.LastIndex() > 0 { // an earlier attempt was interrupted halfway, or a leader was quicker
		return true, nil
	}
	if err := n.raft.BootstrapCluster(n.o.founders()).Error(); err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		return false, err
	}
	return true, nil
}

// sameNode stores which node owns this log, and refuses any other node: it could vote a second time
// in a term in which the owner has voted.
func (n *Node) sameNode() error {
	const key = "Node"
	value, err := n.store.Get([]byte(key))
	if err != nil && err.Error() != notFound {
		return err
	}
	if len(value) > 0 && string(value) != n.o.NodeID {
		return fmt.Errorf("the raft log in %s is that of node %s, and this is node %s: "+
			"give it its own number again (QUEEN_RAFT_NODE_ID), or use another folder", n.o.Dir, value, n.o.NodeID)
	}
	if len(value) > 0 || n.o.Cluster == nil {
		return nil
	}
	return n.store.Set([]byte(key), []byte(n.o.NodeID))
}

// encodePeer is a node's identity in raft's calls and votes. It is unique even if two nodes were
// given the same address.
func encodePeer(id raft.ServerID, address raft.ServerAddress) []byte { return []byte(at(id, address)) }
