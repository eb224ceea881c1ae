package history

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
)

// newTestCache returns a cache of 100 bytes, on a disk that has room for diskBytes.
func newTestCache(t *testing.T, diskBytes int64) (c *cache) {
	c = newCache(&Options{
		CacheBytes: 100,
		MaxFiles:   100,
		MaxAge:     time.Hour,
		Room:       func() int64 { return diskBytes - c.heldBytes() },
		Loaded:     func(string) {},
		Now:        time.Now,
	})
	t.Cleanup(c.close)
	return c
}

// ask asks for the large window k, whose load writes ten bytes at a time.
func ask(c *cache, queue record.QueueID, k uint64, size int64, when need) error {
	window := key{queue: queue, kind: windowKind, k: k}
	load := func(_ context.Context, reserve func(int64) error) (value, error) {
		err := c.admitLarge(window)
		for left := size; left > 0 && err == nil; left -= 10 {
			time.Sleep(10 * time.Millisecond)
			err = reserve(10)
		}
		return value{}, err
	}
	_, err := c.get("orders", window, when, load)
	return err
}

// mustLoad asks for a window of queue 1 until it is loaded. The other readers act before each attempt.
func mustLoad(t *testing.T, c *cache, k uint64, size int64, others func()) {
	t.Helper()
	err := sinkstate.ErrHistoryPending
	for begin := time.Now(); errors.Is(err, sinkstate.ErrHistoryPending) && time.Since(begin) < 3*turnTime; {
		time.Sleep(7 * time.Millisecond)
		others()
		err = ask(c, 1, k, size, now)
	}
	if err != nil {
		t.Fatalf("window %d: %v", k, err)
	}
}

func TestSmallWindowsDoNotKeepALargeOneOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCache(t, math.MaxInt32)
		k := uint64(100)
		mustLoad(t, c, 1, 300, func() {
			if ask(c, 1, k, 20, now) == nil {
				k++
			}
		})
	})
}

func TestReadAheadsDoNotKeepAReaderWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCache(t, math.MaxInt32)
		mustLoad(t, c, 1, 100, func() {})
		others := func() {
			_ = ask(c, 1, 1, 100, ifCached)
			for k := range uint64(maxDownloads) {
				_ = ask(c, 1, 10+k, 10, soon)
			}
		}
		others()
		synctest.Wait()
		mustLoad(t, c, 2, 10, others)
	})
}

func TestWindowsTakeTurnsOnADiskThatIsSmallerThanTheCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCache(t, 50)
		for k := range uint64(5) {
			mustLoad(t, c, k, 40, func() {})
		}

		_ = ask(c, 1, 9, 60, now)
		time.Sleep(2 * inUseTime)
		if err := ask(c, 1, 9, 60, now); !errors.Is(err, errDiskLow) {
			t.Errorf("a window that is larger than the disk: %v", err)
		}
	})
}

func TestOneQueueDoesNotTakeAllLoads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCache(t, math.MaxInt32)
		k := uint64(0)
		mustLoad(t, c, 1, 10, func() {
			for range maxLoading {
				k++
				_ = ask(c, 2, k, 10, now)
			}
		})
	})
}

func TestQueuesTakeTurnsAtDownloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCache(t, math.MaxInt32)
		for k := range uint64(38) {
			_ = ask(c, 2, k, 10, now)
		}
		synctest.Wait()

		begin := time.Now()
		mustLoad(t, c, 1, 10, func() {})
		// A download takes 10 ms. Queue 2 has both downloads, and gets one more before queue 1.
		if took := time.Since(begin); took > 40*time.Millisecond {
			t.Errorf("the reader of another queue waited for %v", took)
		}
	})
}

func TestLargeWindowIsNotReadFarAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCache(t, math.MaxInt32)
		_ = ask(c, 1, 1, 10, ifSmall)
		time.Sleep(time.Second / 2)
		if err := ask(c, 1, 1, 10, ifSmall); !errors.Is(err, errLarge) {
			t.Errorf("a second read-ahead: %v", err)
		}
		if err := ask(c, 1, 1, 10, ifCached); !errors.Is(err, errNotCached) {
			t.Errorf("the window is in the cache: %v", err)
		}
		mustLoad(t, c, 1, 10, func() {})
	})
}

func TestErasureDropsTheWindowsOfItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCache(t, math.MaxInt32)
		release := make(chan struct{})
		get := func(queue record.QueueID, k uint64, when need) error {
			load := func(context.Context, func(int64) error) (value, error) {
				if k == 2 {
					<-release
				}
				return value{table: new(table)}, nil
			}
			_, err := c.get("orders", key{queue: queue, kind: windowKind, k: k}, when, load)
			synctest.Wait()
			return err
		}
		_, _, _ = get(1, 1, now), get(1, 2, now), get(2, 1, now)

		c.setGeneration(1, 2)
		close(release)
		synctest.Wait()
		loaded, loading, other := get(1, 1, ifCached), get(1, 2, ifCached), get(2, 1, ifCached)
		if !errors.Is(loaded, errNotCached) || !errors.Is(loading, errNotCached) || other != nil {
			t.Errorf("the loaded window: %v; the loading one: %v; that of another queue: %v", loaded, loading, other)
		}

		_ = get(1, 1, now)
		c.setGeneration(1, 1)
		c.setGeneration(1, 2)
		if err := get(1, 1, ifCached); err != nil {
			t.Errorf("after a reader with an older view of the state: %v", err)
		}
	})
}
