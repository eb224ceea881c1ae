package s3client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// adaptiveLimiter limits concurrent requests to one bucket once the store starts throttling.
// Backoff slows down a single request; the limiter slows down all requests to the bucket.
//
// Each 503 or 429 halves the limit, to no less than 1, and each success adds 1 (AIMD). Once the
// limit exceeds maxLimit, requests are unlimited again. Waiters are served in FIFO order.
type adaptiveLimiter struct {
	mu       sync.Mutex
	limit    int // 0 = unlimited
	inFlight int
	waiters  []chan struct{} // closed when granted a slot, which is then counted in inFlight
}

// maxLimit exceeds the number of requests that a node has in flight to one bucket.
const maxLimit = 64

// errThrottled is returned when acquire times out.
var errThrottled = errors.New("timed out waiting for a request slot: the store is throttling requests")

// acquire waits up to timeout for a slot.
func (l *adaptiveLimiter) acquire(ctx context.Context, timeout time.Duration) error {
	l.mu.Lock()
	if l.limit == 0 || l.inFlight < l.limit {
		l.inFlight++
		l.mu.Unlock()
		return nil
	}
	ready := make(chan struct{})
	l.waiters = append(l.waiters, ready)
	l.mu.Unlock()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-ready:
		return nil
	case <-timer.C:
		return l.cancelWait(ready, errThrottled)
	case <-ctx.Done():
		return l.cancelWait(ready, context.Cause(ctx))
	}
}

// cancelWait removes a waiter and returns cause. If the waiter has just been granted a slot,
// cancelWait returns nil instead.
func (l *adaptiveLimiter) cancelWait(ready chan struct{}, cause error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.waiters, ready)
	if i < 0 {
		return nil
	}
	l.waiters = slices.Delete(l.waiters, i, i+1)
	return cause
}

// release frees a slot and adjusts the limit. e is the request's error, or nil on success.
func (l *adaptiveLimiter) release(e *Error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case e != nil && isThrottled(e):
		if l.limit == 0 {
			l.limit = l.inFlight
		}
		l.limit = max(1, l.limit/2)
	case e == nil && l.limit > 0:
		l.limit++
		if l.limit > maxLimit {
			l.limit = 0
		}
	}
	l.inFlight--
	for len(l.waiters) > 0 && (l.limit == 0 || l.inFlight < l.limit) {
		close(l.waiters[0])
		l.waiters = l.waiters[1:]
		l.inFlight++
	}
}

// observe adjusts the limit after a request that had no slot.
func (l *adaptiveLimiter) observe(e *Error) {
	l.mu.Lock()
	l.inFlight++
	l.mu.Unlock()
	l.release(e)
}

// isActive reports whether requests are limited.
func (l *adaptiveLimiter) isActive() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.limit > 0
}

// isThrottled reports whether e is a throttling response.
func isThrottled(e *Error) bool {
	return e.Status == 429 || e.Status == 503 || e.Code == "SlowDown"
}
