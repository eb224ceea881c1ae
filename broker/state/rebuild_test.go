package state_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// openUnfiltered opens a state without loading the Bloom filters of transaction IDs at startup.
func openUnfiltered(t *testing.T, fs *crashdisk.FS, gen uint32, fatal func(error)) *node {
	t.Helper()
	segments, err := openSegments(fs, gen)
	if err != nil {
		t.Fatal(err)
	}
	s, err := state.Load(state.Options{FS: fs, Dir: "state", Segments: segments, Fatal: fatal})
	if err != nil {
		t.Fatal(err)
	}
	s.SetMaxStartupIDs(0)
	if err := s.Recover(); err != nil {
		t.Fatal(err)
	}
	s.SetMaxRecent(maxRecent, maxRecentBytes)
	return &node{t: t, fs: fs, segments: segments, State: s}
}

// pushIDs pushes the IDs from..end-1, 100 at a time.
func (n *node) pushIDs(at record.Micros, next *uint32, from, end int) {
	n.t.Helper()
	for ; from < end; from += 100 {
		n.apply(at, pushCmd(next, 0, item{"q", "p", 0, messages(from, 100)}))
	}
}

// messages returns n messages with consecutive IDs.
func messages(from, n int) (all []string) {
	for k := from; k < from+n; k++ {
		all = append(all, fmt.Sprintf("id-%d=x", k))
	}
	return all
}

// pushID pushes one ID and checks whether it is a duplicate.
func (n *node) pushID(at record.Micros, next *uint32, i int, wantDup bool) {
	n.t.Helper()
	got := n.apply(at, pushCmd(next, 0, item{"q", "p", 0, []string{fmt.Sprintf("id-%d=x", i)}}))[0].(*state.PushResult)
	if dup := len(got.Appends[0].Duplicates) == 1; dup != wantDup {
		n.t.Fatalf("id %d: duplicate %v, want %v", i, dup, wantDup)
	}
}

// TestDedupIsExactDuringFilterRebuild checks that deduplication is exact while filters are built in
// the background after startup, and afterwards.
func TestDedupIsExactDuringFilterRebuild(t *testing.T) {
	defer goleak.VerifyNone(t)
	fatal := func(err error) { t.Errorf("fatal: %v", err) }
	const ids, more = 6000, 400
	disk, next := crashdisk.New(), uint32(0)
	push := func(n *node, i int, wantDup bool) { t.Helper(); n.pushID(10, &next, i, wantDup) }

	n := openNode(t, disk, 1)
	n.pushIDs(10, &next, 0, ids)
	n.close()

	n = openUnfiltered(t, disk, 2, fatal)
	for i := range more { // these pushes run while the filters are being built
		push(n, ids+i, false)
		push(n, i*ids/more, true)
	}

	if n.MissingFilterAfterRebuild() {
		t.Error("a filter is missing after all were made")
	}
	for i := range ids + more {
		push(n, i, true)
	}
	push(n, ids+more, false)
	n.close()

	// Also check that a state can close while its filters are being built.
	n = openUnfiltered(t, disk, 3, fatal)
	if err := errors.Join(n.Close(), n.segments.Close()); err != nil {
		t.Error(err)
	}
}

// TestCorruptionDuringRebuildIsFatal checks that corruption found by the background rebuild stops
// the node, as it would at startup.
func TestCorruptionDuringRebuildIsFatal(t *testing.T) {
	disk, next := crashdisk.New(), uint32(0)
	n := openNode(t, disk, 1)
	n.apply(10, pushCmd(&next, 0, item{"q", "p", 0, []string{"a=x"}}))
	if err := n.CorruptLastEntry('I', []byte("spoiled")); err != nil {
		t.Fatal(err)
	}
	n.close()

	fatalErr := make(chan error, 1)
	n = openUnfiltered(t, disk, 2, func(err error) { fatalErr <- err })
	err := <-fatalErr
	if !errors.Is(err, record.ErrCorrupt) || !strings.Contains(err.Error(), "transaction ids of queue 1") {
		t.Errorf("the node ended with %v", err)
	}

	if _, again := n.Apply(n.Applied()+1, entry(20, tickCmd())); !errors.Is(again, err) {
		t.Errorf("Apply after corruption = %v, want the fatal error", again)
	}
	if err := errors.Join(n.Close(), n.segments.Close()); err != nil {
		t.Error(err)
	}
}

// TestFiltersAreRebuiltWhenMemoryIsFreed starts with too little memory for all filters. When an
// hour of IDs expires and frees memory, the missing filters must be built, without a restart. That
// must work for both a small and a large push at the start of the next hour.
func TestFiltersAreRebuiltWhenMemoryIsFreed(t *testing.T) {
	const hour, ids = record.Micros(3_600_000_000), 2000
	for _, pushSize := range []int{1, maxRecent + 1} {
		disk, next := crashdisk.New(), uint32(0)
		segments, err := openSegments(disk, 1)
		if err != nil {
			t.Fatal(err)
		}
		s, err := statetest.Open(state.Options{
			FS: disk, Dir: "state", Segments: segments, FilterBytes: 500, Fatal: func(err error) {
				t.Errorf("fatal: %v", err)
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		s.SetMaxRecent(maxRecent, maxRecentBytes)
		n := &node{t: t, fs: disk, segments: segments, State: s}

		n.pushIDs(hour, &next, 0, ids)
		n.pushIDs(2*hour, &next, ids, ids+1000)
		if !n.MissingFilterAfterRebuild() {
			t.Fatal("all ids have filters, this test needs some that have none")
		}
		n.pushID(3*hour-1, &next, ids+999, true)

		// This push makes the first hour of IDs expire.
		n.apply(3*hour, pushCmd(&next, 0, item{"q", "p", 0, messages(ids+1000, pushSize)}))
		if n.MissingFilterAfterRebuild() {
			t.Errorf("a push of %d: a filter is missing, and there is memory for it", pushSize)
		}
		for i := ids + 100; i <= ids+1000; i++ {
			n.pushID(3*hour-1+hour/2, &next, i, i >= ids+1000)
		}
		n.close()
	}
}
