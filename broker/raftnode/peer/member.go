package peer

import (
	"fmt"
	"strings"
)

// Member is one node of a cluster.
type Member struct {
	ID   string
	Raft string // host:port at which other nodes reach it
	HTTP string // host:port of its HTTP API
}

// Address returns the member's address as in raft's configuration: `raft/http`, the format of
// QUEEN_RAFT_PEERS.
func (m Member) Address() string { return m.Raft + "/" + m.HTTP }

// ParseMember parses an address from raft's configuration. A node that was bootstrapped in
// single-node mode has its ID as its address. No other node can reach such a node, so Raft and HTTP
// stay empty.
func ParseMember(id, address string) Member {
	raft, http, found := strings.Cut(address, "/")
	if !found {
		return Member{ID: id}
	}
	return Member{ID: id, Raft: raft, HTTP: http}
}

// noAddressError reports that no address of a member is known.
func noAddressError(id, address string) error {
	return fmt.Errorf("node %s has no raft address (%q): it was bootstrapped in single-node mode; "+
		"restart it with its address in QUEEN_RAFT_PEERS", id, address)
}
