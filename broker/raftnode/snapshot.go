package raftnode

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/raftlog"
)

// Snapshots gives access to the broker's snapshots. A follower needs a snapshot only if the log no
// longer has the entries that the follower lacks.
type Snapshots interface {
	// Latest describes the latest durable snapshot; ok is false when there is none.
	Latest() (index uint64, p SnapshotMeta, size int64, ok bool)
	// Send opens the snapshot at this index as a stream of the size that Latest returned. The
	// snapshot is kept until the stream is read to its end or closed.
	Send(index uint64) (io.ReadCloser, error)
	// Receive begins to store a snapshot that a leader sends. Once Commit has returned, this
	// snapshot must replace the state.
	Receive(index uint64, p SnapshotMeta) (IncomingSnapshot, error)
}

// IncomingSnapshot is a snapshot that is being received.
type IncomingSnapshot interface {
	io.Writer
	Commit() error // keeps a complete snapshot
	Abort() error  // discards an incomplete snapshot
}

// restartDelay is the time between receiving a snapshot and calling Options.Restart. The delay lets
// raft respond to the leader. Without a response the leader would send the snapshot again.
const restartDelay = 500 * time.Millisecond

// snapshotStore implements raft.SnapshotStore.
//
// At startup, the store presents the state on this node's disk as a snapshot. raft never opens that
// snapshot (NoSnapshotRestoreOnStart). raft only learns that the entries up to the snapshot's index
// are applied, and neither reads nor replays them. Later the store lists the broker's latest
// snapshot, which raft sends to a follower that needs entries that the log no longer has.
//
// raft is never asked to take a snapshot (truncate.go), so Create is only called when a leader
// sends a snapshot. Where Create cannot store a snapshot, it must return an error. If it returned a
// raft.SnapshotSink that discards the data, raft would consider the snapshot valid and truncate the
// log.
type snapshotStore struct {
	initial    *raft.SnapshotMeta // nil: the state is empty
	snapshots  Snapshots          // nil in single-node mode
	running    *atomic.Bool       // raft has started
	onReceived func(raftlog.Base) // called when a snapshot was received completely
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

// Create begins to receive a snapshot from a leader.
func (s snapshotStore) Create(
	_ raft.SnapshotVersion, index, term uint64, config raft.Configuration, configIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	if s.snapshots == nil {
		return nil, errNoSnapshots
	}
	a, err := s.snapshots.Receive(index, SnapshotMeta{
		Term:         term,
		MembersIndex: configIndex,
		Members:      raft.EncodeConfiguration(config),
	})
	if err != nil {
		return nil, err
	}
	return &snapshotSink{IncomingSnapshot: a, id: fmt.Sprint(index), onCommit: func() {
		s.onReceived(raftlog.Base{Index: index, Term: term})
	}}, nil
}

// List returns at most one snapshot.
func (s snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	if s.running == nil || !s.running.Load() {
		if s.initial == nil {
			return nil, nil
		}
		return []*raft.SnapshotMeta{s.initial}, nil
	}
	meta, err := s.latest()
	if meta == nil || err != nil {
		return nil, err
	}
	return []*raft.SnapshotMeta{meta}, nil
}

func (s snapshotStore) latest() (*raft.SnapshotMeta, error) {
	if s.snapshots == nil {
		return nil, nil
	}
	index, p, size, ok := s.snapshots.Latest()
	if !ok {
		return nil, nil
	}
	config, err := decodeMembers(p.Members)
	if err != nil {
		return nil, err
	}
	return &raft.SnapshotMeta{
		Version:            raft.SnapshotVersionMax,
		ID:                 fmt.Sprint(index),
		Index:              index,
		Term:               p.Term,
		Configuration:      config,
		ConfigurationIndex: p.MembersIndex,
		Size:               size,
	}, nil
}

// Open opens the latest snapshot for a follower. raft also opens a snapshot that was just received,
// in order to restore the state. The broker restores the state itself at the next startup, so raft
// gets an empty stream.
func (s snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.snapshots == nil {
		return nil, nil, errNoSnapshots
	}
	meta, err := s.latest()
	if err != nil {
		return nil, nil, err
	}
	if meta == nil || meta.ID != id {
		return &raft.SnapshotMeta{ID: id}, io.NopCloser(emptyReader{}), nil
	}
	r, err := s.snapshots.Send(meta.Index)
	return meta, r, err
}

// emptyReader is an empty stream.
type emptyReader struct{}

func (emptyReader) Read([]byte) (int, error) { return 0, io.EOF }

// snapshotSink is the writer to which raft passes a received snapshot.
type snapshotSink struct {
	IncomingSnapshot
	id       string
	onCommit func()
	once     sync.Once
	err      error
}

var _ raft.SnapshotSink = (*snapshotSink)(nil)

// ID implements raft.SnapshotSink.
func (a *snapshotSink) ID() string { return a.id }

// Close keeps the complete snapshot.
func (a *snapshotSink) Close() error {
	a.once.Do(func() {
		if a.err = a.Commit(); a.err == nil {
			a.onCommit()
		}
	})
	return a.err
}

// Cancel drops an incomplete snapshot.
func (a *snapshotSink) Cancel() error {
	a.once.Do(func() { a.err = a.Abort() })
	return a.err
}

// onSnapshotReceived stops the state machine: the snapshot replaces the state at the next startup.
func (n *Node) onSnapshotReceived(base raftlog.Base) {
	n.raftLog.SetBase(base)
	n.fsm.replaced.Store(true)
	n.leading.Store(false)
	n.restartTimer.Store(time.AfterFunc(restartDelay, n.opts.Restart))
}

var errReplaced = errors.New("the state is being replaced by a snapshot from the leader")

var errNoSnapshots = errors.New("snapshot transfer is not available on this node")
