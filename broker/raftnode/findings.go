package raftnode

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"queen/broker/raftnode/peer"
)

// FindingKind says what a Finding is about. Nodes exchange the values.
type FindingKind string

// These kinds keep a node from serving. A node has at most one of them.
const (
	FindingForming   FindingKind = "forming"    // the node is empty, and Nodes keep a new cluster from forming
	FindingRestored  FindingKind = "restored"   // the node was restored, and Nodes are not known to be empty
	FindingJoining   FindingKind = "joining"    // the node is empty, and waits for the cluster of Via
	FindingNotMember FindingKind = "not_member" // the node is empty, and has to be added to the cluster of Via
	FindingRival     FindingKind = "rival"      // the node is the only voter, and Nodes may run another cluster
	FindingDisksLost FindingKind = "disks_lost" // Nodes have lost their data, so only a recovery of Via helps
)

// A node that serves can have these kinds too.
const (
	FindingOtherCluster FindingKind = "other_cluster" // Nodes belong to another cluster
	FindingNotAdded     FindingKind = "not_added"     // Nodes are listed and empty, but are not members
)

// Finding is something that a node has learned from its peers, and that an operator should know.
type Finding struct {
	Kind  FindingKind
	Nodes []int // the nodes that cause the finding
	// Summary has a clause for each reason, such as "node 2 does not answer; node 3 has QUEEN_RAFT_JOIN set".
	// It contains no address. Detail is the same text with addresses and errors.
	Summary, Detail string
	Via             int           // a node that has the data; 0 unless the kind mentions it
	Add             []peer.Member // the nodes to add, for FindingNotMember and FindingNotAdded
}

// add adds a reason that is about one node. detail may be empty.
func (f *Finding) add(id, reason, detail string) {
	f.Nodes = append(f.Nodes, numericID(raft.ServerID(id)))
	if f.Summary != "" {
		f.Summary += "; "
		f.Detail += "; "
	}
	f.Summary += "node " + id + " " + reason
	f.Detail += "node " + id + " " + reason
	if detail != "" {
		f.Detail += " (" + detail + ")"
	}
}

func (f *Finding) names(id string) bool {
	return slices.Contains(f.Nodes, numericID(raft.ServerID(id)))
}

// addFailure adds the reason why a node has not answered.
func (f *Finding) addFailure(a answer) {
	if errors.Is(a.err, peer.ErrWrongCluster) {
		f.add(a.node.ID, "belongs to another cluster", "at "+a.node.Raft)
		return
	}
	f.add(a.node.ID, "does not answer", strings.TrimPrefix(a.err.Error(), "node "+a.node.ID+" "))
}

// Findings returns what this node's latest survey has found. A survey is up to 5 s old.
func (n *Node) Findings() []Finding {
	s := n.survey.Load()
	if s == nil {
		return nil
	}
	all := []Finding{s.findOtherCluster(), n.waitingFor()}
	if now := n.standing(); now.HasLeader {
		all = append(all, findNotAdded(s.listed(), now))
	}
	return slices.DeleteFunc(all, func(f Finding) bool { return f.Summary == "" })
}

// waitingFor returns the finding that keeps this node from serving. Its Summary is empty if there is none.
func (n *Node) waitingFor() Finding {
	if rival := n.findRival(); rival.Summary != "" {
		return rival
	}
	s := n.survey.Load()
	if s == nil || s.self.HasLeader || n.hasLeader() {
		return Finding{}
	}
	if s.self.Restored {
		return s.findRestored()
	}

	all := append([]answer{{standing: s.self, node: n.opts.Cluster.Self}}, s.answers...)
	best := slices.MaxFunc(all, compareData)
	lost := findDisksLost(all, best)
	_, isMember := best.Members[n.opts.NodeID]
	switch {
	case lost.Summary != "":
		return lost
	case s.self.HasData, !best.HasData && s.self.Join:
		return Finding{}
	case !best.HasData:
		return s.findForming(n.opts.NodeID)
	}

	f := Finding{Kind: FindingJoining, Via: numericID(raft.ServerID(best.node.ID))}
	switch {
	case best.Restored:
		f.add(best.node.ID, "was restored from a backup, and waits until all its listed peers are empty", "")
	case !best.HasLeader:
		f.add(best.node.ID, "has data, but its cluster has no leader", "")
	case isMember:
		f.add(best.node.ID, "has data, but its leader has not reached this node and enough voters yet", "")
	default:
		f.Kind = FindingNotMember
		f.Add = findNotAdded(all, best.standing).Add
		f.add(best.node.ID, "has data, and this node is not a member of its cluster", "")
	}
	return f
}

// findRival returns what keeps a sole voter from accepting its first command: a listed peer that has
// rejected this node, or that has not been asked yet. Its Summary is empty if there is none.
//
// A sole voter needs nobody's vote. So nothing else would keep it from taking pushes in the place of a
// member, for example after its directory was restored or wiped, and then started once without the list.
// A node that has begun to serve goes on, because the other cluster may be the newcomer.
func (n *Node) findRival() Finding {
	select {
	case <-n.becameLeader:
		return Finding{}
	default:
	}

	s := n.survey.Load()
	if _, quorum := n.otherVoters(); s == nil || quorum > 1 || !n.isRaftLeader() {
		return Finding{}
	}

	f := Finding{Kind: FindingRival}
	for _, a := range s.listed() {
		switch rejection := s.rejections[a.node.ID]; {
		case errors.Is(rejection, peer.ErrWrongCluster):
			f.add(a.node.ID, "has answered that it belongs to another cluster", "at "+a.node.Raft)
		case rejection != nil:
			f.add(a.node.ID, "has rejected this node", rejection.Error())
		case errors.Is(a.err, errNotAsked):
			f.addFailure(a)
		}
	}
	return f
}

// compareData orders nodes by how much they know of their cluster.
func compareData(a, b answer) int {
	rank := func(s standing) int {
		switch {
		case !s.HasData:
			return 0
		case s.HasLeader:
			return 3
		case s.Voting:
			return 2
		}
		return 1
	}
	return cmp.Or(rank(a.standing)-rank(b.standing), cmp.Compare(a.LastLog, b.LastLog),
		strings.Compare(b.node.ID, a.node.ID)) // so that all nodes name the same one
}

// findDisksLost checks whether the voters that may vote are too few to ever elect a leader. Only a leader
// could open the gates of the others.
func findDisksLost(all []answer, survivor answer) Finding {
	_, isMember := survivor.Members[survivor.node.ID] // a learner can be recovered too
	if !survivor.HasData || !survivor.Voting || survivor.HasLeader || !isMember {
		return Finding{}
	}

	f := Finding{Kind: FindingDisksLost, Via: numericID(raft.ServerID(survivor.node.ID))}
	voters := 0
	for _, id := range slices.Sorted(maps.Keys(survivor.Members)) {
		if !survivor.Members[id] {
			continue
		}
		voters++
		if slices.ContainsFunc(all, func(a answer) bool { return a.node.ID == id && a.err == nil && !a.Voting }) {
			f.add(id, "lacks the data of the cluster, and cannot vote", "")
		}
	}

	if voters-len(f.Nodes) > voters/2 {
		return Finding{}
	}
	return f
}

func (s *survey) findForming(self string) Finding {
	const oldList = "began to form a cluster with an earlier QUEEN_RAFT_PEERS: start it on an empty data directory"
	f := Finding{Kind: FindingForming}
	if s.self.OldList {
		f.add(self, oldList, "")
		return f
	}

	for _, a := range s.listed() {
		switch {
		case a.err != nil:
			f.addFailure(a)
		case a.Join:
			f.add(a.node.ID, "has QUEEN_RAFT_JOIN set", "")
		case a.OldList:
			f.add(a.node.ID, oldList, "")
		case !slices.Equal(a.Peers, s.self.Peers):
			f.add(a.node.ID, "has another QUEEN_RAFT_PEERS", describeDifference(a.Peers, s.self.Peers))
		case s.self.Voting && !a.Voting:
			f.add(a.node.ID, "still waits for a peer", "")
		}
	}
	return s.withCallers(f)
}

// withCallers completes the reasons for which an empty or a restored node does not start.
func (s *survey) withCallers(f Finding) Finding {
	for _, c := range s.sortedCallers() {
		if !f.names(c.ID) {
			f.add(c.ID, "has data, and has contacted this node", "from "+c.Host)
		}
	}
	if f.Summary == "" {
		f.Summary = "the first leader is not elected yet"
		f.Detail = f.Summary
	}
	return f
}

// describeDifference names the items that are in only one of two lists of peers.
func describeDifference(theirs, ours []string) string {
	var parts []string
	describe := func(verb string, list, without []string) {
		only := slices.DeleteFunc(slices.Clone(list), func(item string) bool { return slices.Contains(without, item) })
		if len(only) > 0 {
			parts = append(parts, verb+" "+strings.Join(only, ","))
		}
	}
	describe("it has", theirs, ours)
	describe("it lacks", ours, theirs)
	return strings.Join(parts, ", and ")
}

func (s *survey) findRestored() Finding {
	f := Finding{Kind: FindingRestored}
	for _, a := range s.listed() {
		switch {
		case a.err != nil:
			f.addFailure(a)
		case a.holdsRestoredNode():
			f.add(a.node.ID, "has begun another cluster", "")
		}
	}
	return s.withCallers(f)
}

func (s *survey) findOtherCluster() Finding {
	f := Finding{Kind: FindingOtherCluster}
	for _, a := range s.answers {
		if errors.Is(a.err, peer.ErrWrongCluster) {
			f.addFailure(a)
		}
	}
	for _, c := range s.sortedCallers() {
		if c.OtherCluster && !f.names(c.ID) {
			f.add(c.ID, "of another cluster keeps contacting this cluster", "from "+c.Host)
		}
	}
	return f
}

func (s *survey) sortedCallers() []peer.Caller {
	return slices.SortedFunc(maps.Keys(s.callers), func(a, b peer.Caller) int {
		return cmp.Or(strings.Compare(a.ID, b.ID), strings.Compare(a.Host, b.Host))
	})
}

// findNotAdded returns the empty nodes that are missing from the members of a cluster.
func findNotAdded(answers []answer, cluster standing) Finding {
	f := Finding{Kind: FindingNotAdded}
	for _, a := range answers {
		_, isMember := cluster.Members[a.node.ID]
		if a.err == nil && !a.HasData && !isMember && a.node.Raft != "" {
			f.add(a.node.ID, "is listed in QUEEN_RAFT_PEERS and is empty, but is not a member", "")
			f.Add = append(f.Add, a.node)
		}
	}
	slices.SortFunc(f.Add, func(a, b peer.Member) int { return strings.Compare(a.ID, b.ID) })
	return f
}

// logFindings logs the findings that are not among previous, and returns all current findings.
func (n *Node) logFindings(previous []Finding) []Finding {
	current := n.Findings()
	for _, f := range current {
		if slices.ContainsFunc(previous, func(p Finding) bool { return p.Kind == f.Kind && p.Summary == f.Summary }) {
			continue
		}

		level := zerolog.InfoLevel
		message := "waiting to join the existing cluster"
		switch f.Kind {
		case FindingForming:
			message = "waiting to form a new cluster: every listed peer must be empty and have the same list"
		case FindingRestored:
			level = zerolog.WarnLevel
			message = "restored from a backup, waiting until every listed peer has answered that it is empty"
		case FindingNotMember, FindingNotAdded:
			message = "empty nodes are waiting to be added: `queen status` shows the commands"
		case FindingDisksLost:
			level = zerolog.ErrorLevel
			message = "too many voters have lost their data to elect a leader: `queen status` says how to recover"
		case FindingOtherCluster:
			level = zerolog.ErrorLevel
			message = "a peer belongs to another cluster: stop one of the two clusters, and keep its data directories"
		case FindingRival:
			level = zerolog.ErrorLevel
			message = "not serving, because a listed peer may belong to another cluster: see `queen status`"
		case FindingJoining:
		}

		n.opts.Log.WithLevel(level).Str("why", f.Detail).Msg(message)
	}
	return current
}
