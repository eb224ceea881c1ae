package health

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"queen/broker/raftnode"
)

// addPeerProblems adds what the nodes have found out about their peers. If this node waits for its peers,
// that problem is also returned, because it explains why the node has no leader.
func addPeerProblems(problems problemSet, reports []nodeReport) (noLeader *Problem) {
	for _, r := range reports {
		for _, f := range r.Peers {
			p := peerProblem(f, r.Node.ID)
			if p == nil {
				continue
			}

			waits := p.Cause != CauseOtherCluster && p.Cause != CauseNotAdded
			if waits && !r.Node.Self {
				continue
			}
			if waits {
				noLeader = p
			}

			if f.Kind == raftnode.FindingNotMember || f.Kind == raftnode.FindingJoining {
				f.Nodes = []int{r.Node.ID}
			}
			problems.addToCluster(p, 0)
			for _, id := range f.Nodes {
				problems.addToCluster(p, id)
			}
		}
	}
	return noLeader
}

// peerProblem describes a finding of a node. It returns nil for the kinds of a later release.
func peerProblem(f raftnode.Finding, node int) *Problem {
	cause, known := map[raftnode.FindingKind]Cause{
		raftnode.FindingOtherCluster: CauseOtherCluster,
		raftnode.FindingRival:        CauseRival,
		raftnode.FindingForming:      CauseForming,
		raftnode.FindingRestored:     CauseRestored,
		raftnode.FindingDisksLost:    CauseDisksLost,
		raftnode.FindingJoining:      CauseJoining,
		raftnode.FindingNotMember:    CauseNotMember,
		raftnode.FindingNotAdded:     CauseNotAdded,
	}[f.Kind]
	if !known {
		return nil
	}

	p := newProblem(cause, "%s.", capitalize(f.Summary))
	p.adminDetail = fmt.Sprintf("%.2000s.", capitalize(f.Detail))
	switch {
	case cause == CauseDisksLost:
		p.Advice = disksLostAdvice(f.Via)
	case cause == CauseJoining:
		p.Advice = joiningAdvice(f.Via)
	case len(f.Add) > 0:
		p.Advice = "Run `queen status` with an administrator's token to see the commands that add and promote the " +
			"waiting nodes."
		p.adminAdvice = addAdvice(f.Add, cmp.Or(f.Via, node))
	}
	return p
}

func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }

// ForAdmin returns the problem with the addresses that only administrators may see.
func (p Problem) ForAdmin() Problem {
	p.Detail = cmp.Or(p.adminDetail, p.Detail)
	p.Advice = cmp.Or(p.adminAdvice, p.Advice)
	return p
}

// lossyLinks has, for each node, the nodes with which it can exchange only small packets.
type lossyLinks map[int][]int

// findLossyLinks combines the reports. One end of a link is enough, because the report of the other end
// may be too large to arrive.
func findLossyLinks(reports []nodeReport) lossyLinks {
	links := lossyLinks{}
	for _, r := range reports {
		for _, text := range r.LargePacketsLost {
			if other, err := strconv.Atoi(text); err == nil && !slices.Contains(links[other], r.Node.ID) {
				links[other] = append(links[other], r.Node.ID)
				links[r.Node.ID] = append(links[r.Node.ID], other)
			}
		}
	}
	return links
}

// explain returns the node as the status shows it. A node on a lossy link responds, so it is not down.
func (l lossyLinks) explain(n Node) Node {
	if len(l[n.ID]) > 0 && n.Role == RoleUnreachable {
		n.Role = roleUnknown
		n.Error = "the node responds, but large packets are lost on the way"
	}
	return n
}

// addProblems blames the end of each link that has more lossy links, or both ends if they have as many.
func (l lossyLinks) addProblems(problems problemSet) {
	var blamed []int
	var pairs []string
	for id, others := range l {
		for _, other := range others {
			if len(others) >= len(l[other]) {
				blamed = append(blamed, id)
			}
			if id < other {
				pairs = append(pairs, fmt.Sprintf("%d and %d", id, other))
			}
		}
	}

	slices.Sort(pairs)
	for _, id := range blamed {
		p := newProblem(CausePacketsLost, "Small packets pass between nodes %s, but large packets do not.",
			strings.Join(pairs, ", and between "))
		problems.addToCluster(p, id)
	}
}
