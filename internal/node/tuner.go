package node

import (
	"context"
	"math"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

// tuner adjusts GOGC and GOMAXPROCS to the sinks' memory use and to push activity.
//
// QUEEN_S3_MEMORY_MB limits the sinks' live memory, but not how far the heap grows between
// collections. At GOGC=100, that growth would double the total. So the tuner lowers GOGC as the
// sinks hold more memory. The growth then stays within 32 MiB while the sinks hold up to 512 MiB.
// The extra collections are cheap, because the sinks' memory is mostly buffers without pointers.
//
// Those 32 MiB are half of the 64 MiB that sinks may use beyond their budget. The other half covers
// freed memory that Go retains (a tenth of the heap) and garbage created during a collection.
//
// With many small windows, the sinks reserve far more memory than they use, and collections are
// expensive. Two rules avoid needless collections. The tuner assumes that the sinks use no more
// than the live heap, and it lets the heap also grow by half of their unused budget.
//
// Ten thousand idle queues must cost less than 50 MB, including heap growth.
// So GOGC is halved while the node is idle. That is cheap, because there is little garbage.
//
// While a window is being written and pushes arrive, GOMAXPROCS exceeds the number of CPUs (see
// package processors). Without pushes, the extra Ps would gain nothing and make a backfill 3%
// slower.
//
// Changing GOMAXPROCS stops the world and waits for a running collection, so changes must be rare.
// The tuner therefore follows the peak memory use, and relaxes the settings only at the next poll
// (every two seconds by default).
type tuner struct {
	set    func(Tuning)
	budget int64 // QUEEN_S3_MEMORY_MB, in bytes

	pushingFor atomic.Int32 // samples until pushing returns false

	mu      sync.Mutex
	bytes   int64 // currently held by the sinks
	peak    int64 // maximum of bytes since the last poll
	live    int64 // the live heap at the last sample
	pushed  bool  // there was a push between the last two polls
	idle    bool  // there was no such push, and the sinks have held no memory since
	current Tuning
}

// Tuning is a configuration of the Go runtime.
type Tuning struct {
	GCPercent     int  // GOGC
	Oversubscribe bool // raise GOMAXPROCS above the number of CPUs
}

const (
	defaultGCPercent = 100
	idleGCPercent    = 50
	minGCPercent     = 6        // below this, a loaded broker would collect continuously
	maxHeapGrowth    = 32 << 20 // bytes
	// heapSampleInterval is how often the live heap is measured. A growing heap keeps a GOGC that
	// is too high for at most this long.
	heapSampleInterval = 100 * time.Millisecond
	// pushingSamples is the number of samples during which a push counts as recent.
	pushingSamples = 3
)

// newTuner returns a tuner. It restores the runtime's defaults, which an earlier node in this
// process may have changed.
func newTuner(set func(Tuning), budget int64) *tuner {
	t := &tuner{set: set, budget: budget, live: math.MaxInt64, current: Tuning{GCPercent: defaultGCPercent}}
	set(t.current)
	return t
}

// setHeld is called with the number of bytes that the sinks hold.
func (t *tuner) setHeld(bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.bytes = bytes
	t.peak = max(t.peak, bytes)
	t.idle = t.idle && bytes == 0
	t.apply()
}

// run samples the live heap, and polls the number of applied pushes, until ctx ends.
func (t *tuner) run(ctx context.Context, interval time.Duration, pushes func() uint64) {
	polls, samples := time.Tick(interval), time.Tick(heapSampleInterval)
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	last := pushes()

	for sampled := last; ; {
		select {
		case <-ctx.Done():
			return
		case <-samples:
			if now := pushes(); now != sampled {
				sampled = now
				t.pushingFor.Store(pushingSamples)
			} else if t.pushingFor.Load() > 0 {
				t.pushingFor.Add(-1)
			}

			metrics.Read(live)
			t.setLive(int64(live[0].Value.Uint64()))
		case <-polls:
			now := pushes()
			t.onPoll(now - last)
			last = now
		}
	}
}

// pushing reports whether there was a push recently.
func (t *tuner) pushing() bool { return t.pushingFor.Load() > 0 }

func (t *tuner) setLive(bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.live = bytes
	t.apply()
}

// onPoll is called with the number of pushes since the previous poll.
func (t *tuner) onPoll(pushes uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.peak = t.bytes
	t.pushed = pushes > 0
	t.idle = !t.pushed && t.bytes == 0
	t.apply()
}

// apply changes the setting if needed. The caller holds the lock.
func (t *tuner) apply() {
	wanted := Tuning{GCPercent: gcPercent(min(t.peak, t.live), t.budget), Oversubscribe: t.pushed && t.peak > 0}
	if t.idle {
		wanted.GCPercent = idleGCPercent
	}
	if wanted != t.current {
		t.current = wanted
		t.set(wanted)
	}
}

// gcPercent returns the GOGC value for the bytes in use. The value is 100 until the use exceeds the
// allowed heap growth, and then halves each time the use doubles. Such large steps keep changes of
// GOGC rare.
func gcPercent(used, budget int64) int {
	percent := defaultGCPercent
	for limit := maxHeapGrowth + max(0, budget-used)/2; used > limit && percent > minGCPercent; limit *= 2 {
		percent /= 2
	}
	return percent
}
