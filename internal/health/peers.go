package health

import (
	"cmp"
	"fmt"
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
		p.Advice = "The status of an administrator shows the commands that add and promote the waiting nodes."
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
