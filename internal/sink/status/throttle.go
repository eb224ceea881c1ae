package status

import (
	"maps"
	"sync"
	"time"

	"queen/stages"
)

// Minimum intervals between two log lines of the same kind, counted across all queues. An error
// usually affects every queue, so one line is enough. GET /status shows the error of each queue.
const (
	shortInterval = 5 * time.Second
	longInterval  = 30 * time.Second
)

// sweepThreshold is the size of throttle.kinds from which expired entries are dropped.
const sweepThreshold = 1024

// throttle limits the rate of repeated log lines.
type throttle struct {
	now stages.Now

	mu      sync.Mutex
	kinds   map[string]*throttledKind
	sweptAt time.Time
}

type throttledKind struct {
	loggedAt   time.Time
	suppressed int
}

// allow reports whether a line may be logged, and how many lines of its kind were suppressed since
// the last logged line.
func (t *throttle) allow(kind string, interval time.Duration) (suppressed int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	now := t.now()
	if last := t.kinds[kind]; last != nil {
		if now.Sub(last.loggedAt) < interval {
			last.suppressed++
			return 0, false
		}
		suppressed = last.suppressed
	}

	if len(t.kinds) >= sweepThreshold && now.Sub(t.sweptAt) >= longInterval {
		t.sweptAt = now
		maps.DeleteFunc(t.kinds, func(_ string, k *throttledKind) bool { return now.Sub(k.loggedAt) >= longInterval })
	}
	t.kinds[kind] = &throttledKind{loggedAt: now}
	return suppressed, true
}
