package health

import (
	"strings"
	"testing"

	"queen/broker/raftnode"
	"queen/broker/raftnode/peer"
)

func TestWaitingNodeReportsOnlyWhyItWaits(t *testing.T) {
	lost := raftnode.Finding{Kind: raftnode.FindingDisksLost, Nodes: []int{1, 2}, Summary: "s", Detail: "d", Via: 3}
	self := nodeReport{Node: Node{ID: 1, Self: true, Role: roleNonMember}, Peers: []raftnode.Finding{lost}}
	problems := merge([]nodeReport{self}, false).Problems
	if len(problems) != 1 || !strings.Contains(problems[0].Advice, "QUEEN_RAFT_FORCE_RECOVER=3") {
		t.Errorf("%+v", problems)
	}
}

func TestAnyNodeReportsAPeerOfAnotherCluster(t *testing.T) {
	other := raftnode.Finding{Kind: raftnode.FindingOtherCluster, Nodes: []int{9}, Summary: "s", Detail: "d"}
	s := merge([]nodeReport{
		{Node: Node{ID: 1, Self: true, Voter: true, CaughtUp: true}},
		{Node: Node{ID: 2, Voter: true, CaughtUp: true}, Peers: []raftnode.Finding{other}},
	}, true)
	if len(s.Problems) != 1 || s.Problems[0].Cause != CauseOtherCluster || s.noLeader != nil {
		t.Errorf("%+v", s.Problems)
	}
}

func TestOnlyAdministratorsSeeTheAddressesOfPeers(t *testing.T) {
	p := peerProblem(raftnode.Finding{
		Kind: raftnode.FindingNotAdded, Summary: "node 2", Detail: "node 2 at n2:7400",
		Add: []peer.Member{{ID: "2", Raft: "n2:7400", HTTP: "n2:6632"}},
	}, 1)
	if strings.Contains(p.Detail+p.Advice, "n2:") {
		t.Errorf("any operator sees %+v", p)
	}
	admin := p.ForAdmin()
	if !strings.Contains(admin.Advice, "`queen cluster add 2 --raft n2:7400 --http n2:6632`") ||
		!strings.Contains(admin.Detail, "n2:7400") {
		t.Errorf("an administrator sees %+v", admin)
	}
}
