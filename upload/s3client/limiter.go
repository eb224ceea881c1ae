package s3client

import (
	"context"
	"errors"
	"slices"
	"sync"
)

// adaptiveLimiter limits concurrent requests to one bucket once they overload the store.
// Backoff slows down a single request; the limiter slows down all requests to the bucket.
//
// Each overload halves the limit, to no less than 1, and each success adds 1 (AIMD). Once the
// limit exceeds maxLimit, requests are unlimited again. Waiters are served in FIFO order.
type adaptiveLimiter struct {
	mu       sync.Mutex
	limit    int // 0 = unlimited
	inFlight int
	waiters  []chan struct{} // closed when granted a slot, which is then counted in inFlight
}

// maxLimit is the highest limit. It allows for all parts of two windows.
const maxLimit = 64

// errThrottled is returned for a request that has waited too long while the store throttles.
var errThrottled = errors.New("timed out waiting for a request slot: the store is throttling requests")

// acquire waits for a slot, until ctx ends.
func (l *adaptiveLimiter) acquire(ctx context.Context) error {
	l.mu.Lock()
	if l.limit == 0 || l.inFlight < l.limit {
		l.inFlight++
		l.mu.Unlock()
		return nil
	}

	ready := make(chan struct{})
	l.waiters = append(l.waiters, ready)
	l.mu.Unlock()

	select {
	case <-ready:
		return nil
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

// release frees a slot and adjusts the limit.
func (l *adaptiveLimiter) release(succeeded, overloaded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case overloaded:
		if l.limit == 0 {
			l.limit = l.inFlight
		}
		l.limit = max(1, l.limit/2)
	case succeeded && l.limit > 0:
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
func (l *adaptiveLimiter) observe(succeeded, overloaded bool) {
	l.mu.Lock()
	l.inFlight++
	l.mu.Unlock()
	l.release(succeeded, overloaded)
}

// isActive reports whether requests are limited.
func (l *adaptiveLimiter) isActive() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.limit > 0
}

// isThrottled reports whether e is a throttling response.
func isThrottled(e *Error) bool {
	return e != nil && (e.Status == 429 || e.Status == 503 || isThrottlingCode(e.Code))
}
