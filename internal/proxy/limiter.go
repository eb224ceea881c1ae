package proxy

import "sync"

// requestLimiter divides a number of concurrent requests among clusters, and with them the
// connections and long polls. A cluster gets another slot only while it holds fewer than are free.
// So one that floods the node gets half of them, and n that do get about 1/(n+1) each.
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
	if l.held[cluster]--; l.held[cluster] == 0 {
		delete(l.held, cluster)
	}
}
