package state

import (
	"encoding/binary"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/testutil/rounds"
)

// newBareState returns a state that has nothing but an in-memory pebble. Background work is turned
// off, because it could read blocks or keep an older memtable alive.
func newBareState(t *testing.T) *State {
	s := &State{fs: new(syncingFS)}
	cache := pebble.NewCache(cacheBytes)
	defer cache.Unref()
	o := pebbleOptions(s)
	o.FS, o.Cache, o.DisableAutomaticCompactions, o.DisableTableStats = vfs.NewMem(), cache, true, true
	db, err := pebble.Open("state", o)
	if err != nil {
		t.Fatal(err)
	}
	s.db = &database{DB: db, cache: cache}
	t.Cleanup(func() {
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// fill writes large entries of the given total size, and the entry "small", and flushes them. This
// makes the memtables grow, because pebble doubles their size whenever a memtable is full.
func fill(t *testing.T, db *pebble.DB, bytes int) {
	value := make([]byte, 64<<10)
	for i := range uint32(bytes / len(value)) {
		if err := db.Set(binary.BigEndian.AppendUint32(nil, i), value, pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(db.Set([]byte("small"), nil, pebble.NoSync), db.Flush()); err != nil {
		t.Fatal(err)
	}
}

// The cache still has capacity for blocks when the memtables have grown to their full size.
func TestBlockCacheWorksWithFullMemtables(t *testing.T) {
	rounds.Slow(t)
	db := dbOf(newBareState(t)).DB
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
		t.Error("an entry was read twice, and none of its blocks came from the cache")
	}
}

// pebble shares its cache between memtables and blocks. While the memtables are small, a scan of
// all transaction IDs must not fill their unused share with blocks.
func TestScanningIDsDoesNotFillCache(t *testing.T) {
	s := newBareState(t)
	fill(t, dbOf(s).DB, blockCacheBytes*3/2)
	if err := s.scanIDs(nil, nil, func(_, _ []byte) bool { return true }); err != nil {
		t.Fatal(err)
	}
	if size := dbOf(s).cache.Size(); size > blockCacheBytes {
		t.Errorf("%d bytes of blocks, want at most %d", size, blockCacheBytes)
	}
}
