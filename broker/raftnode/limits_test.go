package raftnode

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/raftlog"
	"queen/internal/sinkapi"
)

// If the disk never answers, each caller gets an answer after 30 s, not earlier: unclear, or
// refused if its command was not taken.
func TestProposeTimesOutOnHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newMemStore()
		fatal := func(err error) { t.Error("fatal:", err) }
		o := Options{Dir: "unused", NodeID: "1", Now: time.Now, Log: zerolog.Nop(), Fatal: fatal}
		withStore(s)(&o)
		n, err := Open(t.Context(), o, &fakeState{})
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		release := s.blockWrites()
		type end struct {
			err  error
			took time.Duration
		}
		ends := make(chan end)
		start := time.Now()
		for i := range 40 { // more than may be in flight
			go func() {
				_, err := n.Propose(context.Background(), command.KindPush, fmt.Appendf(nil, "%d", i))
				ends <- end{err, time.Since(start)}
			}()
			synctest.Wait()
		}
		unknown, rejected := 0, 0
		for range 40 {
			e := <-ends
			switch {
			case e.took != proposeTimeout:
				t.Errorf("answered after %s: %v", e.took, e.err)
			case errors.Is(e.err, sinkapi.ErrOutcomeUnknown):
				unknown++
			case errors.Is(e.err, ErrNoLeader):
				rejected++
			default:
				t.Errorf("answer %v", e.err)
			}
		}
		if unknown == 0 || unknown > 2*maxInflightEntries+1 || unknown+rejected != 40 {
			t.Errorf("%d unclear, %d refused", unknown, rejected)
		}
		release()
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestNodeRecoversFromFullDisk(t *testing.T) {
	s, m := newMemStore(), &fakeState{}
	n := openNode(t, m, withStore(s))
	full := fmt.Errorf("write: %w", error(syscall.ENOSPC))
	s.fail.Store(&full)
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("first")); !errors.Is(err, raftlog.ErrDiskFull) ||
		!errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		t.Errorf("the command that met the full disk: %v", err)
	}
	waitFor(t, func() bool { return !n.IsLeader() })
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("second")); !errors.Is(err, raftlog.ErrDiskFull) ||
		errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		t.Errorf("the next one: %v", err)
	}
	s.fail.Store(nil)
	waitFor(t, n.IsLeader)
	if _, err := n.Propose(t.Context(), command.KindPush, []byte("third")); err != nil {
		t.Errorf("with room again: %v", err)
	}
	if got := m.pushed(); len(got) == 0 || got[len(got)-1] != "third" {
		t.Errorf("applied %q", got)
	}
}
