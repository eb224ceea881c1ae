package state

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/internal/testutil/rounds"
)

// compactFixture is a state on a disk that reports whatever free space the test sets.
type compactFixture struct {
	vfs.FS
	t     *testing.T
	state *State
	free  atomic.Uint64
	low   bool
}

func newCompactFixture(t *testing.T, smallReserve bool) *compactFixture {
	f := &compactFixture{FS: vfs.NewMem(), t: t}
	f.free.Store(1 << 30)
	segments, err := segment.Open(segment.Options{FS: f, Dir: "segments", Generation: 1})
	f.must(err)
	t.Cleanup(func() { segments.Close() })

	fatal := func(err error) { t.Error(err) }
	f.state, err = Load(Options{FS: f, Dir: "state", Segments: segments, Fatal: fatal, SmallReserve: smallReserve})
	f.must(err)
	f.must(f.state.Recover())
	t.Cleanup(func() { f.state.Close() })
	return f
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
	tx := begin(f.state)
	defer tx.close()
	change(tx.consumers())
	f.must(tx.commit())
	f.must(f.state.Flush())
}

// tableBytes calls CompactDeleted three times, and returns the size of pebble's tables.
func (f *compactFixture) tableBytes() (n int64) {
	for range 3 {
		time.Sleep(compactionPause) // pebble collects the statistics of new tables in the background
		_, err := f.state.CompactDeleted(context.Background(), f.low)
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
	rounds.Slow(t)
	take := func(tx consumerTx, key []byte) error {
		_, _ = tx.Get(key)
		return errors.Join(tx.Delete(key), tx.Delete(append(key, "-due"...)))
	}
	deleteRange := func(tx consumerTx, key []byte) error { return tx.DeleteRange(key, append(key, 0)) }

	for _, c := range []struct {
		name               string
		table              byte
		values, valueBytes int
		remove             func(tx consumerTx, key []byte) error
	}{
		{"dead letters", 'B', 5, 1 << 20, consumerTx.Delete},
		{"timers", 'J', 5, 1 << 20, take},
		{"small timers", 'J', 6000, 1000, take},
		{"ranges", 'J', 5, 1 << 20, deleteRange},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newCompactFixture(t, false)
				key := func(i int) []byte { return fmt.Appendf(nil, "%c%016d", c.table, i) }
				f.write(func(tx consumerTx) {
					value := make([]byte, c.valueBytes)
					for i := range c.values {
						_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(value)
						f.must(tx.Set(key(i), value))
					}
					// Add small entries, so that pebble's average value size does not reveal the
					// large values.
					for i := range max(1000, 5*c.values) {
						f.must(tx.Set(fmt.Appendf(nil, "%c%016d-%d", c.table, 2, i), nil))
					}
				})
				f.must(dbOf(f.state).Compact(t.Context(), []byte{0}, []byte{0xff}, false))

				f.free.Store(minCompactionRoom - 1)
				f.write(func(tx consumerTx) {
					for i := range c.values {
						f.must(c.remove(tx, key(i)))
					}
					if !f.state.DeletesPending() {
						t.Error("the deletes do not ask for a flush")
					}
				})
				if f.state.DeletesPending() {
					t.Error("the deletes ask for a second flush")
				}
				if n := f.tableBytes(); n < minGarbageBytes {
					t.Errorf("%d bytes are left, although there was no room for a compaction", n)
				}

				f.free.Store(minCompactionRoom)
				if n := f.tableBytes(); n >= 1<<20 {
					t.Errorf("%d bytes are left", n)
				}
			})
		})
	}
}

// Each flush leaves a table that frees only 3 MiB. pebble does not compact these tables by itself,
// because they do not overlap.
func TestGradualDeletesFreeTheirSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCompactFixture(t, false)
		value := make([]byte, 3<<20)
		_, _ = rand.NewChaCha8([32]byte{}).Read(value)
		for i := range 3 {
			f.write(func(tx consumerTx) { f.must(tx.Set(fmt.Appendf(nil, "J%016d", i), value)) })
		}
		f.must(f.state.CompactPayloads(t.Context()))

		for i := range 3 {
			f.must(dbOf(f.state).DeleteSized(fmt.Appendf(nil, "J%016d", i), uint32(len(value)), pebble.NoSync))
			f.must(f.state.Flush())
		}
		if n := f.tableBytes(); n >= minGarbageBytes {
			t.Errorf("%d bytes are left", n)
		}
	})
}

func TestCompactionsWaitOnlyIfTheReserveHasRoom(t *testing.T) {
	for smallReserve, depth := range map[bool]int32{true: 2, false: 8} {
		synctest.Test(t, func(t *testing.T) {
			f := newCompactFixture(t, smallReserve)
			var flushes atomic.Int32
			flush := func(n int32) {
				for range n {
					f.must(dbOf(f.state).Set([]byte("J"), nil, pebble.NoSync))
					f.must(dbOf(f.state).Flush())
					flushes.Add(1)
				}
			}

			for n := int32(1); n <= depth; n++ {
				flush(1)
				synctest.Wait()
				if got := dbOf(f.state).Metrics().Levels[0].Sublevels; got != n%depth {
					t.Errorf("%d of %d flushes are not compacted, want %d", got, n, n%depth)
				}
			}

			// With either reserve, writes stall 10 flushes after the first refused compaction.
			f.free.Store(minCompactionRoom - 1)
			flushes.Store(-depth)
			go flush(depth + 11)
			for _, want := range []int32{10, 11} {
				time.Sleep(time.Minute)
				if got := flushes.Load(); got != want {
					t.Errorf("%d flushes with %d bytes free, want %d", got, f.free.Load(), want)
				}
				f.free.Store(minCompactionRoom)
			}
		})
	}
}

// A value and its tombstone may both be in level 0, where pebble leaves them for several flushes.
func TestRecentValuesLeaveTheDiskWithoutFurtherWrites(t *testing.T) {
	for _, size := range []int{minGarbageBytes / 4, minGarbageBytes} {
		synctest.Test(t, func(t *testing.T) {
			f := newCompactFixture(t, false)
			f.low = true
			key := fmt.Appendf(nil, "J%016d", 0)
			f.write(func(tx consumerTx) { f.must(tx.Set(key, make([]byte, size))) })
			f.write(func(tx consumerTx) { f.must(tx.DeleteRange(key, append(key, 0))) })

			if size < minGarbageBytes { // only an erasure removes so little
				f.must(f.state.CompactPayloads(t.Context()))
			}
			if n := f.tableBytes(); n > 8<<10 {
				t.Errorf("%d of %d bytes are left", n, size)
			}
		})
	}
}
