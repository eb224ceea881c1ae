package raftnode

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// The broker takes the snapshots and cuts the log, not raft. raft could do both (raft.Snapshot),
// but not in the way that is needed here. It counts entries, while disks count bytes. Its snapshot
// stands at the last entry that went to the machine: that may be a barrier, which no state has
// seen, while the state on disk stands at another command. And it cuts the log as soon as the new
// snapshot exists, before older ones are removed.
//
// Everything here depends on the index that the state has applied: which entries may be removed
// (Truncate), what a start reads (standing), and whether a log continues a state (raftlog.Check).
// raft does not need to know: it never reads entries below the applied index, except for a follower
// that is behind; to that one it sends a snapshot instead.

// SnapshotMeta is what a snapshot at an index must store about the log.
type SnapshotMeta struct {
	Term         uint64 // term of the entry with that index
	MembersIndex uint64 // raft index of the entry that named the members of the cluster
	Members      []byte // data of that entry
}

// SnapshotMeta describes the entry with this index. The entry must be applied and still be in the
// log.
func (n *Node) SnapshotMeta(index uint64) (SnapshotMeta, error) {
	var e raft.Log
	if err := n.raftLog.GetLog(index, &e); err != nil {
		return SnapshotMeta{}, fmt.Errorf("raft log: %w", err)
	}
	m := n.appliedMembers()
	return SnapshotMeta{Term: e.Term, MembersIndex: m.index, Members: m.data}, nil
}

// Truncate removes the log entries below index, which a durable snapshot at index replaces. The
// entry itself stays: its term is needed, and a log is never empty. A leader also keeps, for up to
// maxHoldTime, the entries that a live follower still lacks; whole says whether everything was
// removed. Truncate may run concurrently with Propose. After an error it may be called again: the
// log is unchanged, or has lost only entries that were to be removed.
func (n *Node) Truncate(index uint64) (complete bool, err error) {
	first, err := n.raftLog.FirstIndex()
	if err != nil {
		return false, fmt.Errorf("raft log: %w", err)
	}
	if applied := n.fsm.state.Applied(); index > applied {
		return false, fmt.Errorf("raft log: it may not be cut at entry %d, the state has applied entry %d",
			index, applied)
	}
	limit := n.truncationLimit(index)
	if limit <= first {
		return limit == index || index <= first, nil
	}
	if first == 1 {
		if err := n.store.Set([]byte(membersKey), n.appliedMembers().encode()); err != nil {
			return false, fmt.Errorf("raft log: keep the members of the cluster: %w", err)
		}
	}
	if err := n.raftLog.DeleteRange(first, limit-1); err != nil {
		return false, fmt.Errorf("raft log: cut off entries %d to %d: %w", first, limit-1, err)
	}
	return limit == index, nil
}

const (
	holdAckTimeout = 10 * time.Second // the log is not kept for a follower whose last answer is older than this
	maxHoldTime    = 10 * time.Minute // nor longer than this for any follower: it gets a snapshot then
)

// truncationLimit returns the entry at which the log may be cut, at most index: no live follower
// needs the entries below it.
func (n *Node) truncationLimit(index uint64) uint64 {
	if n.progress == nil || n.raft.State() != raft.Leader {
		return index
	}
	limit := index
	for _, s := range n.Members() {
		limit = min(limit, n.progress.truncationLimit(string(s.ID), index))
	}
	return limit
}

// LogBytes returns the size of the full log files: about what a snapshot could free, to within one
// file. It is 0 if the store does not know its size.
func (n *Node) LogBytes() int64 { return n.raftLog.Size() }
