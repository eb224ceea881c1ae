package raftnode

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// A node is cut off if its links to a majority are broken (links.go), while the other voters are a
// majority whose links to each other work. Such a node must not lead:
//
//  1. If it leads, it tries to transfer the leadership. That fails if its entries do not arrive. It then
//     stops sending heartbeats, so raft makes it a follower, and the others hold an election.
//  2. It does not stand for election, which it would win with its longer log. It still votes.
//
// The successor has working links to a majority, so it does not give way in turn. If all links are slow
// or broken, or the others are no majority, no node is cut off, and the leader stays.
//
// All of this only withholds messages, which raft tolerates. So a wrong decision costs time, never data.
// The limits count rounds of the small probe, which take about a second each.
const (
	// cutOffRounds is how long a node must seem cut off. The reports of the others are out of date for a
	// moment after a partition has ended.
	cutOffRounds = 3
	// maxLeaderlessRounds is how long a node that is cut off waits for the others to elect a leader.
	maxLeaderlessRounds = 10
	// retryRounds is how long a node leads before it gives way again, if the others have elected nobody.
	retryRounds = 60
)

var errCutOff = errors.New("this node does not lead, because its links to the other nodes are broken")

// giveWayState is the state of checkCutOff.
type giveWayState struct {
	abstaining atomic.Bool   // this node does not stand for election
	silentTerm atomic.Uint64 // the term in which this node, as the leader, sends nothing more

	// Only checkCutOff uses these fields. They count rounds.
	cutOffFor, leaderlessFor, retryIn int
}

// isSilent reports whether the leader must withhold a request.
func (g *giveWayState) isSilent(req *raft.AppendEntriesRequest) bool {
	return req.Term == g.silentTerm.Load()
}

// silenceablePipeline fails once the leader is silent. Responses in a pipeline count as heartbeats.
type silenceablePipeline struct {
	raft.AppendPipeline
	state *giveWayState
}

// AppendEntries implements raft.AppendPipeline.
func (p silenceablePipeline) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	if p.state.isSilent(args) {
		return nil, errCutOff
	}
	return p.AppendPipeline.AppendEntries(args, resp)
}

// checkCutOff keeps a node that is cut off from leading. It runs after each round of the small probe.
func (n *Node) checkCutOff() {
	g := &n.giveWay
	voters, quorum := n.otherVoters()
	successor := findSuccessor(n.opts.NodeID, voters, quorum, n.links.all())
	g.cutOffFor++
	if successor == "" {
		g.cutOffFor = 0
	}

	switch _, leader := n.raft.LeaderWithID(); string(leader) {
	case "":
		g.leaderlessFor++
	case n.opts.NodeID:
		g.leaderlessFor = 0
		g.retryIn = max(g.retryIn-1, 0)
	default:
		g.leaderlessFor = 0
		g.retryIn = 0
	}

	cutOff := g.cutOffFor >= cutOffRounds
	g.abstaining.Store(cutOff && g.leaderlessFor < maxLeaderlessRounds)
	// A new leader that cannot replicate never gets as far as IsLeader.
	if cutOff && g.retryIn == 0 && n.isRaftLeader() {
		g.retryIn = retryRounds
		n.giveWayTo(successor)
	}
}

func (n *Node) giveWayTo(successor string) {
	term := n.raft.CurrentTerm()
	reason := "the other nodes cannot reach this node's raft port"
	if len(n.links.droppingLargePackets()) > 0 {
		reason = "this node's link drops large packets"
	}
	n.opts.Log.Error().Str("to", successor).Msg(reason + ", handing over the leadership")
	if !n.transferTo(successor) {
		n.giveWay.silentTerm.Store(term)
	}
}

// findSuccessor returns a voter that can lead without the node self, if self is cut off. Otherwise it
// returns "". voters does not include self. One voter's report is enough, because a node that is cut off
// may not get the others.
func findSuccessor(self string, voters []string, quorum int, links map[string]link) (successor string) {
	connected := 1
	for _, id := range voters {
		switch r := links[id].report; {
		case r == nil:
		case !slices.Contains(r.Broken, self):
			connected++
		case r.CanLead:
			successor = cmp.Or(successor, id)
		}
	}

	if connected >= quorum {
		return ""
	}
	return successor
}

// losesLargePackets reports whether the large commands of this node's clients cannot be committed. A
// follower needs its link to the leader, and the leader needs its links to a majority.
func (n *Node) losesLargePackets() bool {
	_, leader := n.raft.LeaderWithID()
	if string(leader) != n.opts.NodeID {
		return n.links.get(string(leader)).dropsLargePackets()
	}
	voters, quorum := n.otherVoters()
	intact := slices.DeleteFunc(voters, func(id string) bool { return n.links.get(id).dropsLargePackets() })
	return len(intact)+1 < quorum
}
