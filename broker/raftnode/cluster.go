package raftnode

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/peer"
)

// Cluster timeouts. Followers detect a dead leader after 1 to 2 s, and an election takes about one
// more second: clients wait for at most about 4 s while the leader changes.
const (
	heartbeatTimeout = time.Second
	leaseTimeout     = 500 * time.Millisecond // a leader that hears from no majority for this long steps down
	commitTimeout    = 10 * time.Millisecond  // an idle leader tells followers of a commit within this time
	rpcTimeout       = 10 * time.Second       // timeout of one raft RPC
	transferTimeout  = 3 * time.Second        // how long a stopping leader waits for another node to take over
)

// Cluster configures a node as a member of a multi-node cluster.
type Cluster struct {
	Mux  *peer.Mux
	Self peer.Member
	// InitialVoters are the listed peers, including this node. They form a new cluster if they are all
	// empty (bootstrap.go). Afterwards the node only watches them (survey.go).
	InitialVoters []peer.Member
	// Join makes an empty node wait to be added to a cluster, as does an empty InitialVoters. With Join,
	// InitialVoters need not include this node.
	Join bool
}

func (c *Cluster) joins() bool { return c.Join || len(c.InitialVoters) == 0 }

func (o Options) validateCluster() error {
	c := o.Cluster
	id := o.NodeID
	if c == nil {
		return nil
	}

	var errs []error
	if o.NeedSnapshot == nil {
		errs = append(errs, errors.New("raft node: Cluster requires NeedSnapshot"))
	}
	if c.Mux == nil {
		errs = append(errs, errors.New("raft node: Cluster.Mux is required"))
	}
	if c.Self.ID != id {
		errs = append(errs, fmt.Errorf("raft node: NodeID %s differs from Cluster.Self.ID %s", id, c.Self.ID))
	}
	if !c.joins() && !slices.ContainsFunc(c.InitialVoters, func(m peer.Member) bool {
		return m.ID == id
	}) {
		errs = append(errs, fmt.Errorf("raft node: node %s is not among the initial voters", id))
	}
	return errors.Join(errs...)
}

// initialConfiguration returns the configuration for entry 1, which is identical on all initial
// voters.
func (o Options) initialConfiguration() raft.Configuration {
	var config raft.Configuration
	if o.Cluster == nil {
		id := raft.ServerID(o.NodeID)
		config.Servers = []raft.Server{{Suffrage: raft.Voter, ID: id, Address: o.address()}}
		return config
	}

	for _, m := range o.Cluster.InitialVoters {
		config.Servers = append(config.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       raft.ServerID(m.ID),
			Address:  raft.ServerAddress(m.Address()),
		})
	}
	slices.SortFunc(config.Servers, func(a, b raft.Server) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return config
}

// address is this node's address in raft's configuration.
func (o Options) address() raft.ServerAddress {
	if o.Cluster == nil {
		return raft.ServerAddress(o.NodeID)
	}
	return serverAddress(o.Cluster.Self)
}

// serverAddress is a member's address in raft's configuration. A member that has no raft port is
// addressed by its ID.
func serverAddress(m peer.Member) raft.ServerAddress {
	if m.Raft == "" {
		return raft.ServerAddress(m.ID)
	}
	return raft.ServerAddress(m.Address())
}

// newTransport returns the transport for raft RPCs to other nodes.
func (n *Node) newTransport() raft.Transport {
	if n.opts.Cluster == nil {
		_, t := raft.NewInmemTransport(n.opts.address())
		return t
	}

	c := n.opts.Cluster
	conns := &connSet{}
	inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:  streamLayer{Listener: c.Mux.Listener(peer.Raft), mux: c.Mux, conns: conns},
		MaxPool: 3,
		Timeout: rpcTimeout,
		Logger:  newRaftLogger(n.opts.Log, n.opts.Now).Named("net"),
	})

	n.progress = newProgressTracker(n.opts.Elapsed)
	n.transport = &peerTransport{
		NetworkTransport: inner,
		node:             n,
		log:              n.raftLog,
		progress:         n.progress,
		filter:           newRPCFilter(inner.Consumer(), n),
		conns:            conns,
	}
	return n.transport
}

// configureCluster sets the options that differ in a cluster of several nodes.
func (n *Node) configureCluster(c *raft.Config) {
	if n.opts.Cluster == nil {
		return
	}
	c.HeartbeatTimeout = heartbeatTimeout
	c.ElectionTimeout = heartbeatTimeout
	c.LeaderLeaseTimeout = leaseTimeout
	c.CommitTimeout = commitTimeout
	if n.voteGate.isClosed() {
		c.HeartbeatTimeout = neverElect
		c.ElectionTimeout = neverElect
	}
	c.ShutdownOnRemove = false // a removed node keeps serving its status and local data
}

// Members returns the servers in this node's latest raft configuration. A node that needs a snapshot
// returns those of the leader.
func (n *Node) Members() []raft.Server {
	if noticed := n.noticedMembers.Load(); noticed != nil {
		return *noticed
	}
	return n.raft.GetConfiguration().Configuration().Servers
}

// otherVoters returns the IDs of the voters except this node, and how many voters form a quorum.
func (n *Node) otherVoters() (ids []string, quorum int) {
	voters := voterIDs(n.Members())
	quorum = len(voters)/2 + 1
	return slices.DeleteFunc(voters, func(id string) bool { return id == n.opts.NodeID }), quorum
}

func voterIDs(members []raft.Server) (ids []string) {
	for _, s := range members {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// addressOf returns the address of a member.
func (n *Node) addressOf(id string) (string, bool) {
	for _, s := range n.Members() {
		if string(s.ID) == id {
			return string(s.Address), true
		}
	}
	return "", false
}

// tryUpdateAddress stores this node's address in the raft configuration. The stored address is
// missing if the node was bootstrapped in single-node mode, and stale if the node has moved. The
// call may block, so it runs in its own goroutine at the start of each term.
//
// A mistyped address would cut this node off from the other members, and they could not learn the
// correction. So unless this node is the only member, it must first reach itself at the new address.
func (n *Node) tryUpdateAddress() {
	if n.opts.Cluster == nil || n.opts.Cluster.Self.Raft == "" {
		return
	}
	current, ok := n.addressOf(n.opts.NodeID)
	if !ok || current == string(n.opts.address()) {
		return
	}

	if len(n.Members()) > 1 {
		if err := n.probe(context.Background(), n.opts.Cluster.Self); err != nil {
			n.opts.Log.Warn().Err(err).Str("kept", current).
				Msg("this node does not respond at its address in QUEEN_RAFT_PEERS: correct the setting")
			return
		}
	}

	// The result does not matter: the next term tries again.
	n.raft.AddVoter(raft.ServerID(n.opts.NodeID), n.opts.address(), 0, rpcTimeout)
}

// OtherMembers returns the IDs of all members except this node, with the leader first. hasLeader is
// false if no other node is known to lead.
func (n *Node) OtherMembers() (ids []string, hasLeader bool) {
	_, leader := n.raft.LeaderWithID()
	for _, s := range n.Members() {
		if id := string(s.ID); id != n.opts.NodeID && s.ID != leader {
			ids = append(ids, id)
		}
	}
	if leader == "" || string(leader) == n.opts.NodeID {
		return ids, false
	}
	return slices.Insert(ids, 0, string(leader)), true
}
