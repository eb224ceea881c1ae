package raftnode

import (
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftnode/raftlog"
)

// raft would push a whole snapshot to a follower that needs truncated entries, and the follower could
// neither vote nor stop meanwhile. Instead, the leader only tells the follower that it is too far behind
// (Options.NeedSnapshot). The follower's owner then fetches what it lacks, and installs the snapshot
// at a restart. The leader keeps asking until the follower has an entry from which the log can continue.

// snapshotPollInterval is how often the leader asks a follower that needs a snapshot.
const snapshotPollInterval = 250 * time.Millisecond

var (
	errSuspended   = errors.New("this node applies nothing until its data is complete")
	errNoSnapshots = errors.New("raft neither takes nor installs snapshots")
)

// snapshotStore implements raft.SnapshotStore, without storing anything.
//
// At startup, the store presents the state on this node's disk as a snapshot. raft never opens that
// snapshot (NoSnapshotRestoreOnStart). raft only learns that the entries up to the snapshot's index
// are applied, and neither reads nor replays them. Later, raft opens a snapshot only to pass it to
// peerTransport.InstallSnapshot.
type snapshotStore struct {
	initial  *raft.SnapshotMeta // nil: the state is empty
	isLeader func() bool
}

var _ raft.SnapshotStore = snapshotStore{}

const stateID = "state"

// newSnapshotStore returns the store for a state that has applied this index. The log still holds
// that entry, or a snapshot covers it.
func newSnapshotStore(l *raftlog.Log, m configEntry, applied uint64) (snapshotStore, error) {
	if applied == 0 {
		return snapshotStore{}, nil
	}
	var last raft.Log
	if err := l.GetLog(applied, &last); err != nil {
		return snapshotStore{}, err
	}

	return snapshotStore{initial: &raft.SnapshotMeta{
		Version:            raft.SnapshotVersionMax,
		ID:                 stateID,
		Index:              applied,
		Term:               last.Term,
		Configuration:      m.config,
		ConfigurationIndex: m.index,
	}}, nil
}

// Create always fails. If it returned a raft.SnapshotSink that discards the data, raft would consider
// the snapshot valid and truncate the log.
func (snapshotStore) Create(
	raft.SnapshotVersion, uint64, uint64, raft.Configuration, uint64, raft.Transport,
) (raft.SnapshotSink, error) {
	return nil, errNoSnapshots
}

// List returns at most one snapshot.
func (s snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	switch {
	case s.isLeader():
		return []*raft.SnapshotMeta{{ID: stateID}}, nil
	case s.initial == nil:
		return nil, nil
	}
	return []*raft.SnapshotMeta{s.initial}, nil
}

// Open returns a snapshotPlaceholder.
func (snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	p := &snapshotPlaceholder{ReadCloser: http.NoBody, meta: raft.SnapshotMeta{ID: id}}
	return &p.meta, p, nil
}

// snapshotPlaceholder is an empty snapshot. Once it is "installed", raft continues to replicate after
// meta.Index. That index is known only then, because the follower fetches a snapshot of its own.
type snapshotPlaceholder struct {
	io.ReadCloser
	meta raft.SnapshotMeta
}

// InstallSnapshot returns once a follower can continue from this node's log. It gives up if the
// follower does not respond for holdAckTimeout, or this node no longer leads.
func (c *peerTransport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	n := c.node
	respondedAt := n.opts.Elapsed()
	for {
		matched, err := c.findMatch(id, target, args, resp)
		if err == nil && (resp.Success || resp.Term > args.Term) {
			data.(*snapshotPlaceholder).meta.Index = matched
			return nil
		}

		if err == nil {
			respondedAt = n.opts.Elapsed()
		} else if n.opts.Elapsed()-respondedAt > holdAckTimeout {
			return err
		}

		time.Sleep(snapshotPollInterval)
		address, _ := n.addressOf(string(id))
		if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != args.Term || address != string(target) {
			return raft.ErrNotLeader
		}
	}
}

// findMatch returns the last entry that a follower shares with this node's log, and sets resp.Success.
// If the follower lacks even the oldest entry, findMatch tells it so.
func (c *peerTransport) findMatch(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
) (matched uint64, err error) {
	probe := func(index, term uint64) (got raft.AppendEntriesResponse, err error) {
		req := &raft.AppendEntriesRequest{
			RPCHeader: args.RPCHeader, Term: args.Term, PrevLogEntry: index, PrevLogTerm: term,
		}
		err = c.AppendEntries(id, target, req, &got)
		return got, err
	}

	oldest, ok := c.log.OldestAfter(0)
	if !ok {
		return 0, errors.New("cannot read the oldest entry of the raft log")
	}

	got, err := probe(oldest.Index, oldest.Term)
	*resp = raft.InstallSnapshotResponse{RPCHeader: got.RPCHeader, Term: got.Term, Success: got.Success}
	if err != nil || got.Term > args.Term {
		return 0, err
	}

	if !got.Success {
		notice := &raft.InstallSnapshotRequest{
			RPCHeader: args.RPCHeader, Term: args.Term, LastLogIndex: oldest.Index, LastLogTerm: oldest.Term,
			Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: c.node.Members()}),
		}
		var ignored raft.InstallSnapshotResponse
		return 0, c.NetworkTransport.InstallSnapshot(id, peerAddress(id, target), notice, &ignored, http.NoBody)
	}

	var last raft.Log
	if got.LastLog > oldest.Index && c.log.GetLog(got.LastLog, &last) == nil {
		if got, err := probe(last.Index, last.Term); err == nil && got.Success {
			return last.Index, nil
		}
	}
	return oldest.Index, nil
}

// handleSnapshotNotice calls Options.NeedSnapshot, unless the notice is outdated.
func (n *Node) handleSnapshotNotice(notice *raft.InstallSnapshotRequest) {
	var e raft.Log
	has := n.raftLog.GetLog(notice.LastLogIndex, &e) == nil && e.Term == notice.LastLogTerm
	if has || notice.LastLogIndex <= n.fsm.state.Applied() || n.hasFailed() {
		return
	}
	if config, err := decodeMembers(notice.Configuration); err == nil && n.opts.Suspended {
		n.noticedMembers.Store(&config.Servers)
	}
	n.opts.NeedSnapshot()
}

// KeepLogFor tells the leader that a follower is fetching the snapshot at index, and so needs only the
// later entries.
func (n *Node) KeepLogFor(id string, index uint64) { n.progress.recordSnapshot(id, index) }
