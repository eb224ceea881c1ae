package raftnode

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
	"queen/internal/testutil/crashwal"
)

func TestRestartReplays(t *testing.T) {
	dir := t.TempDir()
	m := &fakeState{}
	n := openNode(t, m, func(o *Options) { o.Dir = dir })

	big := bytes.Repeat([]byte("b"), 3<<20)
	for i := range 20 {
		body := binary.BigEndian.AppendUint32(nil, uint32(i))
		if i%5 == 0 {
			body = append(body, big...)
		}
		if _, err := n.Propose(t.Context(), command.KindPush, body); err != nil {
			t.Fatal(err)
		}
	}

	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	if err := n.Close(); err != nil {
		t.Errorf("second close: %v", err)
	}
	if _, err := n.Propose(t.Context(), command.KindPush, nil); !errors.Is(err, ErrNoLeader) {
		t.Errorf("propose after close: %v", err)
	}

	again := &fakeState{} // a state that lost everything
	openNode(t, again, func(o *Options) { o.Dir = dir })
	if !slices.Equal(again.pushed(), m.pushed()) {
		t.Fatalf("replayed %d commands, had %d", len(again.pushed()), len(m.pushed()))
	}
	if !slices.Equal(again.timestamps, m.timestamps) {
		t.Error("replayed timestamps differ")
	}
}

// A node rejects the directory of another node, and the error names both nodes.
func TestSingleNodeRejectsLogOfAnotherNode(t *testing.T) {
	s := newMemStore()
	n, err := tryOpen(&fakeState{}, withStore(s))
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	_, err = tryOpen(&fakeState{}, func(o *Options) { withStore(s)(o); o.NodeID = "2" })
	if err == nil || !strings.Contains(err.Error(), "belongs to node 1, but this is node 2") {
		t.Errorf("opened as node 2: %v", err)
	}
}

func TestRestartReplaysOnlyUnappliedEntries(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))
	for i := range 10 {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte{byte(i)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	half := &fakeState{applied: m.applied - 5, now: m.now}
	openNode(t, half, withStore(s))
	if got := len(half.pushed()); got >= 10 || got == 0 {
		t.Errorf("a state that had all but 5 entries was given %d commands", got)
	}
}

func TestGapBetweenLogAndStateIsRejected(t *testing.T) {
	s := newMemStore()
	n := openNode(t, &fakeState{}, withStore(s))
	for range 10 {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}

	last, _ := s.LastIndex()
	if _, err := tryOpen(&fakeState{applied: last + 1}, withStore(s)); err == nil ||
		!strings.Contains(err.Error(), "the end of the log is lost") {
		t.Errorf("state ahead of the log: %v", err)
	}

	if err := s.DeleteRange(1, 5); err != nil {
		t.Fatal(err)
	}
	if _, err := tryOpen(&fakeState{applied: 4}, withStore(s)); err == nil ||
		!strings.Contains(err.Error(), "begins at entry 6 but the state ends at entry 4") {
		t.Errorf("state behind the log: %v", err)
	}
}

// unreadableStore fails to read one entry.
type unreadableStore struct {
	*memStore
	index uint64
}

func (u *unreadableStore) GetLog(index uint64, into *raft.Log) error {
	if index == u.index {
		return errors.New("checksum mismatch")
	}
	return u.memStore.GetLog(index, into)
}

func TestUnreadableEntryFailsOpenWithoutPanic(t *testing.T) {
	s := newMemStore()
	n := openNode(t, &fakeState{}, withStore(s))
	for range 5 {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	_, err := tryOpen(&fakeState{}, func(o *Options) {
		o.OpenStore = func(string) (raftlog.Store, error) { return &unreadableStore{memStore: s, index: 4}, nil }
	})
	if err == nil || !strings.Contains(err.Error(), "the raft log is corrupt") ||
		!strings.Contains(err.Error(), "checksum mismatch") {
		t.Errorf("open: %v", err)
	}
}

// ResumeFromSnapshot must not empty the log when it cannot read the entry at the snapshot's index.
func TestResumeFromSnapshotRejectsCorruptEntry(t *testing.T) {
	s, m := filledStore(t, 10)
	p := SnapshotMeta{
		Term:         1,
		MembersIndex: 1,
		Members: raft.EncodeConfiguration(raft.Configuration{
			Servers: []raft.Server{{ID: "1", Address: "1"}},
		}),
	}

	var e raft.Log
	if err := s.GetLog(m.applied-2, &e); err != nil {
		t.Fatal(err)
	}
	intact := e
	e.Data = bytes.Clone(e.Data)
	e.Data[len(e.Data)-1] ^= 1
	if err := s.StoreLog(&e); err != nil {
		t.Fatal(err)
	}

	if err := ResumeFromSnapshot("raft", s, e.Index, p); err == nil ||
		!strings.Contains(err.Error(), fmt.Sprintf("raft log entry %d", e.Index)) {
		t.Errorf("with a corrupt entry: %v", err)
	}
	last, err := s.LastIndex()
	if err != nil || last < m.applied {
		t.Fatalf("the failed call left a log that ends at entry %d of %d, %v", last, m.applied, err)
	}

	if err := s.StoreLog(&intact); err != nil {
		t.Fatal(err)
	}
	// The log is kept if the entry's term matches the snapshot's, and discarded otherwise.
	for _, term := range []uint64{intact.Term, intact.Term + 1} {
		if err := ResumeFromSnapshot("raft", s, intact.Index, SnapshotMeta{
			Term:         term,
			MembersIndex: p.MembersIndex,
			Members:      p.Members,
		}); err != nil {
			t.Fatal(err)
		}
		want := last
		if term != intact.Term {
			want = 0
		}
		if got, err := s.LastIndex(); err != nil || got != want {
			t.Errorf("a snapshot of term %d leaves a log that ends at entry %d, want %d, %v", term, got, want, err)
		}
	}
}

// TestStartsWithLogTruncatedBackToSnapshot checks a node that has installed a snapshot and stored
// later entries. A new leader overwrites all these entries, so the node deletes them, and then the
// power fails. The node must start with an empty log at the snapshot's index.
func TestStartsWithLogTruncatedBackToSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const snapshotIndex = 100
		disk := crashwal.New(nil)
		open := func() raftlog.Store {
			t.Helper()
			s, err := raftlog.OpenWAL(crashwal.Dir, disk, disk.Meta(), 4<<10, zerolog.Nop())
			if err != nil {
				t.Fatal(err)
			}
			return s
		}

		s := open()
		config := raft.EncodeConfiguration(raft.Configuration{
			Servers: []raft.Server{{ID: "1", Address: "1"}, {ID: "2", Address: "2"}, {ID: "3", Address: "3"}},
		})
		if err := ResumeFromSnapshot(crashwal.Dir, s, snapshotIndex,
			SnapshotMeta{Term: 3, MembersIndex: 1, Members: config}); err != nil {
			t.Fatal(err)
		}

		for i := range uint64(20) {
			if err := s.StoreLog(&raft.Log{
				Index: snapshotIndex + 1 + i,
				Term:  4,
				Data:  make([]byte, 500),
			}); err != nil {
				t.Fatal(err)
			}
		}

		l := raftlog.New(s, raftlog.Options{
			Clustered: true,
			Fatal:     func(err error) { t.Error(err) },
			Applied:   func() uint64 { return snapshotIndex },
		})
		if err := l.DeleteRange(snapshotIndex+1, snapshotIndex+20); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}

		disk = disk.CrashClone(0, nil, nil)
		c := &testCluster{
			t:             t,
			stores:        map[string]*memStore{},
			states:        map[string]*fakeState{},
			nodes:         map[string]*Node{},
			initialVoters: []peer.Member{testMember("1"), testMember("2"), testMember("3")},
		}
		c.configure = func(_ string, _ *peer.Options, o *Options) {
			s := open()
			if last, err := raftlog.Check(o.Dir, s, snapshotIndex,
				raftlog.Base{Index: snapshotIndex, Term: 3}); err != nil ||
				last != 0 {
				t.Errorf("a log that ends at entry %d: %v", last, err)
			}
			o.Base = raftlog.Base{Index: snapshotIndex, Term: 3}
			o.OpenStore = func(string) (raftlog.Store, error) { return s, nil }
		}

		c.stores["1"], c.states["1"] = newMemStore(), &fakeState{applied: snapshotIndex}
		for range 2 {
			c.start("1", false)
			if at := c.nodes["1"].Status(); at.Applied != snapshotIndex || at.LastLog != snapshotIndex {
				t.Errorf("applied index %d, last index %d, want the snapshot index for both", at.Applied, at.LastLog)
			}
			c.stop("1")
		}
	})
}

func TestLostLogIsDetected(t *testing.T) {
	s := newMemStore()
	// Simulate a power loss during bootstrap: the term is stored, but entry 1 is not.
	if err := s.SetUint64([]byte(raftlog.CurrentTermKey), 1); err != nil {
		t.Fatal(err)
	}
	n := openNode(t, &fakeState{}, withStore(s))
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}

	last, err := s.LastIndex()
	if err != nil {
		t.Fatal(err)
	}
	if err := s.DeleteRange(1, last); err != nil {
		t.Fatal(err)
	}

	s.InmemStore = withTerm(t, s)
	if _, err := tryOpen(&fakeState{}, withStore(s)); err == nil || !strings.Contains(err.Error(), "the log is lost") {
		t.Errorf("an empty log in a later term: %v", err)
	}
}

// withTerm returns a new store that contains only the current term of the given store.
func withTerm(t *testing.T, of *memStore) *raft.InmemStore {
	t.Helper()
	term, err := of.GetUint64([]byte(raftlog.CurrentTermKey))
	if err != nil {
		t.Fatal(err)
	}
	s := raft.NewInmemStore()
	if err := s.SetUint64([]byte(raftlog.CurrentTermKey), term); err != nil {
		t.Fatal(err)
	}
	return s
}

// readCounter counts the entries that are read from a log.
type readCounter struct {
	*memStore
	reads atomic.Int64
}

func (s *readCounter) GetLog(index uint64, into *raft.Log) error {
	s.reads.Add(1)
	return s.memStore.GetLog(index, into)
}

func filledStore(t *testing.T, entries int) (*memStore, *fakeState) {
	t.Helper()
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))
	for i := range entries {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte{byte(i)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	return s, m
}

// TestStartupReadsOnlyUnappliedEntries checks that a start reads little more than the entries that
// the state lacks, however long the log is.
func TestStartupReadsOnlyUnappliedEntries(t *testing.T) {
	s, m := filledStore(t, 300)
	for _, misses := range []uint64{0, 7} {
		again := &fakeState{applied: m.applied - misses, now: m.now}
		c := &readCounter{memStore: s}
		n := openNode(t, again, func(o *Options) {
			o.OpenStore = func(string) (raftlog.Store, error) { return c, nil }
			o.CacheBytes = -1
		})
		if got := c.reads.Load(); got > 2*int64(misses)+20 {
			t.Errorf("startup read %d entries with %d of %d unapplied", got, misses, m.applied)
		}

		if _, err := n.Propose(t.Context(), command.KindPush, []byte("next")); err != nil {
			t.Fatal(err)
		}
		if seen := again.pushed(); len(seen) > int(misses)+1 || (len(seen) > 1) != (misses > 0) ||
			seen[len(seen)-1] != "next" {
			t.Errorf("applied %q", seen)
		}

		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
		m = again
	}
}
