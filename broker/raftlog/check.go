package raftlog

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// Base is the last entry that a snapshot covers. Zeros: there is no snapshot.
type Base struct{ Index, Term uint64 }

// Check verifies that a log continues a state that has applied this index, and that every entry
// after it can be read. It returns the index of the last entry, and changes nothing. Call it before
// removing something that the state does not know: from then on only the log has it. A nil store
// stands for a log that does not exist; dir is for the error.
//
// base is the entry that a complete snapshot covers, if there is one: the log may begin right after
// it.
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
			return 0, fmt.Errorf("the raft log in %s is damaged, restore the folder from a copy: %w", dir, err)
		}
	}
	return last, nil
}

// CheckBounds refuses a log that does not continue the state: raft would silently skip the entries
// between them.
func CheckBounds(dir string, s raft.LogStore, applied uint64, base Base) (last uint64, err error) {
	first, err := s.FirstIndex()
	if err != nil {
		return 0, fmt.Errorf("read the raft log in %s: %w", dir, err)
	}
	if last, err = s.LastIndex(); err != nil {
		return 0, fmt.Errorf("read the raft log in %s: %w", dir, err)
	}
	// raft also needs the term of the last applied entry, from the log or from base
	if first > 1 && first > applied && (first > applied+1 || base.Index != applied) {
		return 0, fmt.Errorf("the raft log in %s begins at entry %d but the state ends at entry %d: "+
			"what lies between is missing, restore the folder from a copy", dir, first, applied)
	}
	return last, checkEnd(dir, last, applied, base)
}

// checkEnd refuses a log that ends before the state. An empty log may continue from a snapshot.
func checkEnd(dir string, last, applied uint64, base Base) error {
	if last < applied && (last > 0 || base.Index != applied) {
		return fmt.Errorf("the raft log in %s ends at entry %d but the state has applied entry %d: "+
			"the end of the log is lost, restore the folder from a copy", dir, last, applied)
	}
	return nil
}
