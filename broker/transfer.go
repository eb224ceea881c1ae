package broker

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"

	"queen/broker/raftnode"
	"queen/broker/snapshot"
	"queen/internal/durable"
)

// transfers sends snapshots to other nodes and receives one from a leader. A received snapshot
// replaces state and segments at the next start, for which it asks the owner. The file RESTORE
// names the snapshot, so that a crash at any moment leads to the same result.
type transfers struct{ b *Broker }

var _ raftnode.Snapshots = transfers{}

// Newest describes the newest snapshot.
func (t transfers) Newest() (uint64, raftnode.Point, int64, bool) {
	t.b.snaps.mu.Lock()
	defer t.b.snaps.mu.Unlock()
	m := t.b.snaps.newest
	if m == nil {
		return 0, raftnode.Point{}, 0, false
	}
	return m.Applied, raftnode.Point{Term: m.Term, MembersAt: m.MembersAt,
		Members: m.Members}, snapshot.StreamSize(m), true
}

// Send opens the newest snapshot as a stream. Until the stream is read to its end or closed, no
// other snapshot is taken, because that would remove this one.
func (t transfers) Send(index uint64) (io.ReadCloser, error) {
	s := &t.b.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newest == nil || s.newest.Applied != index {
		return nil, fmt.Errorf("the snapshot of entry %d is not there any more", index)
	}
	r, err := snapshot.Send(t.b.disk, snapshot.At(t.b.disk, t.b.snapshotsAt(), s.newest))
	if err != nil {
		return nil, err
	}
	s.sending.Add(1)
	t.b.o.Log.Info().Uint64("entry", index).Int64("bytes", snapshot.StreamSize(s.newest)).
		Msg("a snapshot is sent to a node that is behind the log")
	return &sending{ReadCloser: r, end: sync.OnceFunc(func() { s.sending.Add(-1) })}, nil
}

// sending is the stream of a snapshot to another node.
type sending struct {
	io.ReadCloser
	end func() // releases the snapshot; must not block, because that would delay the last bytes
}

// Read reads the stream. At its end the snapshot is released. Close may come much later: raft waits
// hours or days for the other node to confirm.
func (s *sending) Read(b []byte) (int, error) {
	n, err := s.ReadCloser.Read(b)
	if errors.Is(err, io.EOF) {
		s.end()
	}
	return n, err
}

// Close closes the stream.
func (s *sending) Close() error {
	s.end()
	return s.ReadCloser.Close()
}

// Receive begins to receive a snapshot. Once it is complete, this node takes no snapshots of its
// own until the restart.
func (t transfers) Receive(index uint64, p raftnode.Point) (raftnode.Arrival, error) {
	b := t.b
	seed, _ := b.state.Seed()
	b.snaps.mu.Lock()
	have := max(b.state.Applied(), b.snaps.replaced)
	b.snaps.mu.Unlock()
	if index <= have {
		return nil, fmt.Errorf("a snapshot of entry %d, and entry %d is here", index, have)
	}
	in, err := snapshot.Receive(b.disk, b.snapshotsAt(), seed, index, p.Term)
	if err != nil {
		return nil, err
	}
	b.o.Log.Info().Uint64("entry", index).Uint64("applied", b.state.Applied()).
		Msg("this node is behind the log: a snapshot comes in")
	return &receiving{Incoming: in, b: b}, nil
}

type receiving struct {
	*snapshot.Incoming
	b *Broker
}

// Keep makes the received snapshot the newest one in the folder, to be installed at the next start.
// It first checks that the snapshot opens. It writes RESTORE before the snapshot gets its name:
// without RESTORE, a start would take a snapshot above the state for one of this node's own, and
// would expect the log to hold what the state had.
func (r *receiving) Keep() error {
	s := &r.b.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	whole, err := r.Whole()
	if err != nil {
		return err
	}
	if err := r.b.verifySnapshot(&whole); err != nil { // the old state is better than a new one that does not open
		return errors.Join(err, r.Drop())
	}
	if err := durable.WriteFile(r.b.disk, r.b.o.Dir, restoreFile, []byte(whole.Name+"\n"+fromLeader+"\n")); err != nil {
		return errors.Join(err, r.Drop())
	}
	if err := r.Incoming.Keep(); err != nil { // RESTORE then names a missing snapshot: the next start ignores it
		return err
	}
	s.replaced = whole.Index
	r.b.o.Log.Warn().Str("snapshot", whole.Name).Msg("a snapshot came in whole: this node starts again from it")
	return nil
}

// restart asks the owner to close this broker and to open another one on the same folder.
func (b *Broker) restart() {
	if b.failure.Load() == nil {
		b.o.Restart()
	}
}

func (b *Broker) snapshotsAt() string { return filepath.Join(b.o.Dir, snapshotsDir) }
