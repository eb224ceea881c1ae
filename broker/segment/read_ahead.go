package segment

import (
	"context"
	"sort"
	"sync"

	"queen/stages/record"
)

// maxSegmentsAhead limits the page cache that reading ahead fills, for all queues together: 256 MiB.
// With more, a small container would evict the pages before they are used.
const maxSegmentsAhead = 4

// readAhead loads the segments that a backfill will need next. Without it, the disk would be idle
// while a window is encoded, and the encoder while the next window is loaded.
//
// It serves one queue at a time. The windows of several backfills keep the disk busy by themselves.
type readAhead struct {
	mu     sync.Mutex
	cancel context.CancelFunc // not nil while a goroutine runs
	closed bool
	last   mapKey // the last segment that was asked for
	wg     sync.WaitGroup
}

// loadAfter starts to load the sealed segments that follow a window: as many as the window has, and one
// more. It goes by the window's timestamps, because the sink has sorted the appends by partition.
func (v View) loadAfter(window *record.Listing) {
	begin := sort.Search(len(v.sealed), func(i int) bool { return v.sealed[i].lastTS >= window.MinTS })
	end := sort.Search(len(v.sealed), func(i int) bool { return v.sealed[i].firstTS > window.MaxTS })
	next := v.sealed[end:min(end+min(max(end-begin, 0)+1, maxSegmentsAhead), len(v.sealed))]
	reads := window.ReadAhead
	if len(next) == 0 {
		return
	}

	last := mapKey{queue: v.queue, seg: next[len(next)-1].seg}
	a := &v.store.ahead
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed || a.cancel != nil || a.last == last {
		return
	}

	ctx, cancel := context.WithCancel(context.Background())
	a.cancel = cancel
	a.last = last
	a.wg.Go(func() {
		var readers sync.WaitGroup
		for range reads {
			readers.Go(func() {
				for _, sealed := range next {
					v.load(ctx, sealed)
				}
			})
		}
		readers.Wait()

		a.mu.Lock()
		defer a.mu.Unlock()
		cancel()
		a.cancel = nil
	})
}

// load helps to bring a segment into the page cache.
func (v View) load(ctx context.Context, sealed *sealedSegment) {
	key := mapKey{queue: v.queue, seg: sealed.seg}
	path, _ := v.store.Paths(ID{Queue: v.queue, Seg: sealed.seg})
	if m := v.store.mmaps.acquire(ctx, key, path, sealed.size, sealed.size); m != nil {
		v.store.mmaps.release(m)
	}
}

// close ends the reading ahead, and waits for it.
func (a *readAhead) close() {
	a.mu.Lock()
	a.closed = true
	if a.cancel != nil {
		a.cancel()
	}
	a.mu.Unlock()
	a.wg.Wait()
}
