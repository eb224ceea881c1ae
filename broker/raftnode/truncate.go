package raftnode

import (
	"errors"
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

// Point is what a snapshot at an index must store about the log.
type Point struct {
	Term      uint64 // term of the entry with that index
	MembersAt uint64 // raft index of the entry that named the members of the cluster
	Members   []byte // data of that entry
}

// Point describes the entry with this index. The entry must be applied and still be in the log.
func (n *Node) Point(index uint64) (Point, error) {
	var e raft.Log
	if err := n.logs.GetLog(index, &e); err != nil {
		return Point{}, fmt.Errorf("raft log: %w", err)
	}
	m := n.kept()
	return Point{Term: e.Term, MembersAt: m.index, Members: m.data}, nil
}

// Truncate removes the log entries below index, which a durable snapshot at index replaces. The
// entry itself stays: its term is needed, and a log is never empty. A leader also keeps, for up to
// holdLimit, the entries that a live follower still lacks; whole says whether everything was
// removed. Truncate may run concurrently with Propose. After an error it may be called again: the
// log is unchanged, or has lost only entries that were to be removed.
func (n *Node) Truncate(index uint64) (whole bool, err error) {
	first, err := n.logs.FirstIndex()
	if err != nil {
		return false, fmt.Errorf("raft log: %w", err)
	}
	if applied := n.machine.to.Applied(); index > applied {
		return false, fmt.Errorf("raft log: it may not be cut at entry %d, the state has applied entry %d",
			index, applied)
	}
	cut := n.holdFor(index)
	if cut <= first {
		return cut == index || index <= first, nil
	}
	if first == 1 {
		if err := n.store.Set([]byte(membersKey), n.kept().encode()); err != nil {
			return false, fmt.Errorf("raft log: keep the members of the cluster: %w", err)
		}
	}
	if err := n.logs.DeleteRange(first, cut-1); err != nil {
		return false, fmt.Errorf("raft log: cut off entries %d to %d: %w", first, cut-1, err)
	}
	return cut == index, nil
}

const (
	liveWithin = 10 * time.Second // the log is not kept for a follower whose last answer is older than this
	holdLimit  = 10 * time.Minute // nor longer than this for any follower: it gets a snapshot then
)

// holdFor returns the entry at which the log may be cut, at most index: no live follower needs the
// entries below it.
func (n *Node) holdFor(index uint64) uint64 {
	if n.followers == nil || n.raft.State() != raft.Leader {
		return index
	}
	cut := index
	for _, s := range n.Members() {
		cut = min(cut, n.followers.hold(string(s.ID), index))
	}
	return cut
}

// LogBytes returns the size of the full log files: about what a snapshot could free, to within one
// file. It is 0 if the store does not know its size.
func (n *Node) LogBytes() int64 { return n.logs.Size() }

var errNoStream = errors.New("this node has no follower: no snapshot is sent or received")
