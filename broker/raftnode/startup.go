package raftnode

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/raftlog"
)

// bootstrapSingleNode writes the initial configuration to an empty log, as entry 1 of term 1. For
// multi-node clusters see bootstrap.go.
//
// Bootstrapping takes two writes: the term, and then the entry. A power loss between them leaves a
// term without members, and the node would never become leader. Unlike raft.BootstrapCluster, this
// function recovers from that case. An empty log in a later term means that the log was lost,
// because no election can precede entry 1.
func (n *Node) bootstrapSingleNode() error {
	last, err := n.store.LastIndex()
	if err != nil || last > 0 || n.opts.Cluster != nil {
		return err
	}

	members := n.opts.initialConfiguration()
	switch term, err := StoredTerm(n.store); {
	case err != nil:
		return err
	case term > 1:
		return fmt.Errorf("the raft log is empty but this node has been in term %d: the log is lost, "+
			"restore the directory from a backup", term)
	}

	if err := n.store.SetUint64([]byte(raftlog.CurrentTermKey), 1); err != nil {
		return err
	}
	return n.raftLog.StoreLog(&raft.Log{
		Index: 1,
		Term:  1,
		Type:  raft.LogConfiguration,
		Data:  raft.EncodeConfiguration(members),
	})
}

// checkMembership reads the cluster membership, and rejects the directory of another node. With
// such a directory this node could never be elected, and raft would wait forever for a leader.
func (n *Node) checkMembership(id raft.ServerID) (err error) {
	if n.members, err = readMembers(n.raftLog, n.store); err != nil {
		return err
	}

	var names []string
	for _, s := range n.members.config.Servers {
		names = append(names, string(s.ID))
	}
	switch found := slices.Contains(names, string(id)); {
	case n.opts.Cluster == nil && found && len(names) > 1:
		return fmt.Errorf("the raft log in %s belongs to a cluster of nodes %s: "+
			"start this node with QUEEN_RAFT_TOKEN and the address known to its peers (QUEEN_RAFT_PEERS or "+
			"QUEEN_RAFT_LISTEN)",
			n.opts.Dir, strings.Join(names, ", "))
	case found, n.opts.Cluster != nil:
		// A clustered node may be absent from the configuration before joining or after being
		// removed. checkNodeID has verified that the log belongs to this node.
		return nil
	}
	return fmt.Errorf("the raft log in %s belongs to node %s, but this is node %s: "+
		"correct QUEEN_RAFT_NODE_ID or use another directory",
		n.opts.Dir, strings.Join(names, ", "), id)
}

// ResumeFromSnapshot prepares a log to continue from a snapshot that a leader sent. It empties the
// log, unless the log has the snapshot's last entry or begins right after that entry. It also
// stores the snapshot's configuration. It is idempotent.
func ResumeFromSnapshot(dir string, s raftlog.Store, index uint64, p SnapshotMeta) error {
	l := raftlog.New(s, raftlog.Options{Clustered: true, Applied: func() uint64 { return 0 }})
	first, err := l.FirstIndex()
	if err != nil {
		return fmt.Errorf("raft log in %s: %w", dir, err)
	}
	last, err := l.LastIndex()
	if err != nil {
		return fmt.Errorf("raft log in %s: %w", dir, err)
	}

	same := false
	if first <= index && index <= last {
		var entry raft.Log
		if err := l.GetLog(index, &entry); err != nil {
			return fmt.Errorf("the raft log in %s is corrupt, restore the directory from a backup: %w", dir, err)
		}
		same = entry.Term == p.Term
	}
	if last > 0 && !same && first != index+1 {
		if err := l.DeleteRange(first, last); err != nil {
			return fmt.Errorf("raft log in %s: delete entries replaced by the snapshot: %w", dir, err)
		}
	}

	stored, err := readMembers(l, s)
	if err == nil && stored.index > p.MembersIndex {
		return nil
	}

	config, err := decodeMembers(p.Members)
	if err != nil {
		return err
	}
	if err := s.Set([]byte(membersKey),
		configEntry{index: p.MembersIndex, data: p.Members, config: config}.encode()); err != nil {
		return fmt.Errorf("raft log in %s: store cluster membership: %w", dir, err)
	}
	return nil
}

// ownerKey is the key in the stable store that holds the ID of the node that owns the log.
const ownerKey = "Node"

// checkNodeID stores which node owns this log, and rejects any other node. Another node could vote
// a second time in a term in which the owner has voted.
func (n *Node) checkNodeID() error {
	owned, err := checkOwner(n.opts.Dir, n.store, n.opts.NodeID)
	if err != nil || owned || n.opts.Cluster == nil {
		return err
	}
	return n.store.Set([]byte(ownerKey), []byte(n.opts.NodeID))
}

// checkOwner reports whether the node with this ID owns the log, and fails if another node owns it.
func checkOwner(dir string, s raftlog.Store, id string) (bool, error) {
	owner, err := s.Get([]byte(ownerKey))
	if err != nil {
		return false, err
	}
	if len(owner) > 0 && string(owner) != id {
		return false, fmt.Errorf("the raft log in %s belongs to node %s, but this is node %s: "+
			"correct QUEEN_RAFT_NODE_ID or use another directory", dir, owner, id)
	}
	return len(owner) > 0, nil
}

// pollInterval is the poll interval of the loops that wait for this node to catch up.
const pollInterval = 10 * time.Millisecond
