package state

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
)

// compactFixture is a state on a disk that reports whatever free space the test sets.
type compactFixture struct {
	vfs.FS
	t     *testing.T
	state *State
	free  atomic.Uint64
}

func (f *compactFixture) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: f.free.Load()}, nil
}

func (f *compactFixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// write commits one raft entry's worth of changes, and flushes them.
func (f *compactFixture) write(change func(consumerTx)) {
	tx := f.state.begin()
	defer tx.close()
	change(tx.consumers())
	f.must(tx.commit())
	f.must(f.state.Flush())
}

// tableBytes calls CompactDeleted three times, and returns the size of pebble's tables.
func (f *compactFixture) tableBytes() (n int64) {
	for range 3 {
		time.Sleep(compactionPause) // pebble collects the statistics of new tables in the background
		_, err := f.state.CompactDeleted(context.Background())
		f.must(err)
	}
	synctest.Wait()
	names, err := f.List("state")
	f.must(err)
	for _, name := range names {
		if info, err := f.Stat("state/" + name); err == nil && path.Ext(name) == ".sst" {
			n += info.Size()
		}
	}
	return n
}

func TestDeletedEntriesFreeTheirSpaceWithoutFurtherWrites(t *testing.T) {
	const values, valueBytes = 5, 1 << 20
	for _, c := range []struct {
		name   string
		table  byte
		remove func(tx consumerTx, key []byte) error
	}{
		{"dead letters", 'B', consumerTx.Delete},
		{"timers", 'J', func(tx consumerTx, key []byte) error {
			_, _ = tx.Get(key)
			return tx.Delete(key)
		}},
		{"ranges", 'J', func(tx consumerTx, key []byte) error { return tx.DeleteRange(key, append(key, 0)) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &compactFixture{FS: vfs.NewMem(), t: t}
				f.free.Store(1 << 30)
				segments, err := segment.Open(segment.Options{FS: f, Dir: "segments", Generation: 1})
				f.must(err)
				defer segments.Close()
				fatal := func(err error) { t.Error(err) }
				f.state, err = Load(Options{FS: f, Dir: "state", Segments: segments, Fatal: fatal})
				f.must(err)
				f.must(f.state.Recover())
				defer f.state.Close()

				key := func(i int) []byte { return fmt.Appendf(nil, "%c%016d", c.table, i) }
				f.write(func(tx consumerTx) {
					value := make([]byte, valueBytes)
					for i := range values {
						_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(value)
						f.must(tx.Set(key(i), value))
					}
					// Add small entries, so that pebble's average value size does not reveal the
					// large values.
					for i := range 1000 {
						f.must(tx.Set(fmt.Appendf(nil, "%c%016d-%d", c.table, 2, i), nil))
					}
				})
				f.must(f.state.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false))

				f.free.Store(minCompactionRoom - 1)
				f.write(func(tx consumerTx) {
					for i := range values {
						f.must(c.remove(tx, key(i)))
					}
				})
				if n := f.tableBytes(); n < valueBytes {
					t.Errorf("%d bytes are left, although there was no room for a compaction", n)
				}
				f.free.Store(minCompactionRoom)
				if n := f.tableBytes(); n >= valueBytes {
					t.Errorf("%d bytes are left", n)
				}
			})
		})
	}
}
