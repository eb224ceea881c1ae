package raftlog

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// failingStore returns err from StoreLogs, unless err is nil.
type failingStore struct {
	raft.LogStore
	err    error
	writes int
}

func (f *failingStore) StoreLogs(l []*raft.Log) error {
	if f.err != nil {
		return f.err
	}
	f.writes++
	return f.LogStore.StoreLogs(l)
}

func makeEntries(from, n, size int) []*raft.Log {
	out := make([]*raft.Log, n)
	for i := range out {
		out[i] = &raft.Log{Index: uint64(from + i), Data: make([]byte, size)}
	}
	return out
}

func TestCacheIsBoundedInBytes(t *testing.T) {
	const size, limit = 1000, 10_000
	l := New(raft.NewInmemStore(), Options{CacheBytes: limit, Fatal: func(err error) { t.Fatal(err) }})
	for i := 1; i <= 100; i += 2 {
		if err := l.StoreLogs(makeEntries(i, 2, size)); err != nil {
			t.Fatal(err)
		}
		if l.cacheBytes > limit {
			t.Fatalf("after entry %d the cache holds %d bytes, limit %d", i+1, l.cacheBytes, limit)
		}
	}
	if len(l.cache) != limit/(size+entryOverhead) {
		t.Fatalf("the cache holds %d entries", len(l.cache))
	}

	for i := uint64(1); i <= 100; i++ {
		if hit := l.cached(i) != nil; hit != (i > 92) {
			t.Errorf("entry %d: cached %v", i, hit)
		}
		var e raft.Log
		if err := l.GetLog(i, &e); err != nil || e.Index != i {
			t.Errorf("entry %d: got %d, %v", i, e.Index, err)
		}
	}
}

func TestCacheIsContiguous(t *testing.T) {
	l := New(raft.NewInmemStore(), Options{CacheBytes: 1 << 20, Fatal: func(err error) { t.Fatal(err) }})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	must(l.StoreLogs(makeEntries(1, 10, 8)))
	// As on a follower with a conflict, entries from 8 on are deleted and return with other
	// content.
	must(l.DeleteRange(8, 10))
	if l.cached(5) != nil || l.cached(9) != nil {
		t.Error("entries survived a deletion")
	}

	again := makeEntries(8, 2, 8)
	again[0].Term = 7
	must(l.StoreLogs(again))
	var e raft.Log
	must(l.GetLog(8, &e))
	if e.Term != 7 {
		t.Errorf("entry 8 is the deleted one: term %d", e.Term)
	}

	must(l.StoreLogs(makeEntries(20, 1, 8))) // a gap evicts all earlier entries
	if l.cached(9) != nil || l.cached(19) != nil || l.cached(20) == nil {
		t.Error("cache is not contiguous")
	}

	one := New(raft.NewInmemStore(), Options{CacheBytes: -1})
	must(one.StoreLogs(makeEntries(1, 3, 8)))
	if one.cached(3) != nil {
		t.Error("disabled cache kept an entry")
	}
}

func TestFullDiskIsNotFatal(t *testing.T) {
	var fatal error
	disk := &failingStore{LogStore: raft.NewInmemStore()}
	l := New(disk, Options{CacheBytes: 1 << 20, Fatal: func(err error) { fatal = err }})
	disk.err = fmt.Errorf("write: %w", syscall.ENOSPC)
	if err := l.StoreLogs(makeEntries(1, 1, 8)); !errors.Is(err, ErrDiskFull) || !l.DiskFull() || fatal != nil {
		t.Errorf("full disk: %v, full %v, fatal %v", err, l.DiskFull(), fatal)
	}
	disk.err = nil
	if err := l.StoreLogs(makeEntries(1, 1, 8)); err != nil || l.DiskFull() {
		t.Errorf("after freeing space: %v, full %v", err, l.DiskFull())
	}
	disk.err = errors.New("input/output error")
	if err := l.StoreLogs(makeEntries(2, 1, 8)); err == nil || !errors.Is(fatal, disk.err) {
		t.Errorf("broken disk: %v, fatal %v", err, fatal)
	}
}

// After a failed write, raft would hold another election and keep writing to a disk in an unknown
// state.
func TestNothingIsWrittenAfterAFailure(t *testing.T) {
	s := &failingStore{LogStore: raft.NewInmemStore()}
	fatals := 0
	l := New(s, Options{Fatal: func(error) { fatals++ }})
	entry := &raft.Log{Index: 1, Term: 1, Data: []byte("x")}
	if err := l.StoreLog(entry); err != nil {
		t.Fatal(err)
	}

	s.err = syscall.EIO
	if err := l.StoreLog(&raft.Log{Index: 2, Term: 1}); !errors.Is(err, syscall.EIO) {
		t.Errorf("%v", err)
	}

	s.err = nil
	if err := l.StoreLog(&raft.Log{Index: 2, Term: 2}); err == nil || s.writes != 1 || fatals != 1 {
		t.Errorf("%v, %d writes, Fatal called %d times", err, s.writes, fatals)
	}
	if err := l.DeleteRange(1, 1); err == nil {
		t.Error("entries were removed after a failure")
	}
}
