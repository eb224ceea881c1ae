package state

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// The cache still has room for blocks when the memtables have grown to their full size.
func TestCacheBesideFullMemtables(t *testing.T) {
	o := new(State).pebbleOptions()
	o.FS = vfs.NewMem()
	o.DisableAutomaticCompactions, o.DisableTableStats = true, true // nothing else reads blocks, or holds an older memtable
	db, err := pebble.Open("state", o)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	}()
	row := make([]byte, 64<<10)
	for range (memTableBytes + memTableBytes*3/4) / len(row) { // each full memtable is followed by one of twice the size
		if err := db.Set([]byte("row"), row, pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(db.Set([]byte("small"), nil, pebble.NoSync), db.Flush()); err != nil {
		t.Fatal(err)
	}
	m := db.Metrics()
	if m.MemTable.Size < memTableBytes {
		t.Fatalf("the memtable has only %d bytes", m.MemTable.Size)
	}
	for range 2 {
		if _, err := get(db, []byte("small")); err != nil {
			t.Fatal(err)
		}
	}
	if db.Metrics().BlockCache.Hits == m.BlockCache.Hits {
		t.Error("a row was read twice, and none of its blocks came from the cache")
	}
}
