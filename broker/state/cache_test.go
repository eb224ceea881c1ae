package state

import (
	"encoding/binary"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// bare returns a state that has only pebble, in memory, and does nothing in the background that
// reads blocks or holds an older memtable.
func bare(t *testing.T) *State {
	s := &State{cache: pebble.NewCache(cacheBytes)}
	defer s.cache.Unref()
	o := s.pebbleOptions()
	o.FS, o.Cache, o.DisableAutomaticCompactions, o.DisableTableStats = vfs.NewMem(), s.cache, true, true
	var err error
	if s.db, err = pebble.Open("state", o); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.db.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// fill writes large rows of this many bytes in all, and the row "small", and flushes them. Each
// memtable that gets full is followed by one of twice the size.
func fill(t *testing.T, db *pebble.DB, bytes int) {
	row := make([]byte, 64<<10)
	for i := range uint32(bytes / len(row)) {
		if err := db.Set(binary.BigEndian.AppendUint32(nil, i), row, pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(db.Set([]byte("small"), nil, pebble.NoSync), db.Flush()); err != nil {
		t.Fatal(err)
	}
}

// The cache still has room for blocks when the memtables have grown to their full size.
func TestCacheBesideFullMemtables(t *testing.T) {
	db := bare(t).db
	fill(t, db, memTableBytes*7/4)
	before := db.Metrics()
	if before.MemTable.Size < memTableBytes {
		t.Fatalf("the memtable has only %d bytes", before.MemTable.Size)
	}
	for range 2 {
		if _, err := get(db, []byte("small")); err != nil {
			t.Fatal(err)
		}
	}
	if db.Metrics().BlockCache.Hits == before.BlockCache.Hits {
		t.Error("a row was read twice, and none of its blocks came from the cache")
	}
}

// Reading all ids does not fill the room that small memtables leave in the cache.
func TestCacheAfterReadingAllIDs(t *testing.T) {
	s := bare(t)
	fill(t, s.db, blockBytes*3/2)
	if err := s.rows(nil, nil, func(_, _ []byte) bool { return true }); err != nil {
		t.Fatal(err)
	}
	if size := s.cache.Size(); size > blockBytes {
		t.Errorf("%d bytes of blocks, want at most %d", size, blockBytes)
	}
}
