package raftlog

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"queen/internal/testutil/crashwal"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// told is what a log has acknowledged: entries 1..last, each with its term. While the end is
// deleted, entries from cutting on may or may not exist.
type told struct {
	terms   []uint64 // term of entry i+1
	cutting uint64   // 0 = nothing is being deleted
}

// tailCut is a disk at the moment of a power loss.
type tailCut struct {
	at   crashwal.Event
	disk *crashwal.FS
	told told
}

func termEntry(index, term uint64) *raft.Log {
	return &raft.Log{
		Index: index, Term: term, Type: raft.LogCommand,
		Data: bytes.Repeat([]byte{byte(index), byte(term)}, 150+int(index*37%200)),
	}
}

// TestPowerLossWhileTheEndIsTakenBack checks a follower that stores entries, deletes an overruled
// end, across files and back to the very beginning, and stores others. After a power loss at any
// disk event, the log opens with the last entry stored at each index, and takes new ones.
func TestPowerLossWhileTheEndIsTakenBack(t *testing.T) {
	var mu sync.Mutex // the log creates its files in a goroutine of its own
	var now told
	var made []tailCut
	var disk *crashwal.FS
	rng := rand.New(rand.NewPCG(14, 1))
	disk = crashwal.New(func(e crashwal.Event) {
		mu.Lock()
		defer mu.Unlock()
		for _, percent := range []int{0, 50, 100} {
			made = append(made, tailCut{
				e, disk.CrashClone(percent, rng, nil), told{append([]uint64(nil), now.terms...), now.cutting},
			})
		}
	})
	update := func(f func()) { mu.Lock(); defer mu.Unlock(); f() }
	s, err := OpenWAL(crashwal.Dir, disk, disk.Meta(), smallFile, zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}
	next := uint64(1)
	for term, step := range []struct{ entries, back uint64 }{
		{5, 3}, {9, 1}, {30, 25}, {12, 12}, {3, 20}, {6, 100}, {20, 4}, {2, 0},
	} {
		term := uint64(term + 1)
		for range step.entries {
			if err := s.StoreLog(termEntry(next, term)); err != nil {
				t.Fatal(err)
			}
			update(func() { now.terms = append(now.terms, term) })
			next++
		}
		if step.back == 0 {
			continue
		}
		from := next - min(step.back, next-1)
		if err := s.(syncer).Sync(); err != nil { // as a flush does: the mark is on disk now
			t.Fatal(err)
		}
		update(func() { now.cutting = from })
		if err := s.(tailCutter).CutTail(from); err != nil {
			t.Fatal(err)
		}
		update(func() { now = told{terms: now.terms[:from-1]} })
		next = from
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if len(made) < 300 {
		t.Errorf("%d moments: the test does not test", len(made))
	}
	for i, m := range made {
		if err := checkTail(m); err != nil {
			t.Fatalf("moment %d, %s %s, done %v, told %+v: %v", i, m.at.Op, m.at.Name, m.at.Done, m.told, err)
		}
	}
}

// checkTail opens the log of a moment, compares it with what was acknowledged, and stores more.
func checkTail(m tailCut) error {
	s, err := OpenWAL(crashwal.Dir, m.disk, m.disk.Meta(), smallFile, zerolog.Nop())
	if err != nil {
		return err
	}
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	least := uint64(len(m.told.terms))
	if m.told.cutting > 0 {
		least = m.told.cutting - 1
	}
	if last < least || last > uint64(len(m.told.terms))+1 {
		return fmt.Errorf("the log ends at entry %d", last)
	}
	for i := uint64(1); i <= min(last, uint64(len(m.told.terms))); i++ {
		var e raft.Log
		if err := s.GetLog(i, &e); err != nil {
			return err
		}
		if want := termEntry(i, m.told.terms[i-1]); e.Term != want.Term || !bytes.Equal(e.Data, want.Data) {
			return fmt.Errorf("entry %d is of term %d", i, e.Term)
		}
	}
	for i := last + 1; i < last+10; i++ {
		if err := s.StoreLog(termEntry(i, 99)); err != nil {
			return fmt.Errorf("entry %d afterwards: %w", i, err)
		}
	}
	return s.Close()
}
