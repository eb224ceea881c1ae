package raftnode

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/broker/raftnode/raftlog"
	"queen/stages/record"
)

// If a majority returns to old copies of its disks, it starts a second history. raft does not notice:
// it compares only terms, the second history may use the same terms again, and a follower may have
// truncated the entries in question. The follower would confirm entries that it never stored, or append
// one history to the other. So a follower makes two more checks, and stops if one fails:
//
//   - Entries with the same index and term must be equal. That includes the entry before a request,
//     of which the leader sends a checksum.
//   - Terms and the log clock only rise along a log. So an entry at or below the applied index cannot
//     have a later term or time than the applied entry has. This check needs no old entry.

// checksumTag begins a result of entryChecksum. No address begins with it.
const checksumTag = 0

// entryChecksum identifies the content of a command, or the type of any other entry. It returns nil for
// the no-op that stands in for the last truncated entry, which no leader has appended.
func entryChecksum(e *raft.Log) []byte {
	switch {
	case e.Type == raft.LogNoop && e.AppendedAt.IsZero():
		return nil
	case e.Type != raft.LogCommand:
		return []byte{checksumTag, byte(e.Type)}
	}
	return binary.BigEndian.AppendUint32([]byte{checksumTag}, crc32.ChecksumIEEE(e.Data))
}

// addPrevChecksum puts the checksum of the entry before a request into the request's field Leader, which
// raft has replaced by RPCHeader.Addr. Pipelined requests need none: they follow one that has succeeded.
func addPrevChecksum(log *raftlog.Log, req *raft.AppendEntriesRequest) {
	var prev raft.Log
	if req.PrevLogEntry > 0 && log.GetLog(req.PrevLogEntry, &prev) == nil {
		req.Leader = entryChecksum(&prev) //nolint:staticcheck // see above
	}
}

// checkHistory returns an error if raft must not see a request. It stops the node if the request is
// from another history. It may be called before raft has started.
func (n *Node) checkHistory(req *raft.AppendEntriesRequest) error {
	if n.hasFailed() {
		return n.cause
	}
	sum := req.Leader //nolint:staticcheck // see addPrevChecksum
	if len(sum) > 0 && sum[0] == checksumTag && n.hasOtherEntry(req.PrevLogEntry, req.PrevLogTerm, sum) {
		return n.failDiverged(req, req.PrevLogEntry)
	}

	last, err := n.raftLog.LastIndex()
	if err != nil {
		return err
	}
	for _, e := range req.Entries {
		if e.Index <= last && n.hasOtherEntry(e.Index, e.Term, entryChecksum(e)) {
			return n.failDiverged(req, e.Index)
		}
	}
	return n.checkAgainstApplied(req)
}

// hasOtherEntry reports whether the log has an entry with this index and term, but another checksum.
func (n *Node) hasOtherEntry(index, term uint64, sum []byte) bool {
	var own raft.Log
	found := n.raftLog.GetLog(index, &own) == nil && own.Term == term
	ownSum := entryChecksum(&own)
	return found && sum != nil && ownSum != nil && !bytes.Equal(ownSum, sum)
}

func (n *Node) checkAgainstApplied(req *raft.AppendEntriesRequest) error {
	applied := n.fsm.state.Applied()
	if len(req.Entries) == 0 || req.Entries[0].Index > applied {
		return nil
	}

	now := n.fsm.state.Now()
	// A former leader may have entries that were never committed, and raft tells it to step down.
	if term, err := n.store.GetUint64([]byte(raftlog.CurrentTermKey)); err != nil || req.Term < term {
		return err
	}
	var last raft.Log
	if err := n.raftLog.GetLog(applied, &last); err != nil {
		return err // the leader tries again
	}

	var doubt error
	for _, e := range req.Entries {
		switch {
		case e.Index > applied:
		case e.Term > last.Term || proposedAfter(e, now):
			return n.failDiverged(req, e.Index)
		case e.Term == req.Term && e.Index > req.LeaderCommitIndex:
			// This very leader has committed the entry. So the request is a late one, or else it is from
			// another history, in which this node's confirmation must not commit anything.
			doubt = fmt.Errorf("entry %d is applied here, but not committed on the leader", e.Index)
		}
	}
	return doubt
}

// proposedAfter reports whether an entry has a command whose time is after t.
func proposedAfter(e *raft.Log, t record.Micros) bool {
	if e.Type != raft.LogCommand {
		return false
	}
	commands, _ := command.Decode(e.Data) // an applied entry can be decoded
	return slices.ContainsFunc(commands, func(c command.Command) bool { return c.Time > t })
}

func (n *Node) failDiverged(req *raft.AppendEntriesRequest, index uint64) error {
	n.fail(fmt.Errorf("node %s leads with another entry %d than this node has: %w", req.ID, index, raftlog.ErrDiverged))
	return n.cause
}
