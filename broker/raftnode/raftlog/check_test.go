package raftlog

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

func TestCheckVerifiesUnappliedEntries(t *testing.T) {
	const last = 20
	s := raft.NewInmemStore()
	if err := New(s, Options{}).StoreLogs(makeEntries(1, last, 8)); err != nil {
		t.Fatal(err)
	}

	if got, err := Check("d", s, last-3, Base{}); got != last || err != nil {
		t.Errorf("intact log: %d, %v", got, err)
	}
	if _, err := Check("d", s, last+1, Base{}); err == nil ||
		!strings.Contains(err.Error(), "the end of the log is lost") {
		t.Errorf("a state ahead of its log: %v", err)
	}

	var e raft.Log
	if err := s.GetLog(last-2, &e); err != nil {
		t.Fatal(err)
	}
	e.Data = slices.Clone(e.Data)
	e.Data[len(e.Data)-1] ^= 1
	if err := s.StoreLogs([]*raft.Log{&e}); err != nil {
		t.Fatal(err)
	}

	if _, err := Check("d", s, last-3, Base{}); !errors.Is(err, ErrCorruptEntry) {
		t.Errorf("corrupt unapplied entry: %v, want ErrCorruptEntry", err)
	}
	if _, err := Check("d", s, last-2, Base{}); err != nil {
		t.Errorf("corrupt applied entry: %v, want no error", err)
	}
}
