package health

import (
	"cmp"
	"fmt"
	"strings"

	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
)

// The causes that a node finds by asking its listed peers (raftnode.Finding).
const (
	CauseOtherCluster Cause = "other_cluster"
	CauseRival        Cause = "not_serving_alone"
	CauseForming      Cause = "forming"
	CauseRestored     Cause = "restored"
	CauseDisksLost    Cause = "disks_lost"
	CauseJoining      Cause = "joining"
	CauseNotAdded     Cause = "not_added"
)

var peerCauses = []causeSpec{
	{
		cause:    CauseOtherCluster,
		severity: SeverityError,
		label:    "Two clusters",
		title:    "A peer belongs to another cluster",
		advice: "Clients may reach either cluster, and each may have records that the other lacks. Stop the nodes " +
			"of one cluster, and keep their data directories. To use those nodes in the remaining cluster, start " +
			"them on empty directories. If both clusters are wanted, give each its own QUEEN_RAFT_PEERS.",
		docs: "#two-clusters",
	},
	{
		cause:    CauseRival,
		severity: SeverityError,
		label:    "Not serving",
		title:    "This node is the only voter, and does not serve beside a peer that rejects it",
		advice: "If a token or a TLS setting is wrong, correct it. Otherwise find out which side has your data, for " +
			"example with `queen queue list` on the other side. If it is this node, stop all those peers. Then " +
			"start them on empty directories, or restart this node. If it is the other side, start this node on " +
			"an empty directory. Keep the old directories.",
		docs: "#two-clusters",
	},
	{
		cause:    CauseForming,
		severity: SeverityError,
		label:    "Forming",
		title:    "This node is empty, and waits for its peers",
		advice: "A new cluster forms when every node in QUEEN_RAFT_PEERS has answered that it is empty. Start all " +
			"these nodes, with the same QUEEN_RAFT_PEERS and QUEEN_RAFT_TOKEN, and without QUEEN_RAFT_JOIN. If a " +
			"node has data, start it with its data directory: this node then waits to join it.",
		docs: "#waiting-for-peers",
	},
	{
		cause:    CauseRestored,
		severity: SeverityError,
		label:    "Restored",
		title:    "This node was restored from a backup, and waits for its peers",
		advice: "This node serves once every other node in QUEEN_RAFT_PEERS has answered that it is empty. If the " +
			"backup is to replace their cluster, move their data directories away, and start them on empty ones. " +
			"If the other nodes are gone for good, restart this node with only itself in QUEEN_RAFT_PEERS.",
		docs: "#waiting-for-peers",
	},
	{
		cause:    CauseDisksLost,
		severity: SeverityError,
		label:    "Disks lost",
		title:    "Too many voters have lost their data to elect a leader",
		advice: "If their data directories still exist, start these nodes with them, which loses nothing. " +
			"Otherwise stop node %[1]d, copy its data directory, and start it with QUEEN_RAFT_FORCE_RECOVER=%[1]d " +
			"(docs/recovery.md#recover-from-a-lost-quorum). The status then says how to add the other nodes.",
		docs: "#no-leader",
	},
	{
		cause:    CauseJoining,
		severity: SeverityError,
		label:    "Joining",
		title:    "This node is empty, and waits for the existing cluster",
		advice: "If this lasts, ask node %d for the status, and check that the other nodes can connect to this " +
			"node's raft port. If this node has a new address, give it to the cluster with `queen cluster add`.",
		docs: "#waiting-for-peers",
	},
	{
		cause:    CauseNotAdded,
		severity: SeverityWarning,
		label:    "Not added",
		title:    "A listed node waits to be added to the cluster",
		docs:     "#waiting-for-peers",
	},
}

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
			problems.add(p, "", 0, "")
			for _, id := range f.Nodes {
				problems.add(p, "", id, "")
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
	case cause == CauseDisksLost, cause == CauseJoining:
		p.Advice = fmt.Sprintf(p.Advice, f.Via)
	case len(f.Add) > 0:
		p.Advice = "The status of an administrator shows the commands that add and promote the waiting nodes."
		p.adminAdvice = addAdvice(f.Add, cmp.Or(f.Via, node))
	}
	return p
}

// addAdvice names the commands that make the nodes voters. via is a member.
func addAdvice(nodes []peer.Member, via int) string {
	var commands, ids []string
	for _, m := range nodes {
		commands = append(commands, fmt.Sprintf("`queen cluster add %s --raft %s --http %s`", m.ID, m.Raft, m.HTTP))
		ids = append(ids, m.ID)
	}
	return fmt.Sprintf("Send these commands to a member, such as node %d. Run %s. When /health returns 200 on "+
		"each added node, run `queen cluster promote %s`. Stop a node that should not be a member.",
		via, strings.Join(commands, " and "), strings.Join(ids, " "))
}

func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }

// ForAdmin returns the problem with the addresses that only administrators may see.
func (p Problem) ForAdmin() Problem {
	p.Detail = cmp.Or(p.adminDetail, p.Detail)
	p.Advice = cmp.Or(p.adminAdvice, p.Advice)
	return p
}
