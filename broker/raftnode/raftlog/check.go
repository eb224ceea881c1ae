package raftlog

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// Base identifies the last entry covered by a snapshot. The zero value means no snapshot.
type Base struct{ Index, Term uint64 }

// Check verifies that the log can bring a state up to date. applied is the last entry that the
// state has. The log must continue from there without a gap, and every later entry must be
// readable. Check returns the log's last index and changes nothing. Call Check before deleting data
// that only a replay of the log can rebuild.
//
// A nil store stands for a missing log, and dir is used in errors only. The log may start right
// after base.
func Check(dir string, s raft.LogStore, applied uint64, base Base) (last uint64, err error) {
	if s == nil {
		return 0, checkEnd(dir, 0, applied, base)
	}
	if last, err = CheckBounds(dir, s, applied, base); err != nil {
		return 0, err
	}

	l := New(s, Options{})
	for index := applied + 1; index <= last; index++ {
		var e raft.Log
		if err := l.GetLog(index, &e); err != nil {
			return 0, fmt.Errorf("the raft log in %s is corrupt, restore the directory from a backup: %w", dir, err)
		}
	}
	return last, nil
}

// CheckBounds is like Check but reads no entries. It rejects a gap between the state and the log,
// which raft would silently skip.
func CheckBounds(dir string, s raft.LogStore, applied uint64, base Base) (last uint64, err error) {
	first, err := s.FirstIndex()
	if err != nil {
		return 0, fmt.Errorf("read the raft log in %s: %w", dir, err)
	}
	if last, err = s.LastIndex(); err != nil {
		return 0, fmt.Errorf("read the raft log in %s: %w", dir, err)
	}
	// raft also needs the term of the last applied entry, from the log or from base.
	if first > 1 && first > applied && (first > applied+1 || base.Index != applied) {
		return 0, fmt.Errorf("the raft log in %s begins at entry %d but the state ends at entry %d: "+
			"the entries in between are missing, restore the directory from a backup", dir, first, applied)
	}
	return last, checkEnd(dir, last, applied, base)
}

// checkEnd rejects a log that ends before the state. An empty log is accepted if the state is
// exactly at the snapshot base.
func checkEnd(dir string, last, applied uint64, base Base) error {
	if last < applied && (last > 0 || base.Index != applied) {
		return fmt.Errorf("the raft log in %s ends at entry %d but the state has applied entry %d: "+
			"the end of the log is lost, restore the directory from a backup", dir, last, applied)
	}
	return nil
}
