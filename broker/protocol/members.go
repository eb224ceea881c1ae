package protocol

// Membership describes the cluster membership, in the format of the API.
type Membership struct {
	NodeID int `json:"nodeId"`
	// Source is "leader" if this is the leader's view, otherwise "follower".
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
