package raftnode

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// The broker, not raft, takes snapshots and truncates the log. raft.Snapshot does not fit, for
// three reasons. It counts entries instead of bytes. Its index is that of the last entry that raft
// has processed. That entry may be a barrier, so the index may differ from the index of the state
// on disk. And it truncates the log as soon as the new snapshot exists, before older snapshots are
// removed.
//
// The state's applied index determines three things: which entries may be removed (Truncate), which
// entries are read at startup (snapshotStore), and whether a log fits a state (raftlog.Check). raft
// need not know about truncation. It reads entries below the applied index only for a lagging
// follower, and sends a snapshot if those entries are gone.

// SnapshotMeta is what a snapshot at an index must store about the log.
type SnapshotMeta struct {
	Term         uint64 // term of the entry with that index
	MembersIndex uint64 // index of the latest configuration entry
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

// Keep says which entries a truncation keeps although a snapshot replaces them. The zero value keeps
// only what a live follower lacks.
type Keep struct {
	// Trail is the size of the trailing log in bytes. It lets a node that was down catch up.
	Trail int64
	// MaxHeld, if not 0, limits the bytes that are kept for a live follower.
	MaxHeld int64
}

// Truncate removes log entries below index, which a durable snapshot at index replaces. The entry at
// index stays: its term is needed, and a log is never empty. A leader also keeps, for up to maxHoldTime,
// the entries that a live follower still lacks. complete is false if entries were kept for that reason.
// Nothing is kept up to an unreadable entry, because a follower could never get past that entry.
//
// Truncate may run concurrently with Propose. After an error, Truncate may be called again: the log
// is unchanged, or has lost only entries that were to be removed.
func (n *Node) Truncate(index uint64, keep Keep) (complete bool, err error) {
	first, err := n.raftLog.FirstIndex()
	if err != nil {
		return false, fmt.Errorf("raft log: %w", err)
	}
	if applied := n.fsm.state.Applied(); index > applied {
		return false, fmt.Errorf("raft log: cannot truncate at entry %d, the applied index is %d",
			index, applied)
	}

	lowest := min(n.raftLog.Unreadable()+1, index)
	if keep.MaxHeld > 0 {
		lowest = max(lowest, n.raftLog.TrailStart(index, keep.MaxHeld))
	}
	index = max(n.raftLog.TrailStart(index, keep.Trail), lowest)
	limit := max(n.truncationLimit(index), lowest)
	if limit <= first {
		return limit == index || index <= first, nil
	}

	if first == 1 {
		// Hold the lock, or this write could replace a newer value from storeMembers.
		n.membersMu.Lock()
		err := n.store.Set([]byte(membersKey), n.members.encode())
		n.membersMu.Unlock()
		if err != nil {
			return false, fmt.Errorf("raft log: store cluster membership: %w", err)
		}
	}

	if err := n.raftLog.DeleteRange(first, limit-1); err != nil {
		return false, fmt.Errorf("raft log: truncate entries %d to %d: %w", first, limit-1, err)
	}
	return limit == index, nil
}

const (
	holdAckTimeout = 10 * time.Second // the log is not kept for a follower that is silent for longer
	maxHoldTime    = 10 * time.Minute // after this a lagging follower gets a snapshot instead
)

// truncationLimit returns the highest index, up to index, at which the log can be truncated without
// removing an entry that a live follower needs.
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

// LogBytes returns the size of the full (sealed) log files that have entries after index. The result is
// 0 if the store does not know its size.
func (n *Node) LogBytes(after uint64) int64 { return n.raftLog.SizeAfter(after) }

// VerifyLog reads the applied entries that the log still has. See UnreadableEntry for the result.
func (n *Node) VerifyLog(ctx context.Context) {
	first, _ := n.raftLog.FirstIndex() // 0 if the log is closed
	applied := n.fsm.state.Applied()
	for index := first; 0 < index && index <= applied && ctx.Err() == nil; index++ {
		_ = n.raftLog.ReadStored(index, &raft.Log{}) // the log remembers a failure
	}
}

// CheckLogFiles replaces the meta file, which has the term, the vote and the list of log files, from
// memory. It fails if it cannot, or if a log file has been deleted.
func (n *Node) CheckLogFiles() error {
	return errors.Join(n.store.SetUint64([]byte(diskProbeKey), 0), n.raftLog.CheckFiles())
}

// UnreadableEntry returns the index of an applied entry that is in the log but could not be read, or 0.
// A snapshot and a truncation remove the entry.
func (n *Node) UnreadableEntry() uint64 {
	index := n.raftLog.Unreadable()
	if first, err := n.raftLog.FirstIndex(); err != nil || index < first || index >= n.fsm.state.Applied() {
		return 0
	}
	return index
}

// RotateLog makes the log begin a new file soon (raftlog.Log.Rotate).
func (n *Node) RotateLog() { n.raftLog.Rotate() }
