package raftnode

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"queen/internal/base/retry"
)

// A node rejects a deposed leader because it remembers a later term. A node that has lost its disk has
// forgotten that term. It could give a deposed leader a majority again, and the two would overwrite what the
// later leader has committed. A deposed leader can last: while its disk hangs, it does not step down.
//
// So a node without a term follows a leader only after this exchange, which is modelled on the recovery
// protocol of "Viewstamped Replication Revisited", section 4.3:
//
//  1. The node rejects the leader's request with a challenge, a random text that is new at each start.
//  2. The leader asks the voters for their terms. At least half of them must have a term, and no later
//     one than the leader. The others are then too few to have elected another leader.
//  3. The leader sends a heartbeat with the challenge, and raft stores the heartbeat's term.
//
// A leader that has a majority without the node always passes step 2.
//
// With more than three voters, step 2 can miss a candidate that has the lost disk's vote and is still
// collecting others. So the leader first waits maxElectionTime, until that election has ended.

// challengePrefix begins the error of step 1, and is part of the protocol.
const challengePrefix = "this node has an empty disk, and needs a confirmation of the leader's term: "

// maxElectionTime is how long after its first request a candidate accepts votes. It is raft's longest timeout.
const maxElectionTime = 2 * heartbeatTimeout

var errNotConfirmed = errors.New("no confirmation of the leader's term")

// checkTermConfirmed returns the error of step 1 if raft must not see a request. It may be called before raft
// has started.
func (n *Node) checkTermConfirmed(req *raft.AppendEntriesRequest) error {
	hasTerm := !n.voteGate.isClosed() || (n.running.Load() && n.raft.CurrentTerm() > 0)
	if hasTerm || string(req.Leader) == n.challenge { //nolint:staticcheck // see addPrevChecksum
		return nil
	}
	return errors.New(challengePrefix + n.challenge)
}

// SetHeartbeatHandler implements raft.Transport. handle is raft's fast path, which answers a heartbeat while
// the main loop waits for the disk.
//
// The fast path also changes the term and the role, and the main loop does not notice (hashicorp/raft#695). A
// candidate would go on counting the votes for its own term, and then lead in the heartbeat's term, which has a
// leader already. So a heartbeat takes the fast path only if it changes neither. Others pass the rpcFilter.
func (c *peerTransport) SetHeartbeatHandler(handle func(raft.RPC)) {
	c.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if c.node.isFollowerIn(rpc.Command.(*raft.AppendEntriesRequest).Term) {
			handle(rpc)
			return
		}
		c.filter.pass(rpc)
	})
}

// isFollowerIn reports whether this node is a follower in a term. It may be called before raft has started.
func (n *Node) isFollowerIn(term uint64) bool {
	return n.running.Load() && n.raft.CurrentTerm() == term && n.raft.State() == raft.Follower
}

// challengeOf returns the challenge in a follower's error, or nil.
func challengeOf(err error) []byte {
	if err == nil || !strings.HasPrefix(err.Error(), challengePrefix) {
		return nil
	}
	return []byte(strings.TrimPrefix(err.Error(), challengePrefix))
}

// sendEntries sends a request. If the follower has no term, sendEntries confirms the request's term, and sends
// the request again.
func (c *peerTransport) sendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	send := func(req *raft.AppendEntriesRequest) error {
		return c.NetworkTransport.AppendEntries(id, peerAddress(id, target), req, resp)
	}
	err := send(args)
	challenge := challengeOf(err)
	if challenge == nil {
		return err
	}

	if err := c.node.confirmTerm(c.node.lifetime, string(id), args.Term); err != nil {
		return err
	}
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: args.RPCHeader, Term: args.Term}
	heartbeat.Leader = challenge //nolint:staticcheck // see addPrevChecksum
	if err := send(heartbeat); err != nil {
		return err
	}
	return send(args)
}

// confirmTerm fails if a follower may have helped to elect a leader of a later term before it lost its disk.
func (n *Node) confirmTerm(ctx context.Context, follower string, term uint64) error {
	// The other nodes may never have received this leader's latest change of the members. A voter that the
	// change removes is not asked, and counts as missing.
	voterLists := [][]string{voterIDs(n.Members()), voterIDs(n.appliedMembers().config.Servers)}
	if slices.ContainsFunc(voterLists, func(v []string) bool { return len(v) > 3 && slices.Contains(v, follower) }) {
		if retry.Sleep(ctx, maxElectionTime) != nil {
			return ctx.Err()
		}
	}

	confirms := func(r voterReport) bool { return r.Term > 0 && r.Term <= term }
	p := n.pollVoters(ctx, confirms)
	for _, voters := range voterLists {
		missing := slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return confirms(p.answers[id]) })
		if len(missing) > len(voters)/2 {
			others := slices.DeleteFunc(missing, func(id string) bool { return id == follower })
			return fmt.Errorf("%w from nodes %v", errNotConfirmed, others)
		}
	}
	return nil
}

// election enforces maxElectionTime. raft's timer does not: after a stall, raft may count votes before it
// looks at the timer.
type election struct {
	mu       sync.Mutex
	term     uint64
	deadline time.Duration // a value of Options.Elapsed
}

// deadlineFor returns the time after which no vote for a term counts. The first call for a term sets it.
func (e *election) deadlineFor(term uint64, now time.Duration) time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if term > e.term { // raft ignores the votes for an earlier term
		e.term = term
		e.deadline = now + maxElectionTime
	}
	return e.deadline
}
