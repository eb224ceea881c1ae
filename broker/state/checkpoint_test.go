package state_test

import (
	"errors"
	"sync"
	"testing"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/statetest"
)

// TestCheckpointDuringApplyIsConsistent takes a checkpoint while raft entries are applied. The
// checkpoint must hold the state as of one raft entry, and include everything that was applied
// before Checkpoint was called. The segments must have every record that the checkpoint refers to.
// After applying the rest of the raft log, the checkpoint must equal a node that never stopped.
func TestCheckpointDuringApplyIsConsistent(t *testing.T) {
	entries := workload(3, 200)
	wantDump, wantStored := referenceDumps(t, entries, (*state.State).Dump)
	n := newNode(t)

	var begin sync.WaitGroup
	begin.Add(1)
	taken := make(chan error, 1)
	minIndex := uint64(60)
	go func() {
		begin.Wait()
		taken <- n.Checkpoint("copy")
	}()

	for i, e := range entries {
		if _, err := n.Apply(uint64(i+1), e); err != nil {
			t.Fatal(err)
		}
		if uint64(i+1) == minIndex {
			begin.Done()
		}
	}
	if err := <-taken; err != nil {
		t.Fatal(err)
	}
	if err := n.Flush(); err != nil {
		t.Fatal(err)
	}

	at, err := state.ReadPosition(n.fs, "copy")
	if err != nil || at.Applied < minIndex || at.Applied > uint64(len(entries)) || at.ClusterID != [16]byte{1, 2, 3} ||
		len(at.Tails) == 0 {
		t.Fatalf("%+v, %v", at, err)
	}

	segments, err := segment.Open(segment.Options{FS: n.fs, Dir: "segments", SealBytes: sealBytes, Generation: 2})
	if err != nil {
		t.Fatal(err)
	}
	s, err := statetest.Open(state.Options{FS: n.fs, Dir: "copy", Segments: segments, Fatal: func(err error) {
		t.Error(err)
	}})
	if err != nil {
		t.Fatal(err)
	}
	s.SetMaxRecent(maxRecent, maxRecentBytes)
	again := &node{t: t, fs: n.fs, segments: segments, State: s}

	if s.Applied() != at.Applied {
		t.Errorf("opened at entry %d, ReadPosition returned %d", s.Applied(), at.Applied)
	}
	for _, q := range at.Tails {
		if got := segments.View(q.Queue).Tail(); got != q.Tail {
			t.Errorf("queue %d ends at %+v, ReadPosition returned %+v", q.Queue, got, q.Tail)
		}
	}

	for i := at.Applied; i < uint64(len(entries)); i++ {
		if _, err := s.Apply(i+1, entries[i]); err != nil {
			t.Fatal(err)
		}
	}
	if got := again.dump(); got != wantDump {
		t.Errorf("readers see\n%s\nwant\n%s", got, wantDump)
	}
	if got, err := s.Dump(); got != wantStored || err != nil {
		t.Errorf("%v, entries\n%s\nwant\n%s", err, got, wantStored)
	}

	if err := errors.Join(s.Close(), segments.Close()); err != nil {
		t.Error(err)
	}
	if empty, err := state.ReadPosition(n.fs, "nothing"); err != nil || empty.Applied != 0 {
		t.Errorf("a directory without a state: %+v, %v", empty, err)
	}
}
