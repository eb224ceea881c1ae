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

// Snapshots stores the owner's snapshots. Only followers that are too far behind for the log need
// them.
type Snapshots interface {
	// Newest describes the newest durable snapshot; ok is false when there is none.
	Newest() (index uint64, p Point, size int64, ok bool)
	// Send opens the snapshot at this index as a stream of the size that Newest returned. The
	// snapshot is kept until the stream is read to its end or closed.
	Send(index uint64) (io.ReadCloser, error)
	// Receive begins to store a snapshot that a leader sends. Once Keep has returned, this snapshot
	// must replace the state.
	Receive(index uint64, p Point) (Arrival, error)
}

// Arrival is a snapshot that is being received.
type Arrival interface {
	io.Writer
	Keep() error // the snapshot is complete
	Drop() error // the snapshot is incomplete
}

// restartDelay is the time between receiving a snapshot and telling the owner to restart. raft
// answers the leader meanwhile; without an answer the leader would send the snapshot again.
const restartDelay = 500 * time.Millisecond

// snapshotStore is the snapshot store that raft sees.
//
// At a start it presents the state on this node's disk as a snapshot. raft never opens it
// (NoSnapshotRestoreOnStart): it only learns that the entries up to that index are applied, and
// neither reads nor replays them. Later it shows the owner's newest snapshot, which raft sends to a
// follower that is behind the log.
//
// raft is never asked to take a snapshot (truncate.go), so Create is only called when a leader
// sends one. Otherwise Create must return an error, not a sink that discards: raft would take the
// discarded snapshot for a good one and truncate the log below it.
type snapshotStore struct {
	at   *raft.SnapshotMeta // nil: the state is empty
	of   Snapshots          // nil: a cluster of one
	runs *atomic.Bool       // raft has started
	kept func(raftlog.Base) // called when a snapshot was received completely
}

var _ raft.SnapshotStore = snapshotStore{}

const stateID = "state"

// standingAt describes a state that has applied this index. The log still holds that entry, or a
// snapshot covers it.
func standingAt(l *raftlog.Log, m members, applied uint64) (snapshotStore, error) {
	if applied == 0 {
		return snapshotStore{}, nil
	}
	var last raft.Log
	if err := l.GetLog(applied, &last); err != nil {
		return snapshotStore{}, err
	}
	return snapshotStore{at: &raft.SnapshotMeta{
		Version: raft.SnapshotVersionMax, ID: stateID, Index: applied, Term: last.Term,
		Configuration: m.list, ConfigurationIndex: m.index,
	}}, nil
}

// Create begins to receive a snapshot from a leader.
func (s snapshotStore) Create(
	_ raft.SnapshotVersion, index, term uint64, list raft.Configuration, listIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	if s.of == nil {
		return nil, errNoStream
	}
	a, err := s.of.Receive(index, Point{Term: term, MembersAt: listIndex, Members: raft.EncodeConfiguration(list)})
	if err != nil {
		return nil, err
	}
	return &snapshotSink{Arrival: a, id: fmt.Sprint(index), kept: func() {
		s.kept(raftlog.Base{Index: index, Term: term})
	}}, nil
}

// List returns at most one snapshot.
func (s snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	if s.runs == nil || !s.runs.Load() {
		if s.at == nil {
			return nil, nil
		}
		return []*raft.SnapshotMeta{s.at}, nil
	}
	meta, err := s.newest()
	if meta == nil || err != nil {
		return nil, err
	}
	return []*raft.SnapshotMeta{meta}, nil
}

func (s snapshotStore) newest() (*raft.SnapshotMeta, error) {
	if s.of == nil {
		return nil, nil
	}
	index, p, size, ok := s.of.Newest()
	if !ok {
		return nil, nil
	}
	list, err := decodeMembers(p.Members)
	if err != nil {
		return nil, err
	}
	return &raft.SnapshotMeta{Version: raft.SnapshotVersionMax, ID: fmt.Sprint(index), Index: index, Term: p.Term,
		Configuration: list, ConfigurationIndex: p.MembersAt, Size: size}, nil
}

// Open opens the newest snapshot for a follower. raft also opens one that was just received, to
// restore the state from it. The owner does that at the next start, so raft gets an empty stream.
func (s snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.of == nil {
		return nil, nil, errNoStream
	}
	meta, err := s.newest()
	if err != nil {
		return nil, nil, err
	}
	if meta == nil || meta.ID != id {
		return &raft.SnapshotMeta{ID: id}, io.NopCloser(nothing{}), nil
	}
	r, err := s.of.Send(meta.Index)
	return meta, r, err
}

// nothing is an empty stream.
type nothing struct{}

func (nothing) Read([]byte) (int, error) { return 0, io.EOF }

// snapshotSink is the sink that raft writes a received snapshot to.
type snapshotSink struct {
	Arrival
	id   string
	kept func()
	once sync.Once
	err  error
}

var _ raft.SnapshotSink = (*snapshotSink)(nil)

// ID names it.
func (a *snapshotSink) ID() string { return a.id }

// Close keeps the complete snapshot.
func (a *snapshotSink) Close() error {
	a.once.Do(func() {
		if a.err = a.Keep(); a.err == nil {
			a.kept()
		}
	})
	return a.err
}

// Cancel drops an incomplete snapshot.
func (a *snapshotSink) Cancel() error {
	a.once.Do(func() { a.err = a.Drop() })
	return a.err
}

// arrived stops the machine: the snapshot replaces the state at the next start.
func (n *Node) arrived(at raftlog.Base) {
	n.logs.SetBase(at)
	n.machine.replaced.Store(true)
	n.leads.Store(false)
	n.restart.Store(time.AfterFunc(restartDelay, n.o.Restart))
}

var errReplaced = errors.New("the state is being replaced by a snapshot from the leader")
