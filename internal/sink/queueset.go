package sink

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"queen/commit"
	"queen/internal/sink/status"
)

// queueSet holds the runners of a sink. It is safe for concurrent use.
type queueSet struct {
	names caseIndex
	// changed tells the placer to count again. Set it after the number of queues or of held leases
	// has changed.
	changed atomic.Bool

	mu     sync.Mutex
	byName map[string]*queueRunner
	sorted []*queueRunner // caches the result of the method all; replaced, never modified
}

func (s *queueSet) add(q *queueRunner) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byName[q.name] = q
	s.names.add(q.name)
	s.sorted = nil
	s.changed.Store(true)
}

func (s *queueSet) remove(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byName, name)
	s.names.remove(name)
	s.sorted = nil
	s.changed.Store(true)
}

// get returns the runner of a queue, or nil.
func (s *queueSet) get(name string) *queueRunner {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byName[name]
}

// all returns the runners sorted by name. The caller must not modify the slice.
func (s *queueSet) all() []*queueRunner {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sorted == nil {
		s.sorted = slices.SortedFunc(maps.Values(s.byName), func(a, b *queueRunner) int {
			return cmp.Compare(a.name, b.name)
		})
	}
	return s.sorted
}

// statuses yields the status of each queue, sorted by name.
func (s *queueSet) statuses(yield func(*status.Queue) bool) {
	for _, q := range s.all() {
		if !yield(q.status) {
			return
		}
	}
}

// count returns the number of queues, and how many of their sink leases this node holds.
func (s *queueSet) count() (queues, held int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, q := range s.byName {
		if q.lease.Held() {
			held++
		}
	}
	return len(s.byName), held
}

// heldLeases returns the leases that this node holds.
func (s *queueSet) heldLeases() []*commit.Lease {
	all := s.all()
	held := make([]*commit.Lease, 0, len(all))
	for _, q := range all {
		if q.lease.Held() {
			held = append(held, q.lease)
		}
	}
	return held
}
