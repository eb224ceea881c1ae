package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/rounds"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// ackedState is what a log has acknowledged: the term of each entry, from entry 1 on. While the end
// of the log is being truncated, entries from truncateFrom on may or may not exist.
type ackedState struct {
	terms        []uint64 // term of entry i+1
	truncateFrom uint64   // 0 = nothing is being deleted
}

// crashImage is a disk at the moment of a power loss.
type crashImage struct {
	event crashwal.Event
	disk  *crashwal.FS
	acked ackedState
}

func termEntry(index, term uint64) *raft.Log {
	return &raft.Log{
		Index: index,
		Term:  term,
		Type:  raft.LogCommand,
		Data:  bytes.Repeat([]byte{byte(index), byte(term)}, 150+int(index*37%200)),
	}
}

// A follower appends entries and removes entries from the end of its log. Some removals span
// several files, and some empty the log. After a power loss at any disk event, the log must open
// with the most recently stored entry at each index, and must accept appends.
func TestTailTruncationSurvivesPowerLoss(t *testing.T) {
	rounds.Slow(t)
	var mu sync.Mutex // the log creates its files in a goroutine of its own
	var acked ackedState
	var images []crashImage
	var disk *crashwal.FS
	rng := rand.New(rand.NewPCG(14, 1))
	disk = crashwal.New(func(e crashwal.Event) {
		mu.Lock()
		defer mu.Unlock()
		for _, percent := range []int{0, 50, 100} {
			images = append(images, crashImage{
				event: e,
				disk:  disk.CrashClone(percent, rng, nil),
				acked: ackedState{terms: slices.Clone(acked.terms), truncateFrom: acked.truncateFrom},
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
			update(func() { acked.terms = append(acked.terms, term) })
			next++
		}
		if step.back == 0 {
			continue
		}

		from := next - min(step.back, next-1)
		// Sync the marker of the last acknowledged index, as the broker's flush does.
		if err := s.(syncer).Sync(); err != nil {
			t.Fatal(err)
		}

		update(func() { acked.truncateFrom = from })
		if err := s.(tailTruncater).TruncateTail(from); err != nil {
			t.Fatal(err)
		}
		update(func() { acked = ackedState{terms: acked.terms[:from-1]} })
		next = from
	}

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if len(images) < 300 {
		t.Errorf("only %d crash images, want at least 300", len(images))
	}
	for i, m := range images {
		if err := checkTail(m); err != nil {
			t.Fatalf("image %d, %s %s, done %v, acknowledged %+v: %v",
				i, m.event.Op, m.event.Name, m.event.Done, m.acked, err)
		}
	}
}

// checkTail opens the log in a crash image, compares it with what was acknowledged, and stores
// more.
func checkTail(m crashImage) error {
	s, err := OpenWAL(crashwal.Dir, m.disk, m.disk.Meta(), smallFile, zerolog.Nop())
	if err != nil {
		return err
	}
	last, err := s.LastIndex()
	if err != nil {
		return err
	}

	minLast := uint64(len(m.acked.terms))
	if m.acked.truncateFrom > 0 {
		minLast = m.acked.truncateFrom - 1
	}
	if last < minLast || last > uint64(len(m.acked.terms))+1 {
		return fmt.Errorf("the log ends at entry %d", last)
	}

	for i := uint64(1); i <= min(last, uint64(len(m.acked.terms))); i++ {
		var e raft.Log
		if err := s.GetLog(i, &e); err != nil {
			return err
		}
		if want := termEntry(i, m.acked.terms[i-1]); e.Term != want.Term || !bytes.Equal(e.Data, want.Data) {
			return fmt.Errorf("entry %d differs (term %d)", i, e.Term)
		}
	}

	for i := last + 1; i < last+10; i++ {
		if err := s.StoreLog(termEntry(i, 99)); err != nil {
			return fmt.Errorf("entry %d afterwards: %w", i, err)
		}
	}
	return s.Close()
}

func TestTruncatedEntriesAreNotFound(t *testing.T) {
	s, err := OpenDisk(t.TempDir(), 1<<20, zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := errors.Join(s.StoreLogs([]*raft.Log{{Index: 1}, {Index: 2}}), s.DeleteRange(1, 1)); err != nil {
		t.Fatal(err)
	}
	if err := s.GetLog(1, &raft.Log{}); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("got %v, want ErrLogNotFound", err)
	}
}

// oneFileFS has no space for a second log file.
type oneFileFS struct {
	types.VFS
	created bool
}

func (f *oneFileFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	if strings.HasSuffix(name, ".wal") {
		if f.created {
			return nil, syscall.ENOSPC
		}
		f.created = true
	}
	return f.VFS.Create(dir, name, size)
}

func TestFailedRotationNamesTheFullDisk(t *testing.T) {
	disk := crashwal.New(nil)
	s, err := OpenWAL(crashwal.Dir, &oneFileFS{VFS: disk}, disk.Meta(), smallFile, zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for index := uint64(1); err == nil; index++ {
		err = s.StoreLog(termEntry(index, 1))
	}
	// The error must not match ENOSPC. The caller would retry, but only a restart creates the next
	// file.
	if !strings.Contains(err.Error(), "no space left on device") || errors.Is(err, syscall.ENOSPC) {
		t.Error(err)
	}
}

// raft's metrics goroutine reads the oldest entry, and may outlive raft's shutdown.
func TestReadsMayOverlapClose(t *testing.T) {
	for range 10 {
		disk := crashwal.New(nil)
		store, err := OpenWAL(crashwal.Dir, disk, disk.Meta(), 4096, zerolog.Nop())
		if err != nil {
			t.Fatal(err)
		}
		if err := store.StoreLog(termEntry(1, 1)); err != nil {
			t.Fatal(err)
		}

		var reading, readers sync.WaitGroup
		for range 4 {
			reading.Add(1)
			readers.Go(func() {
				reading.Done()
				var err error
				for err == nil {
					err = store.GetLog(1, new(raft.Log))
				}
				if !errors.Is(err, types.ErrClosed) {
					t.Errorf("a read during Close: %v", err)
				}
			})
		}
		reading.Wait()
		if err := store.Close(); err != nil {
			t.Error(err)
		}
		readers.Wait()
	}
}
