package health

import (
	"fmt"
	"slices"
	"strconv"

	"queen/broker/protocol"
	"queen/internal/config"
)

// memberProblems checks the list of members. nodes has the same members, and says how they are.
func (mon *Monitor) memberProblems(m protocol.Membership, nodes []Node) problemSet {
	problems := problemSet{}
	var learners []int
	for _, n := range nodes {
		switch {
		case n.Role == roleNonMember:
			return nil // this node's list is out of date
		case !n.Voter && n.CaughtUp:
			learners = append(learners, n.ID)
		}
		if p := mon.addressProblem(m, n); p != nil {
			problems.addToCluster(p, n.ID)
		}
	}

	var ids []string
	for _, id := range learners {
		ids = append(ids, strconv.Itoa(id))
	}
	for _, id := range learners {
		p := newProblem(CauseLearner, "Only %d of %d members can vote.", len(m.Voters), len(m.Members))
		p.Advice = learnerAdvice(ids)
		problems.addToCluster(p, id)
	}

	if len(m.Voters) == 2 && len(learners) == 0 {
		p := newProblem(CauseTwoVoters, "Every write needs both node %d and node %d.", m.Voters[0], m.Voters[1])
		problems.addToCluster(p, 0)
	}
	return problems
}

// addressProblem returns a problem if this node's settings give a member other addresses than the cluster
// has stored, and otherwise nil. Another raft address does not matter while the stored one works.
func (mon *Monitor) addressProblem(m protocol.Membership, n Node) *Problem {
	i := slices.IndexFunc(mon.opts.Peers, func(p config.Peer) bool { return p.ID == n.ID })
	if i < 0 || n.Address == "" {
		return nil
	}

	listed := mon.opts.Peers[i]
	stored := m.Members[slices.IndexFunc(m.Members, func(member protocol.Member) bool { return member.NodeID == n.ID })]
	isCutOff := n.Self && m.Leader == nil
	hasMoved := listed.Raft != stored.Raft && (isCutOff || n.Role == RoleUnreachable)
	hasOtherHTTP := n.Self && listed.Raft == stored.Raft && listed.HTTP != stored.HTTP
	if !hasMoved && !hasOtherHTTP {
		return nil
	}

	p := newProblem(CauseNodeMoved, "The settings of node %d give node %d another address.", m.NodeID, n.ID)
	p.adminDetail = fmt.Sprintf("The cluster has node %d at %s/%s, but the settings of node %d say %s/%s.",
		n.ID, stored.Raft, stored.HTTP, m.NodeID, listed.Raft, listed.HTTP)
	p.adminAdvice = nodeMovedAdvice(n.ID, listed.Raft, listed.HTTP)
	p.Advice = nodeMovedAdvice(n.ID, "ADDRESS", "ADDRESS")
	if !hasMoved || !isCutOff {
		p.Severity = SeverityWarning
	}
	return p
}

// wasRemoved reports whether the leader's report lacks this node. A node that was down or cut off during
// its removal never gets the entry that says so.
func wasRemoved(self int, reports []nodeReport) bool {
	return slices.ContainsFunc(reports, func(r nodeReport) bool {
		return r.Node.Role == "leader" && !slices.Contains(r.Members, self)
	})
}
