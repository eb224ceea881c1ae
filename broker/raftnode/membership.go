package raftnode

import (
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
)

// Limits that a membership change is checked against.
const (
	memberLive    = 3 * heartbeatTimeout // a node counts as live if its last answer is no older than this
	promoteMaxLag = 1000                 // how many entries a learner may lack when it becomes a voter
)

// Membership describes the members of the cluster, in the format of the API (contract R3).
type Membership struct {
	NodeID int `json:"nodeId"`
	// leader: the leader's own knowledge; follower: what this node has heard
	Source              string   `json:"source"`
	ViewAgeMs           int64    `json:"viewAgeMs"`
	Leader              *int     `json:"leader"`
	Term                uint64   `json:"term"`
	Voters              []int    `json:"voters"`
	Learners            []int    `json:"learners"`
	Joint               *[][]int `json:"joint"` // always null: members change one at a time
	MembershipIndex     uint64   `json:"membershipIndex"`
	MembershipCommitted bool     `json:"membershipCommitted"`
	ChangeInFlight      bool     `json:"changeInFlight"`
	LastLogIndex        uint64   `json:"lastLogIndex"`
	CommittedIndex      uint64   `json:"committedIndex"`
	LiveWithinMs        int64    `json:"liveWithinMs"`
	PromoteMaxLag       uint64   `json:"promoteMaxLag"`
	Members             []Member `json:"members"`
}

// Member is one node of a Membership. Values that only the leader knows are null on other nodes.
type Member struct {
	NodeID    int     `json:"nodeId"`
	Voter     bool    `json:"voter"`
	Raft      string  `json:"raft"`
	HTTP      string  `json:"http"`
	Matched   *uint64 `json:"matched"`
	Lag       *uint64 `json:"lag"`
	LastAckMs *int64  `json:"lastAckMs"`
	Live      *bool   `json:"live"`
}

// Membership returns the members as this node knows them.
func (n *Node) Membership() Membership {
	kept := n.kept()
	latest := n.raft.GetConfiguration().Configuration()
	committed := n.raft.CommitIndex()
	// raft uses new members before their entry is committed and applied
	inFlight := !slices.Equal(latest.Servers, kept.list.Servers)
	_, leader := n.raft.LeaderWithID()
	m := Membership{
		NodeID: number(raft.ServerID(n.o.NodeID)), Source: "follower", Term: n.raft.CurrentTerm(), Voters: []int{},
		Learners:        []int{},
		MembershipIndex: kept.index, MembershipCommitted: !inFlight, ChangeInFlight: inFlight,
		LastLogIndex: n.raft.LastIndex(), CommittedIndex: committed, LiveWithinMs: memberLive.Milliseconds(),
		PromoteMaxLag: promoteMaxLag,
		Members:       []Member{},
	}
	if leader != "" {
		id := number(leader)
		m.Leader = &id
	}
	leads := n.raft.State() == raft.Leader
	if leads {
		m.Source = "leader"
	} else if last := n.raft.LastContact(); !last.IsZero() {
		m.ViewAgeMs = max(0, n.o.Now().Sub(last).Milliseconds())
	}
	servers := slices.Clone(latest.Servers)
	slices.SortFunc(servers, func(a, b raft.Server) int { return number(a.ID) - number(b.ID) })
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			m.Voters = append(m.Voters, number(s.ID))
		} else {
			m.Learners = append(m.Learners, number(s.ID))
		}
		m.Members = append(m.Members, n.member(s, leads, m.LastLogIndex))
	}
	return m
}

func (n *Node) member(s raft.Server, leads bool, last uint64) Member {
	at := peer.Parse(string(s.ID), string(s.Address))
	m := Member{NodeID: number(s.ID), Voter: s.Suffrage == raft.Voter, Raft: at.Raft, HTTP: at.HTTP}
	if !leads {
		return m
	}
	matched := last
	lag := uint64(0)
	ack := int64(0)
	live := true
	if string(s.ID) != n.o.NodeID {
		f, heard := n.heard(string(s.ID))
		since := n.o.Elapsed() - f.at
		matched, lag, live = f.matched, last-min(last, f.matched), heard && since <= memberLive
		if ack = since.Milliseconds(); !heard {
			m.Matched = &matched
			m.Lag = &lag
			m.Live = &live
			return m
		}
	}
	m.Matched = &matched
	m.Lag = &lag
	m.LastAckMs = &ack
	m.Live = &live
	return m
}

func (n *Node) heard(id string) (follower, bool) {
	if n.followers == nil {
		return follower{}, false
	}
	return n.followers.of(id)
}

// number converts a node id, which is a number in this product.
func number(id raft.ServerID) int {
	n, err := strconv.Atoi(string(id))
	if err != nil {
		return 0
	}
	return n
}

// changeLimit is how long a change may take when the caller sets no deadline.
const changeLimit = 30 * time.Second
