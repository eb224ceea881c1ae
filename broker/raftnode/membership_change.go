package raftnode

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/protocol"
	"queen/broker/raftnode/peer"
	"queen/internal/base/retry"
)

// Change is a membership change request. It is forwarded as JSON, so its field names are part of
// the peer protocol.
type Change struct {
	Op    string // add, promote, voters, remove
	IDs   []int
	Raft  string // host:port, only for add
	HTTP  string // host:port, only for add
	Force bool   // lets promote and voters accept a learner that is far behind
}

// The operations of Change.
const (
	// OpAdd makes IDs[0] a learner, which receives the log but does not vote. A member that has moved
	// gets the new addresses instead, and keeps its role.
	OpAdd     = "add"
	OpPromote = "promote" // learners become voters
	// OpVoters makes IDs the exact set of voters, promoting and demoting members as needed.
	OpVoters = "voters"
	OpRemove = "remove" // IDs[0] is no longer a member
)

// ChangeError is a rejected change. Code is an error code of the API.
type ChangeError struct {
	Code    string
	Message string
}

var _ error = (*ChangeError)(nil)

func (e *ChangeError) Error() string { return e.Message }

func changeErrorf(code, format string, args ...any) *ChangeError {
	return &ChangeError{Code: code, Message: fmt.Sprintf(format, args...)}
}

// ChangeMembership applies c on the leader, and forwards c if this node is a follower. A change may
// take several steps. Each step changes one member, so that consecutive majorities overlap. A step
// fails if the configuration was changed concurrently. A failed step does not undo earlier steps;
// retrying is safe.
func (n *Node) ChangeMembership(ctx context.Context, c Change) (protocol.Membership, error) {
	if n.opts.Cluster == nil {
		return n.Membership(), changeErrorf("bad_request",
			"this node runs in single-node mode: restart it with QUEEN_RAFT_TOKEN "+
				"and its own address in QUEEN_RAFT_PEERS so that other nodes can reach it")
	}
	if !n.IsLeader() {
		return n.forwarder.sendChange(ctx, c)
	}

	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	if n.membershipLock.Acquire(ctx, 1) != nil {
		return n.Membership(), changeErrorf("in_flight",
			"timed out waiting for another membership change; nothing was changed, retry")
	}
	defer n.membershipLock.Release(1)
	err := n.applyChange(ctx, c)
	return n.Membership(), err
}

func withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, set := ctx.Deadline(); set {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, defaultChangeTimeout)
}

func (n *Node) applyChange(ctx context.Context, c Change) error {
	m := n.Membership()
	if m.ChangeInFlight {
		return changeErrorf("in_flight", "another membership change is not committed yet; retry later")
	}

	switch {
	case c.Op == OpAdd && len(c.IDs) == 1:
		return n.addLearner(ctx, m, c)
	case c.Op == OpPromote && len(c.IDs) > 0:
		return n.promoteLearners(ctx, m, c)
	case c.Op == OpVoters && len(c.IDs) > 0:
		return n.setVoters(ctx, m, c)
	case c.Op == OpVoters:
		return changeErrorf("last_voter", "a cluster needs at least one voter")
	case c.Op == OpRemove && len(c.IDs) == 1:
		return n.removeMember(ctx, m, c.IDs[0])
	}
	return changeErrorf("bad_request", "invalid membership change: %q with %d nodes", c.Op, len(c.IDs))
}

func (n *Node) addLearner(ctx context.Context, m protocol.Membership, c Change) error {
	id := c.IDs[0]
	for what, address := range map[string]string{"raft": c.Raft, "http": c.HTTP} {
		if host, port, err := net.SplitHostPort(address); err != nil || host == "" || port == "" {
			return changeErrorf("bad_request", "invalid %s address %q: expected host:port", what, address)
		}
	}
	if id < 1 {
		return changeErrorf("bad_request", "invalid node ID %d: must be a positive integer", id)
	}
	for _, other := range m.Members {
		if other.NodeID != id && other.Raft == c.Raft {
			return changeErrorf("address_mismatch", "node %d already uses raft address %s", other.NodeID, c.Raft)
		}
	}

	at := peer.Member{ID: strconv.Itoa(id), Raft: c.Raft, HTTP: c.HTTP}
	switch existing, isMember := findMember(m, id); {
	case !isMember:
	case existing.Raft != c.Raft:
		if err := n.checkHasMoved(ctx, existing, at); err != nil {
			return err
		}
	case existing.HTTP != c.HTTP: // the nodes do not use this address
	case existing.Voter:
		return changeErrorf("already_voter", "node %d is already a voter", id)
	default:
		return nil
	}

	if err := n.checkCanJoin(ctx, at); err != nil {
		return err
	}
	// For a member, AddNonvoter changes only the address.
	return n.awaitChange(ctx, n.raft.AddNonvoter(raft.ServerID(at.ID), raft.ServerAddress(at.Address()),
		m.MembershipIndex, timeLeft(ctx)))
}

// checkHasMoved fails unless a member responds at its new address, and no longer at its old one. So a
// mistyped ID or address cannot cut off a member that works.
//
// The leader does not take a new address from the member itself, because a copy of the member's volume
// would then take the member's place.
func (n *Node) checkHasMoved(ctx context.Context, member protocol.Member, to peer.Member) error {
	if n.probe(ctx, peer.Member{ID: to.ID, Raft: member.Raft, HTTP: member.HTTP}) == nil {
		return changeErrorf("address_mismatch",
			"node %d is already a member at %s/%s, and responds there: "+
				"remove it before adding it with different addresses",
			member.NodeID, member.Raft, member.HTTP)
	}
	if err := n.probe(ctx, to); err != nil {
		return changeErrorf("address_mismatch",
			"node %d is already a member at %s/%s: to move it, first start it at the new address (%v)",
			member.NodeID, member.Raft, member.HTTP, err)
	}
	return nil
}

// probe fails unless the node m responds at its address, and may be a member of this cluster.
func (n *Node) probe(ctx context.Context, m peer.Member) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	const anyVersion = 1
	return n.opts.Cluster.Mux.ProbeVersion(ctx, m.ID, m.Address(), anyVersion)
}

func (n *Node) promoteLearners(ctx context.Context, m protocol.Membership, c Change) error {
	for _, id := range c.IDs {
		member, ok := findMember(m, id)
		if !ok {
			return changeErrorf("not_a_learner", "node %d is not a learner: add it first", id)
		}
		if !member.Voter && !c.Force && (member.Live == nil || !*member.Live || *member.Lag > promoteMaxLag) {
			return changeErrorf("learner_behind",
				"node %d is unreachable or more than %d entries behind: wait, or set force", id, promoteMaxLag)
		}
		// Only a leader can open a vote gate. If the leader failed, a voter with a closed gate would be lost for good.
		if !member.Voter && !c.Force && !n.awaitStanding(ctx, member, standing.canVote) {
			return changeErrorf("learner_behind", "node %d is still catching up, and cannot vote yet: wait", id)
		}
	}

	if err := checkQuorum(m, append(slices.Clone(m.Voters), c.IDs...)); err != nil {
		return err
	}
	for _, id := range c.IDs {
		if err := n.makeVoter(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// awaitStanding reports whether a member's standing satisfies ok, and gives the member a moment to get there.
func (n *Node) awaitStanding(ctx context.Context, m protocol.Member, ok func(standing) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	member := peer.Member{ID: strconv.Itoa(m.NodeID), Raft: m.Raft, HTTP: m.HTTP}
	for {
		if s, err := askStanding(ctx, n.opts.Cluster.Mux, member); err == nil && ok(s) {
			return true
		}
		if retry.Sleep(ctx, probeInterval) != nil {
			return false
		}
	}
}

func (n *Node) makeVoter(ctx context.Context, id int) error {
	m := n.Membership()
	member, ok := findMember(m, id)
	switch {
	case !ok:
		return changeErrorf("membership_changed", "node %d was removed concurrently", id)
	case member.Voter:
		return nil
	}
	address, _ := n.addressOf(strconv.Itoa(id))
	return n.awaitChange(ctx, n.raft.AddVoter(raft.ServerID(strconv.Itoa(id)), raft.ServerAddress(address),
		m.MembershipIndex, timeLeft(ctx)))
}

func (n *Node) setVoters(ctx context.Context, m protocol.Membership, c Change) error {
	for _, id := range c.IDs {
		if _, ok := findMember(m, id); !ok {
			return changeErrorf("not_a_member", "node %d is not a member: add it first", id)
		}
	}
	if err := checkQuorum(m, c.IDs); err != nil {
		return err
	}
	if err := n.checkSuccession(ctx, m, c.IDs); err != nil {
		return err
	}

	if err := n.promoteLearners(ctx, m, c); err != nil {
		return err
	}
	for _, id := range demotionOrder(m, c.IDs) {
		if err := n.awaitChange(ctx, n.raft.DemoteVoter(raft.ServerID(strconv.Itoa(id)), n.Membership().MembershipIndex,
			timeLeft(ctx))); err != nil {
			return err
		}
	}
	return nil
}

// demotionOrder returns the voters that are not in keep. Unreachable voters come first, so that
// every step has a live majority. The leader comes last, because it steps down when it is demoted.
func demotionOrder(m protocol.Membership, keep []int) []int {
	var down, up, leader []int
	for _, member := range m.Members {
		switch id := member.NodeID; {
		case !member.Voter || slices.Contains(keep, id):
		case id == m.NodeID:
			leader = append(leader, id)
		case member.Live != nil && *member.Live:
			up = append(up, id)
		default:
			down = append(down, id)
		}
	}
	return slices.Concat(down, up, leader)
}

func (n *Node) removeMember(ctx context.Context, m protocol.Membership, id int) error {
	member, ok := findMember(m, id)
	if !ok {
		return nil // so that a repeated request succeeds
	}

	if member.Voter {
		rest := slices.DeleteFunc(slices.Clone(m.Voters), func(v int) bool { return v == id })
		if len(rest) == 0 {
			return changeErrorf("last_voter", "cannot remove node %d: it is the last voter", id)
		}
		if err := checkQuorum(m, rest); err != nil {
			return err
		}
		if err := n.checkSuccession(ctx, m, rest); err != nil {
			return err
		}
	}

	return n.awaitChange(ctx, n.raft.RemoveServer(raft.ServerID(strconv.Itoa(id)), m.MembershipIndex, timeLeft(ctx)))
}

// checkQuorum rejects a change unless a majority of both the current and the new voters is live.
func checkQuorum(m protocol.Membership, newVoters []int) error {
	for _, voters := range [][]int{m.Voters, newVoters} {
		seen := map[int]bool{}
		live := 0
		for _, id := range voters {
			if member, ok := findMember(m, id); ok && !seen[id] && member.Live != nil && *member.Live {
				live++
			}
			seen[id] = true
		}

		if live < len(seen)/2+1 {
			return changeErrorf("no_quorum",
				"no quorum: of voters %v only %d are reachable", voters, live)
		}
	}
	return nil
}

// checkSuccession rejects a change that ends this node's leadership, unless a majority of the new voters
// could lead.
func (n *Node) checkSuccession(ctx context.Context, m protocol.Membership, newVoters []int) error {
	if slices.Contains(newVoters, m.NodeID) {
		return nil
	}

	voters := slices.DeleteFunc(slices.Clone(m.Members), func(v protocol.Member) bool {
		return !slices.Contains(newVoters, v.NodeID)
	})
	askCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan bool)
	for _, voter := range voters {
		go func() { answers <- n.awaitStanding(askCtx, voter, standing.canLead) }()
	}

	able, quorum := 0, len(voters)/2+1
	for range voters {
		if <-answers {
			able++
		}
		if able >= quorum {
			cancel()
		}
	}

	if able < quorum {
		return changeErrorf("no_quorum", "no quorum without the leader, node %d: of voters %v only %d could lead; "+
			"wait until the others are ready", m.NodeID, newVoters, able)
	}
	return nil
}

func findMember(m protocol.Membership, id int) (protocol.Member, bool) {
	i := slices.IndexFunc(m.Members, func(member protocol.Member) bool { return member.NodeID == id })
	if i < 0 {
		return protocol.Member{}, false
	}
	return m.Members[i], true
}

// timeLeft returns the time until the deadline of ctx.
func timeLeft(ctx context.Context) time.Duration {
	if deadline, set := ctx.Deadline(); set {
		return max(time.Millisecond, time.Until(deadline))
	}
	return defaultChangeTimeout
}

// waitForConfiguration waits until this node has applied the configuration entry at index.
func (n *Node) waitForConfiguration(ctx context.Context, index uint64) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for n.appliedMembers().index < index {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return changeErrorf("timeout", "the change is committed, but applying it on this node timed out")
		}
	}
	return nil
}

// awaitChange waits for one step and maps its error to a ChangeError.
func (n *Node) awaitChange(ctx context.Context, f raft.IndexFuture) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case <-ctx.Done():
		return changeErrorf("timeout",
			"timed out waiting for the change to commit; it may still succeed: check the membership before retrying")
	case err := <-done:
		switch {
		case err == nil:
			return n.waitForConfiguration(ctx, f.Index())
		case errors.Is(err, raft.ErrEnqueueTimeout):
			return changeErrorf("timeout", "timed out before the change started; retry")
		case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipLost),
			errors.Is(err, raft.ErrLeadershipTransferInProgress):
			return changeErrorf("leader_changed",
				"the leader changed: check the membership before retrying (%v)", err)
		}
		return changeErrorf("membership_changed",
			"the membership changed concurrently: check it before retrying (%v)", err)
	}
}
