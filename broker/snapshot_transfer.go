package broker

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"

	"queen/broker/raftlog"
	"queen/broker/raftnode"
	"queen/broker/snapshot"
	"queen/internal/durable"
)

// snapshotTransfer sends snapshots to other nodes and receives them from a leader. A received
// snapshot is installed by restarting the broker (Options.Restart). The RESTORE file names the
// snapshot, so that the next startup installs the snapshot even after a crash.
type snapshotTransfer struct{ broker *Broker }

var _ raftnode.Snapshots = snapshotTransfer{}

// Latest describes the newest snapshot.
func (t snapshotTransfer) Latest() (uint64, raftnode.SnapshotMeta, int64, bool) {
	t.broker.snapshots.mu.Lock()
	defer t.broker.snapshots.mu.Unlock()
	m := t.broker.snapshots.newest
	if m == nil {
		return 0, raftnode.SnapshotMeta{}, 0, false
	}
	point := raftnode.SnapshotMeta{Term: m.Term, MembersIndex: m.MembersIndex, Members: m.Members}
	return m.Applied, point, snapshot.StreamSize(m), true
}

// Send opens the newest snapshot as a stream. Until the stream is read to its end or closed, no
// other snapshot is taken, because a new snapshot would remove the files being sent.
func (t snapshotTransfer) Send(index uint64) (io.ReadCloser, error) {
	s := &t.broker.snapshots
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newest == nil || s.newest.Applied != index {
		return nil, fmt.Errorf("snapshot at entry %d no longer exists", index)
	}
	r, err := snapshot.Send(t.broker.disk, snapshot.Describe(t.broker.disk, t.broker.snapshotsPath(), s.newest))
	if err != nil {
		return nil, err
	}
	s.sending.Add(1)
	t.broker.opts.Log.Info().Uint64("entry", index).Int64("bytes", snapshot.StreamSize(s.newest)).
		Msg("sending snapshot to lagging node")
	return &outgoingSnapshot{ReadCloser: r, release: sync.OnceFunc(func() { s.sending.Add(-1) })}, nil
}

// outgoingSnapshot is the stream of a snapshot to another node or to a backup.
type outgoingSnapshot struct {
	io.ReadCloser
	release func() // releases the snapshot; must not block, because that would delay the last bytes
}

// Read reads the stream. At its end the snapshot is released. Close may come much later: raft waits
// hours or days for the other node to confirm.
func (s *outgoingSnapshot) Read(b []byte) (int, error) {
	n, err := s.ReadCloser.Read(b)
	if errors.Is(err, io.EOF) {
		s.release()
	}
	return n, err
}

// Close closes the stream.
func (s *outgoingSnapshot) Close() error {
	s.release()
	return s.ReadCloser.Close()
}

// Receive begins to receive a snapshot. Once the snapshot is complete, this node takes no snapshots
// of its own until the restart.
func (t snapshotTransfer) Receive(index uint64, p raftnode.SnapshotMeta) (raftnode.IncomingSnapshot, error) {
	b := t.broker
	clusterID, _ := b.state.ClusterID()
	b.snapshots.mu.Lock()
	have := max(b.state.Applied(), b.snapshots.pendingIndex)
	b.snapshots.mu.Unlock()
	if index <= have {
		return nil, fmt.Errorf("stale snapshot at entry %d: this node already has entry %d", index, have)
	}
	b.snapshots.offeredIndex.Store(index)
	in, err := snapshot.Receive(b.disk, b.snapshotsPath(), clusterID, index, p.Term)
	if err != nil {
		return nil, err
	}
	b.opts.Log.Info().Uint64("entry", index).Uint64("applied", b.state.Applied()).
		Msg("receiving snapshot from leader")
	return &incomingSnapshot{Receiver: in, broker: b}, nil
}

// incomingSnapshot is a snapshot that is being received from the leader.
type incomingSnapshot struct {
	*snapshot.Receiver
	broker *Broker
}

// Commit verifies that the received snapshot opens, and makes it the newest snapshot, to be
// installed at the next startup. RESTORE is written before the snapshot is renamed into place.
// Otherwise a startup after a crash would mistake the snapshot for a local snapshot, and expect the
// raft log to continue from the snapshot's index.
func (r *incomingSnapshot) Commit() error {
	s := &r.broker.snapshots
	s.mu.Lock()
	defer s.mu.Unlock()
	snap, err := r.Finish()
	if err != nil {
		return err
	}
	// Keep the old state if the new one does not open, or cannot have followed from the old state.
	if err := r.broker.verifySnapshot(&snap, r.broker.state.Now()); err != nil {
		if errors.Is(err, raftlog.ErrDiverged) {
			r.broker.fatal(err)
		}
		return errors.Join(err, r.Abort())
	}
	marker := []byte(snap.Name + "\n" + fromLeader + "\n")
	if err := durable.WriteFile(r.broker.disk, r.broker.opts.Dir, restoreFile, marker); err != nil {
		return errors.Join(err, r.Abort())
	}
	if err := r.Receiver.Commit(); err != nil { // startup ignores a RESTORE whose snapshot is missing
		return err
	}
	s.pendingIndex = snap.Index
	r.broker.opts.Log.Warn().Str("snapshot", snap.Name).Msg("snapshot received, restarting the broker to install it")
	return nil
}

// requestRestart asks the owner to close this broker and to open a new broker on the same
// directory.
func (b *Broker) requestRestart() {
	if b.failure.Load() == nil {
		b.opts.Restart()
	}
}

func (b *Broker) snapshotsPath() string { return filepath.Join(b.opts.Dir, snapshotsDir) }
