package raftnode

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftnode/raftlog"
)

// TestTruncatedLogNeedsMatchingState checks that a truncated log opens only with a state that has
// applied the removed entries. The members and the term are still known, and new entries follow the
// remaining entries.
func TestTruncatedLogNeedsMatchingState(t *testing.T) {
	dir, m := t.TempDir(), &fakeState{}
	disk := func(o *Options) {
		o.Dir = dir
		o.OpenStore = func(dir string) (raftlog.Store, error) { return raftlog.OpenDisk(dir, 64<<10, zerolog.Nop()) }
	}

	n := openNode(t, m, disk)
	for i := range 40 {
		if _, err := n.Propose(t.Context(), command.KindPush,
			append([]byte{byte(i)}, bytes.Repeat([]byte("b"), 8<<10)...)); err != nil {
			t.Fatal(err)
		}
	}
	full := n.LogBytes(0)
	if full < 40*8<<10-128<<10 || full > 40*9<<10 {
		t.Errorf("%d bytes in full files", full)
	}

	at := m.Applied()
	before, err := n.SnapshotMeta(at)
	if err != nil || before.Term == 0 || before.MembersIndex != 1 {
		t.Fatal(before, err)
	}
	if _, err := n.Truncate(at+1, Keep{}); err == nil {
		t.Error("Truncate accepted an unapplied index")
	}

	for range 2 {
		if complete, err := n.Truncate(at, Keep{}); err != nil || !complete {
			t.Fatal(err)
		}
	}
	if first := n.Status().FirstLog; first != at || n.LogBytes(0) > 128<<10 {
		t.Errorf("the log begins at entry %d, want %d, with %d bytes", first, at, n.LogBytes(0))
	}
	if after, err := n.SnapshotMeta(at); err != nil || after.Term != before.Term {
		t.Errorf("%+v, %v", after, err)
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}

	for _, missing := range []uint64{1, 2, at} {
		if _, err := tryOpen(&fakeState{applied: at - missing}, disk); err == nil ||
			!strings.Contains(err.Error(), "the entries in between are missing") {
			t.Errorf("a state that is %d entries behind the first one: %v", missing, err)
		}
	}
	if _, err := tryOpen(m, func(o *Options) { disk(o); o.NodeID = "2" }); err == nil ||
		!strings.Contains(err.Error(), "belongs to node 1, but this is node 2") {
		t.Errorf("another node: %v", err)
	}

	again := &fakeState{applied: m.applied, now: m.now}
	n = openNode(t, again, disk)
	if after, err := n.SnapshotMeta(at); err != nil || after.MembersIndex != 1 ||
		!bytes.Equal(after.Members, before.Members) {
		t.Errorf("after a restart %+v, %v, want %+v", after, err, before)
	}
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("next")); err != nil {
		t.Fatal(err)
	}
	if got := again.pushed(); !slices.Equal(got, []string{"next"}) {
		t.Errorf("applied %q", got)
	}
}

// TestMissingMembershipIsDetected checks that a log without entry 1 is rejected if nothing else
// holds the membership.
func TestMissingMembershipIsDetected(t *testing.T) {
	s, m := filledStore(t, 10)
	if err := s.DeleteRange(1, m.applied-1); err != nil {
		t.Fatal(err)
	}
	if _, err := tryOpen(&fakeState{applied: m.applied, now: m.now}, withStore(s)); err == nil ||
		!strings.Contains(err.Error(), "has no cluster membership") {
		t.Errorf("%v", err)
	}
	if err := s.Set([]byte(membersKey), []byte("12345678 what raft cannot read")); err != nil {
		t.Fatal(err)
	}
	if _, err := tryOpen(&fakeState{applied: m.applied, now: m.now}, withStore(s)); !errors.Is(err,
		raftlog.ErrCorruptEntry) {
		t.Errorf("%v", err)
	}
}

// TestRaftTakesNoSnapshots checks that raft cannot take a snapshot itself. After such a snapshot,
// raft would truncate the log.
func TestRaftTakesNoSnapshots(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("x")); err != nil {
		t.Fatal(err)
	}
	if err := n.raft.Snapshot().Error(); err == nil || !strings.Contains(err.Error(), errNoSnapshots.Error()) {
		t.Errorf("%v", err)
	}
	if first, err := s.FirstIndex(); first != 1 || err != nil {
		t.Errorf("the log begins at entry %d, %v", first, err)
	}
}
