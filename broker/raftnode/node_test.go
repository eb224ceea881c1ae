package raftnode

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/stages/sinkapi"
)

func TestConcurrentProposalsShareWrites(t *testing.T) {
	const callers = 500
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))

	release := s.blockWrites()
	before := s.writes.Load()
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			if _, err := n.Propose(t.Context(), command.KindPush, fmt.Appendf(nil, "body %d", i)); err != nil {
				t.Error(err)
			}
		})
	}

	// The first write is held until every caller waits, so that the other commands have to share
	// the next writes.
	waitFor(t, func() bool { return n.Status().Pending == callers })
	release()
	wg.Wait()

	if writes := s.writes.Load() - before; writes > maxInflightEntries+2 {
		t.Errorf("%d callers took %d writes", callers, writes)
	}
	if got := len(m.pushed()); got != callers {
		t.Errorf("%d of %d commands applied", got, callers)
	}
	if w := n.Status().Pending; w != 0 {
		t.Errorf("%d commands still counted as waiting", w)
	}
}

func TestProposeWaitsForWrite(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))

	release := s.blockWrites()
	results := make(chan error, 3)
	for i := range 3 {
		go func() {
			_, err := n.Propose(context.Background(), command.KindPush, fmt.Appendf(nil, "%d", i))
			results <- err
		}()
	}
	waitFor(t, func() bool { return n.Status().Pending == 3 })

	select {
	case err := <-results:
		t.Fatalf("returned (%v) while the write was held", err)
	case <-time.After(200 * time.Millisecond):
	}
	if got := m.pushed(); len(got) != 0 {
		t.Fatalf("applied %q while the write was held", got)
	}

	release()
	for range 3 {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}

func TestCancelWithdrawsOnlyQueuedProposals(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))
	release := s.blockWrites()
	ctx, cancel := context.WithCancel(context.Background())
	results := make(chan error, 64)
	propose := func(body string) {
		go func() { _, err := n.Propose(ctx, command.KindPush, []byte(body)); results <- err }()
	}

	propose("in flight")
	waitFor(t, func() bool { return n.queued() == 0 && n.Status().Pending == 1 })
	for range 40 { // some go in flight, the rest stay queued
		propose("later")
	}
	waitFor(t, func() bool { return n.Status().Pending == 41 })

	cancel()
	unknown, withdrawn := 0, 0
	for range 41 {
		switch err := <-results; {
		case errors.Is(err, sinkapi.ErrOutcomeUnknown):
			unknown++
		case errors.Is(err, context.Canceled):
			withdrawn++
		default:
			t.Errorf("unexpected error: %v", err)
		}
	}

	release()
	waitFor(t, func() bool { return n.Status().Pending == 0 })
	if applied := len(m.pushed()); applied != unknown || unknown == 0 {
		t.Errorf("%d unknown and %d withdrawn, but %d applied", unknown, withdrawn, applied)
	}
}

func TestOversizedCommandIsRejected(t *testing.T) {
	// Allocate before the node starts. Otherwise a slow allocation could let a tick add an entry.
	body := make([]byte, command.MaxEntry-command.HeaderSize)
	n := openNode(t, &fakeState{}, withStore(newMemStore()))
	last := n.raft.LastIndex()
	if _, err := n.Propose(t.Context(), command.KindPush, body); !errors.Is(err, ErrTooLarge) {
		t.Errorf("one byte too many: %v", err)
	}
	if n.raft.LastIndex() != last {
		t.Error("raft got an entry")
	}
	if _, err := n.Propose(t.Context(), command.KindPush, body[:len(body)-1]); err != nil {
		t.Errorf("the largest command: %v", err)
	}
}

func TestEntriesStayBelowTheGroupSize(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))

	release := s.blockWrites()
	const size = 100 << 10
	var wg sync.WaitGroup
	for i := range 40 {
		wg.Go(func() {
			body := make([]byte, size)
			if i == 7 {
				body = make([]byte, 12<<20) // gets its own entry and exceeds minEntryWeight
			}
			if _, err := n.Propose(t.Context(), command.KindPush, body); err != nil {
				t.Error(err)
			}
		})
	}

	waitFor(t, func() bool { return n.Status().Pending == 40 })
	release()
	wg.Wait()

	for i := uint64(1); i <= n.raft.LastIndex(); i++ {
		var e raft.Log
		if err := s.GetLog(i, &e); err != nil {
			t.Fatal(err)
		}
		if e.Type != raft.LogCommand {
			continue
		}

		cs, err := command.Decode(e.Data)
		if err != nil {
			t.Fatal(err)
		}
		if len(e.Data) > maxGroupBytes && len(cs) != 1 {
			t.Errorf("entry %d has %d bytes and %d commands", i, len(e.Data), len(cs))
		}
	}
}

func TestMachineErrorStopsTheNode(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("good")); err != nil {
		t.Fatal(err)
	}

	bad := errors.New("does not decode")
	m.mu.Lock()
	m.fail = func(uint64) error { return bad }
	m.mu.Unlock()
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("bad")); !errors.Is(err, sinkapi.ErrOutcomeUnknown) ||
		!errors.Is(err, bad) {
		t.Errorf("the failing command: %v", err)
	}

	select {
	case err := <-n.fatal:
		if err != bad { // the state machine names the entry
			t.Errorf("fatal: %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("no fatal error")
	}

	m.mu.Lock()
	m.fail = nil
	m.mu.Unlock()
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("after")); !errors.Is(err, ErrNoLeader) {
		t.Errorf("after the error: %v", err)
	}
	if got := m.pushed(); !slices.Equal(got, []string{"good"}) {
		t.Errorf("applied %q", got)
	}
	if n.Status().Failure == "" || n.IsLeader() {
		t.Errorf("status %+v", n.Status())
	}
}

func TestBrokenDiskStopsTheNode(t *testing.T) {
	s := newMemStore()
	n := openNode(t, &fakeState{}, withStore(s))
	eio := errors.New("input/output error")
	s.fail.Store(&eio)
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("x")); !errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		t.Errorf("unexpected error: %v", err)
	}
	if err := <-n.fatal; !errors.Is(err, eio) {
		t.Errorf("fatal: %v", err)
	}
}

func TestTickWhenNothingIsProposed(t *testing.T) {
	m := &fakeState{}
	openNode(t, m, withStore(newMemStore()))
	waitFor(t, func() bool { m.mu.Lock(); defer m.mu.Unlock(); return m.kinds[command.KindTick] >= 2 })
	if first := m.Now(); first == 0 {
		t.Error("ticks did not move the clock")
	}
}

func TestValidateReportsAllMissingOptions(t *testing.T) {
	err := Options{}.Validate()
	for _, want := range []string{"Dir is required", "NodeID is required", "Now is required", "Fatal is required"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not contain %q", err, want)
		}
	}
}

// A single node must not wait for a cluster's election timeout. The fake clock excludes disk time.
func TestSingleNodeOpensQuickly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		openNode(t, &fakeState{}, func(o *Options) { o.Dir = t.TempDir() })
		if took := time.Since(start); took >= heartbeatTimeout {
			t.Errorf("opening an empty directory took %s", took)
		}
	})
}
