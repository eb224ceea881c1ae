package raftnode

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/peer"
)

// Timeouts of a cluster. The others miss a dead leader after 1 to 2 s, and an election takes about
// one more second: clients see 503 for at most about 4 s (contract R3).
const (
	heartbeatTimeout = time.Second
	leaseTimeout     = 500 * time.Millisecond // a leader that hears from no majority for this long steps down
	commitEvery      = 10 * time.Millisecond  // how late a follower learns of a commit when nothing else is sent
	callTimeout      = 10 * time.Second       // limit of one raft call
	handOverLimit    = 3 * time.Second        // how long a stopping leader waits for another node to take over
)

// Cluster makes a node one of several. A nil Cluster is a cluster of one, which opens no port.
type Cluster struct {
	Port  *peer.Mux
	Self  peer.Member
	First []peer.Member // the first voters, including this node; read only when the log is empty
	Join  bool          // the log is empty: wait until a leader adds this node
}

func (o Options) validateCluster() error {
	c := o.Cluster
	id := o.NodeID
	if c == nil {
		return nil
	}
	var errs []error
	if o.Snapshots == nil || o.Restart == nil {
		errs = append(errs, errors.New("raft node: a cluster, and nowhere for snapshots"))
	}
	if c.Port == nil {
		errs = append(errs, errors.New("raft node: a cluster and no port"))
	}
	if c.Self.ID != id {
		errs = append(errs, fmt.Errorf("raft node: it is node %s, and its address is that of node %s", id, c.Self.ID))
	}
	if len(c.First) > 0 && !slices.ContainsFunc(c.First, func(m peer.Member) bool { return m.ID == id }) {
		errs = append(errs, fmt.Errorf("raft node: node %s is not among the first members", id))
	}
	return errors.Join(errs...)
}

// founders are the members that entry 1 names in an empty log: the same bytes on each of the first
// nodes. Empty: this node waits to be added.
func (o Options) founders() raft.Configuration {
	var list raft.Configuration
	if o.Cluster == nil {
		id := raft.ServerID(o.NodeID)
		list.Servers = []raft.Server{{Suffrage: raft.Voter, ID: id, Address: o.address()}}
		return list
	}
	for _, m := range o.Cluster.First {
		list.Servers = append(list.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       raft.ServerID(m.ID),
			Address:  raft.ServerAddress(m.Address()),
		})
	}
	slices.SortFunc(list.Servers, func(a, b raft.Server) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return list
}

// address is this node's address in raft's configuration. It is the node's id while no other node
// can reach it.
func (o Options) address() raft.ServerAddress {
	if o.Cluster == nil || o.Cluster.Self.Raft == "" {
		return raft.ServerAddress(o.NodeID)
	}
	return raft.ServerAddress(o.Cluster.Self.Address())
}

// transport returns the transport for raft's calls to other nodes.
func (n *Node) transport() raft.Transport {
	if n.o.Cluster == nil {
		_, t := raft.NewInmemTransport(n.o.address())
		return t
	}
	c := n.o.Cluster
	dialled := &links{}
	inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: streams{Listener: c.Port.Lane(peer.Raft), port: c.Port, open: dialled}, MaxPool: 3,
		Timeout: callTimeout, Logger: logger(n.o.Log, n.o.Now).Named("net"),
	})
	n.followers = newFollowers(n.o.Elapsed)
	n.carrier = &peerTransport{
		NetworkTransport: inner,
		seen:             n.followers,
		arriving:         newArriving(inner.Consumer(), &n.fresh, c.Port),
		open:             dialled,
	}
	return n.carrier
}

// tune sets the options that differ in a cluster of several nodes.
func (n *Node) tune(c *raft.Config) {
	if n.o.Cluster == nil {
		return
	}
	c.HeartbeatTimeout = heartbeatTimeout
	c.ElectionTimeout = heartbeatTimeout
	c.LeaderLeaseTimeout = leaseTimeout
	c.CommitTimeout = commitEvery
	if n.fresh.holds() {
		c.HeartbeatTimeout = neverElect
		c.ElectionTimeout = neverElect
	}
	c.ShutdownOnRemove = false // a removed node says so in its status, and serves what it has
}

// Members are the nodes of the cluster as this node knows them.
func (n *Node) Members() []raft.Server {
	return n.raft.GetConfiguration().Configuration().Servers
}

// addressOf is the address of a member.
func (n *Node) addressOf(id string) (string, bool) {
	for _, s := range n.Members() {
		if string(s.ID) == id {
			return string(s.Address), true
		}
	}
	return "", false
}

// tryHandOver passes the leadership to another voter, so that a stop costs no election. If that
// fails, the others hold an election.
func (n *Node) tryHandOver() {
	if n.o.Cluster == nil || n.raft.State() != raft.Leader || len(n.Members()) < 2 {
		return
	}
	done := make(chan error, 1)
	go func() { done <- n.raft.LeadershipTransfer().Error() }()
	limit := time.NewTimer(handOverLimit)
	defer limit.Stop()
	select {
	case err := <-done:
		if err != nil {
			n.o.Log.Warn().Err(err).Msg("the leadership could not be handed over: the others hold an election")
		}
	case <-limit.C:
		n.o.Log.Warn().Dur("within", handOverLimit).
			Msg("the leadership was not taken in time: the others hold an election")
	}
}

// tryRename stores this node's reachable address in the configuration: a node that was founded
// alone has none there, and a node that moved has an old one. It is best effort, at the beginning
// of each term, and runs beside everything else because it may wait.
func (n *Node) tryRename() {
	if n.o.Cluster == nil || n.o.Cluster.Self.Raft == "" {
		return
	}
	have, ok := n.addressOf(n.o.NodeID)
	if !ok || have == string(n.o.address()) {
		return
	}
	// the result does not matter: the next term tries again
	n.raft.AddVoter(raft.ServerID(n.o.NodeID), n.o.address(), 0, callTimeout)
}
