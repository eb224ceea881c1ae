package raftnode

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/raftlog"
)

// A node with an empty log is either new or has lost its disk, and cannot tell which. After a disk
// loss it has forgotten its votes and acknowledged entries, so its vote could elect a leader that
// lacks these entries. Several such nodes could also form a second cluster beside a node that has the
// data. So an empty node neither votes nor campaigns: its vote gate is closed, durably, before it
// stores any vote or entry. The gate opens in one of two ways:
//
//   - The node has every entry that a leader had at some moment after the node's start. The committed
//     entries would not be enough: raft still counts the acknowledgements of the lost disk, and may
//     commit further entries because of them. term.go makes sure that the leader was not deposed before.
//   - Every listed peer has answered that it is empty and has the same list (survey.go). The node then
//     writes the list as entry 1. A majority of such nodes elects the first leader, and the remaining
//     nodes catch up.
//
// The second way is safe, and does not deadlock, for these reasons:
//
//   - A node counts as empty until it has heard from a leader, even if it has entry 1. So a node that
//     is ahead of the others does not block them. Once any node has heard from a leader, a majority has
//     voted. Their gates stay open across restarts, so they can elect again without the others.
//   - All answers come from one round. A node that has kept its disk since it first heard from a leader
//     fails every later round, so a cluster is replaced only if no listed node has any of it left.
//   - raft takes all entries 1 for equal, because they have the same index and term. A node can write a
//     list that is then corrected: if its own address has a typo, it reaches the others but they do not
//     reach it. So a node that restarts before its first election drops entry 1 and closes its gate. An
//     election needs a majority that has reached every address, and after that a node answers with the
//     list in its entry 1, whatever its settings say.
//   - A node that was told to join does not count as empty. Its operator expects a cluster to exist, and
//     its gate would never open for the first election.
//   - Members that were added later may be missing from the list. But they dial this node at least once
//     per dial timeout, and such a call prevents a new cluster until this node restarts. A node that
//     lists only itself has nobody to ask, so it first waits soleVoterDelay for a call.
//
// A node that was restored from a backup is the only voter of a new cluster, and could elect itself
// while the cluster of the backup still runs at the listed addresses. So its gate is closed too, until
// every listed peer has answered that it is empty and has a closed gate, and no other cluster calls it
// any more. These peers then stay out of any other cluster, because the restored node has data.
const (
	voteGateKey    = "Fresh"
	restoredKey    = "Restored"
	soleVoterDelay = 6 * time.Second // longer than the peers' dial timeout of 5 s
	probeInterval  = 200 * time.Millisecond
	probeTimeout   = 2 * time.Second
	// neverElect is the election timeout while the node may not campaign. raft waits for up to twice as
	// long, which must fit into a Duration.
	neverElect = 100 * 365 * 24 * time.Hour
)

// BootstrapEntries is the number of entries that bootstrapping writes. Any further entry comes from
// a leader.
const BootstrapEntries = 1

// errCannotVote rejects a vote request. Peers compare the error's text, so the text is part of the
// protocol.
var errCannotVote = errors.New("this node came with an empty log and does not vote before it has what the cluster has")

// voteGate blocks voting on a node that started with an empty log or from a backup.
type voteGate struct {
	mu       sync.Mutex
	closed   bool
	restored bool // the gate is closed because the node was restored
}

func (g *voteGate) isClosed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.closed
}

func (g *voteGate) isRestored() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.restored
}

// MarkRestored makes the node that owns s wait until every listed peer has answered that it is empty.
func MarkRestored(s raftlog.Store) error { return s.SetUint64([]byte(restoredKey), 1) }

// StoredTerm returns raft's term in s, or 0 if the node has never been in a term.
func StoredTerm(s raftlog.Store) (uint64, error) { return s.GetUint64([]byte(raftlog.CurrentTermKey)) }

// loadVoteGate restores the gate from the stable store. If the log is empty, or was bootstrapped but
// has seen no election, it durably closes the gate.
func (n *Node) loadVoteGate(applied uint64) error {
	fresh, err1 := n.store.GetUint64([]byte(voteGateKey))
	restored, err2 := n.store.GetUint64([]byte(restoredKey))
	term, err3 := StoredTerm(n.store)
	last, err4 := n.store.LastIndex()
	switch err := errors.Join(err1, err2, err3, err4); {
	case err != nil:
		return err
	case n.opts.Cluster == nil && restored == 1: // there is no peer to wait for
		return n.store.SetUint64([]byte(restoredKey), 0)
	case n.opts.Cluster == nil:
		return nil
	case restored == 1 && n.opts.Cluster.joins():
		return errors.New("this node was restored from a backup, so it starts a new cluster: set QUEEN_RAFT_PEERS " +
			"and unset QUEEN_RAFT_JOIN; to replace a member of a running cluster, use an empty directory")
	}

	n.voteGate.restored = restored == 1
	n.voteGate.closed = fresh == 1 || restored == 1
	// The first election is for term 2. In single-node mode, a node has a cluster ID before that.
	beforeElection := term <= 1 && last <= BootstrapEntries && !n.opts.Cluster.Mux.HasClusterID()
	if applied > 0 || (last > 0 && !beforeElection) {
		return nil
	}

	n.voteGate.closed = true
	if fresh == 0 {
		if err := n.store.SetUint64([]byte(voteGateKey), 1); err != nil {
			return err
		}
	}

	if term != 1 {
		return nil
	}
	return n.undoBootstrap(last)
}

// undoBootstrap reverts the two writes of raft.BootstrapCluster: term 1, and entry 1. A power loss may
// have left only the term, which raft would mistake for an existing cluster. Resetting the term is safe
// because no vote is given in term 1.
func (n *Node) undoBootstrap(last uint64) error {
	if last > 0 {
		if err := n.raftLog.DeleteRange(1, last); err != nil {
			return err
		}
	}
	return n.store.SetUint64([]byte(raftlog.CurrentTermKey), 0)
}

// waitUntilCanVote opens the gate once this node has caught up with an existing cluster. It also
// returns if startIfPeersAreEmpty opens the gate.
func (n *Node) waitUntilCanVote(ctx context.Context) {
	tick := time.NewTicker(startupInterval)
	defer tick.Stop()

	for n.voteGate.isClosed() && !n.voteGate.isRestored() {
		done, err := n.catchUpWithLeader(ctx, tick.C)
		if done {
			err = n.enableVoting()
		}
		if err != nil {
			n.fail(fmt.Errorf("join cluster: %w", err))
			return
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// catchUpWithLeader asks the leader for its last entry, and reports whether that entry has arrived here. It
// does not ask again meanwhile, because a node that trails a busy leader never has the latest entry.
func (n *Node) catchUpWithLeader(ctx context.Context, tick <-chan time.Time) (bool, error) {
	leader, ok := n.askLeaderStanding(ctx)
	if !ok {
		return false, nil
	}

	replaced := func() bool { return n.raft.CurrentTerm() > leader.LeaderTerm }
	for n.raft.LastIndex() < leader.LastLog && !replaced() {
		select {
		case <-tick:
		case <-ctx.Done():
			return false, nil
		}
	}
	if replaced() { // the next leader may have other entries
		return false, nil
	}

	var e raft.Log
	err := n.raftLog.GetLog(leader.LastLog, &e)
	if errors.Is(err, raft.ErrLogNotFound) { // the log was truncated meanwhile
		return false, nil
	}
	// Only an entry of the leader's own term proves that this log is a copy of the leader's.
	return err == nil && e.Term == leader.LeaderTerm, err
}

// askLeaderStanding returns the standing of the leader, or false if no leader has answered.
func (n *Node) askLeaderStanding(ctx context.Context) (s standing, ok bool) {
	_, leader := n.raft.LeaderWithID()
	if leader == "" {
		return s, false
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	text, err := n.forwarder.get(ctx, string(leader), standingPath)
	ok = err == nil && json.Unmarshal(text, &s) == nil && s.LeaderTerm > 0
	return s, ok
}

// enableVoting lets this node vote and stand for election from now on.
func (n *Node) enableVoting() error {
	key := voteGateKey
	if n.voteGate.isRestored() {
		key = restoredKey
	}
	if err := n.store.SetUint64([]byte(key), 0); err != nil {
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
	n.voteGate.restored = false
	return nil
}

// startIfPeersAreEmpty opens the gate of an empty or a restored node, if the answers of a survey allow
// that. It adds the node's callers to the survey. uptime is the time since the node's start.
func (n *Node) startIfPeersAreEmpty(s *survey, uptime time.Duration) error {
	agreed := s.self.mayBootstrap() && !slices.ContainsFunc(s.listed(), s.preventsBootstrap)
	// A peer may have been restored since its answer, and may be asking this node right now. Either the
	// peer is among the callers, or it learns that this node is about to vote.
	n.bootstrapping.Store(agreed)
	defer n.bootstrapping.Store(false)
	s.addCallers(n.opts.Cluster.Mux.TakeCallers(), n.opts.Elapsed())

	switch {
	case len(s.callers) > 0, len(s.listed()) == 0 && uptime < soleVoterDelay:
		return nil
	case s.self.Restored && !slices.ContainsFunc(s.listed(), answer.holdsRestoredNode):
		return n.enableVoting()
	case !agreed:
		return nil
	}

	// ErrCantBootstrap means that the node has entry 1 already, or that a leader was quicker.
	err := n.raft.BootstrapCluster(n.opts.initialConfiguration()).Error()
	if err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		return err
	}
	return n.enableVoting()
}

// mayBootstrap reports whether a node waits to form a new cluster.
func (s standing) mayBootstrap() bool { return !s.HasData && !s.Voting && !s.Join }

// preventsBootstrap reports whether the answer of a listed peer rules out a new cluster.
func (s *survey) preventsBootstrap(a answer) bool {
	return a.err != nil || a.HasData || a.Join || !slices.Equal(a.Peers, s.self.Peers)
}

// holdsRestoredNode reports whether the answer of a listed peer keeps a restored node waiting.
func (a answer) holdsRestoredNode() bool { return a.err != nil || a.HasData || a.Voting }
