package proxy

import "sync"

// requestLimiter divides a fixed number of slots for concurrent requests among the tenants. That
// also limits each tenant's busy connections and long polls. (The control plane calls these tenants
// clusters.)
//
// A tenant may use half of what the other tenants leave: 50 of 100 slots, or 30 if the others hold
// 40. When n tenants flood the node, each gets about 1/(n+1) of the slots.
type requestLimiter struct {
	mu   sync.Mutex
	free int
	held map[string]int
}

func newRequestLimiter(capacity int) *requestLimiter {
	return &requestLimiter{free: max(capacity, 1), held: map[string]int{}}
}

func (l *requestLimiter) tryAcquire(cluster string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held[cluster] >= l.free {
		return false
	}
	l.held[cluster]++
	l.free--
	return true
}

func (l *requestLimiter) release(cluster string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.free++
	l.held[cluster]--
	if l.held[cluster] == 0 {
		delete(l.held, cluster)
	}
}
