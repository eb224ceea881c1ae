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
	livenessTimeout = 3 * heartbeatTimeout // a node counts as live if its last answer is no older than this
	promoteMaxLag   = 1000                 // how many entries a learner may lack when it becomes a voter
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
	applied := n.appliedMembers()
	latest := n.raft.GetConfiguration().Configuration()
	committed := n.raft.CommitIndex()
	// raft uses new members before their entry is committed and applied
	inFlight := !slices.Equal(latest.Servers, applied.config.Servers)
	_, leader := n.raft.LeaderWithID()
	m := Membership{
		NodeID: numericID(raft.ServerID(n.opts.NodeID)), Source: "follower", Term: n.raft.CurrentTerm(),
		Voters:          []int{},
		Learners:        []int{},
		MembershipIndex: applied.index, MembershipCommitted: !inFlight, ChangeInFlight: inFlight,
		LastLogIndex: n.raft.LastIndex(), CommittedIndex: committed, LiveWithinMs: livenessTimeout.Milliseconds(),
		PromoteMaxLag: promoteMaxLag,
		Members:       []Member{},
	}
	if leader != "" {
		id := numericID(leader)
		m.Leader = &id
	}
	isLeader := n.raft.State() == raft.Leader
	if isLeader {
		m.Source = "leader"
	} else if last := n.raft.LastContact(); !last.IsZero() {
		m.ViewAgeMs = max(0, n.opts.Now().Sub(last).Milliseconds())
	}
	servers := slices.Clone(latest.Servers)
	slices.SortFunc(servers, func(a, b raft.Server) int { return numericID(a.ID) - numericID(b.ID) })
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			m.Voters = append(m.Voters, numericID(s.ID))
		} else {
			m.Learners = append(m.Learners, numericID(s.ID))
		}
		m.Members = append(m.Members, n.describeMember(s, isLeader, m.LastLogIndex))
	}
	return m
}

func (n *Node) describeMember(s raft.Server, isLeader bool, last uint64) Member {
	addr := peer.ParseMember(string(s.ID), string(s.Address))
	m := Member{NodeID: numericID(s.ID), Voter: s.Suffrage == raft.Voter, Raft: addr.Raft, HTTP: addr.HTTP}
	if !isLeader {
		return m
	}
	matched := last
	lag := uint64(0)
	ack := int64(0)
	live := true
	if string(s.ID) != n.opts.NodeID {
		f, known := n.progressOf(string(s.ID))
		since := n.opts.Elapsed() - f.lastAck
		matched, lag, live = f.matched, last-min(last, f.matched), known && since <= livenessTimeout
		if ack = since.Milliseconds(); !known {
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

func (n *Node) progressOf(id string) (progress, bool) {
	if n.progress == nil {
		return progress{}, false
	}
	return n.progress.get(id)
}

// numericID converts a node id, which is a number in this product.
func numericID(id raft.ServerID) int {
	n, err := strconv.Atoi(string(id))
	if err != nil {
		return 0
	}
	return n
}

// defaultChangeTimeout is how long a change may take when the caller sets no deadline.
const defaultChangeTimeout = 30 * time.Second
