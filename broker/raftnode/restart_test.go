package raftnode

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/peer"
	"queen/broker/raftlog"
	"queen/internal/testutil/crashwal"
)

func TestRestartReplays(t *testing.T) {
	dir := t.TempDir()
	m := &tape{}
	n := open(t, m, func(o *Options) { o.Dir = dir })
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

	again := &tape{} // a state that lost everything
	open(t, again, func(o *Options) { o.Dir = dir })
	if !slices.Equal(again.seen(), m.seen()) {
		t.Fatalf("replayed %d commands, had %d", len(again.seen()), len(m.seen()))
	}
	if !slices.Equal(again.stamps, m.stamps) {
		t.Error("replayed stamps differ")
	}
}

// A node refuses the folder of another node, and the error names both.
func TestFolderOfAnotherNode(t *testing.T) {
	s := newMemStore()
	n, err := tryOpen(&tape{}, on(s))
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	_, err = tryOpen(&tape{}, func(o *Options) { on(s)(o); o.NodeID = "2" })
	if err == nil || !strings.Contains(err.Error(), "that of node 1, and this is node 2") {
		t.Errorf("opened as node 2: %v", err)
	}
}

func TestRestartWithAHalfFullState(t *testing.T) {
	s, m := newMemStore(), &tape{}
	n := open(t, m, on(s))
	for i := range 10 {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte{byte(i)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	half := &tape{applied: m.applied - 5, now: m.now}
	open(t, half, on(s))
	if got := len(half.seen()); got >= 10 || got == 0 {
		t.Errorf("a state that had all but 5 entries was given %d commands", got)
	}
}

func TestRefusesALogThatDoesNotFitTheState(t *testing.T) {
	s := newMemStore()
	n := open(t, &tape{}, on(s))
	for range 10 {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	last, _ := s.LastIndex()
	if _, err := tryOpen(&tape{applied: last + 1}, on(s)); err == nil ||
		!strings.Contains(err.Error(), "the end of the log is lost") {
		t.Errorf("state ahead of the log: %v", err)
	}
	if err := s.DeleteRange(1, 5); err != nil {
		t.Fatal(err)
	}
	if _, err := tryOpen(&tape{applied: 4}, on(s)); err == nil ||
		!strings.Contains(err.Error(), "begins at entry 6 but the state ends at entry 4") {
		t.Errorf("state behind the log: %v", err)
	}
}

// unreadable fails to read one entry.
type unreadable struct {
	*memStore
	index uint64
}

func (u *unreadable) GetLog(index uint64, into *raft.Log) error {
	if index == u.index {
		return errors.New("checksum differs")
	}
	return u.memStore.GetLog(index, into)
}

func TestUnreadableEntryIsOneLine(t *testing.T) {
	s := newMemStore()
	n := open(t, &tape{}, on(s))
	for range 5 {
		if _, err := n.Propose(t.Context(), command.KindPush, []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	_, err := tryOpen(&tape{}, func(o *Options) {
		o.OpenStore = func(string) (raftlog.Store, error) { return &unreadable{s, 4}, nil }
	})
	if err == nil || !strings.Contains(err.Error(), "the raft log is damaged") ||
		!strings.Contains(err.Error(), "checksum differs") {
		t.Errorf("open: %v", err)
	}
}

// TestContinueRefusesADamagedEntry checks that Continue does not empty the log when it cannot read
// the entry at the snapshot's index.
func TestContinueRefusesADamagedEntry(t *testing.T) {
	s, m := filled(t, 10)
	p := Point{
		Term: 1, MembersAt: 1, Members: raft.EncodeConfiguration(raft.Configuration{
			Servers: []raft.Server{{ID: "1", Address: "1"}},
		}),
	}
	var e raft.Log
	if err := s.InmemStore.GetLog(m.applied-2, &e); err != nil {
		t.Fatal(err)
	}
	whole := e
	e.Data = bytes.Clone(e.Data)
	e.Data[len(e.Data)-1] ^= 1
	if err := s.InmemStore.StoreLog(&e); err != nil {
		t.Fatal(err)
	}
	if err := Continue("raft", s, e.Index, p); err == nil ||
		!strings.Contains(err.Error(), fmt.Sprintf("raft log entry %d", e.Index)) {
		t.Errorf("with a damaged entry: %v", err)
	}
	last, err := s.LastIndex()
	if err != nil || last < m.applied {
		t.Fatalf("the refusal left a log that ends at entry %d of %d, %v", last, m.applied, err)
	}
	if err := s.InmemStore.StoreLog(&whole); err != nil {
		t.Fatal(err)
	}
	// the same entry: the log goes on; another one: nothing of it counts
	for _, term := range []uint64{whole.Term, whole.Term + 1} {
		if err := Continue("raft", s, whole.Index, Point{
			Term: term, MembersAt: p.MembersAt, Members: p.Members,
		}); err != nil {
			t.Fatal(err)
		}
		want := last
		if term != whole.Term {
			want = 0
		}
		if got, err := s.LastIndex(); err != nil || got != want {
			t.Errorf("a snapshot of term %d leaves a log that ends at entry %d, want %d, %v", term, got, want, err)
		}
	}
}

// TestTheEndBehindASnapshotIsTakenBack checks a node whose entries after an installed snapshot are
// all overruled, and which loses power while it deletes them. It starts with an empty log at the
// snapshot's index.
func TestTheEndBehindASnapshotIsTakenBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stands = 100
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
		list := raft.EncodeConfiguration(raft.Configuration{
			Servers: []raft.Server{{ID: "1", Address: "1"}, {ID: "2", Address: "2"}, {ID: "3", Address: "3"}},
		})
		if err := Continue(crashwal.Dir, s, stands, Point{Term: 3, MembersAt: 1, Members: list}); err != nil {
			t.Fatal(err)
		}
		for i := range uint64(20) {
			if err := s.StoreLog(&raft.Log{Index: stands + 1 + i, Term: 4, Data: make([]byte, 500)}); err != nil {
				t.Fatal(err)
			}
		}
		l := raftlog.New(s, raftlog.Options{
			Clustered: true,
			Fatal:     func(err error) { t.Error(err) },
			Applied:   func() uint64 { return stands },
		})
		if err := l.DeleteRange(stands+1, stands+20); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		disk = disk.CrashClone(0, nil, nil)
		c := &cluster{
			t: t, stores: map[string]*memStore{}, tapes: map[string]*tape{}, nodes: map[string]*Node{},
			first: []peer.Member{member("1"), member("2"), member("3")},
		}
		c.change = func(_ string, _ *peer.Options, o *Options) {
			s := open()
			if last, err := raftlog.Check(o.Dir, s, stands, raftlog.Base{Index: stands, Term: 3}); err != nil ||
				last != 0 {
				t.Errorf("a log that ends at entry %d: %v", last, err)
			}
			o.Base = raftlog.Base{Index: stands, Term: 3}
			o.OpenStore = func(string) (raftlog.Store, error) { return s, nil }
		}
		c.stores["1"], c.tapes["1"] = newMemStore(), &tape{applied: stands}
		for range 2 {
			c.start("1", false)
			if at := c.nodes["1"].Status(); at.Applied != stands || at.LastLog != stands {
				t.Errorf("it stands at entry %d, and knows %d", at.Applied, at.LastLog)
			}
			c.stop("1")
		}
	})
}

func TestLostLogIsRefused(t *testing.T) {
	s := newMemStore()
	// the power failed between the first two writes of a new log
	if err := s.SetUint64([]byte(raftlog.CurrentTermKey), 1); err != nil {
		t.Fatal(err)
	}
	n := open(t, &tape{}, on(s))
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
	if _, err := tryOpen(&tape{}, on(s)); err == nil || !strings.Contains(err.Error(), "the log is lost") {
		t.Errorf("an empty log in a later term: %v", err)
	}
}

// withTerm returns a store with only the term of another.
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
