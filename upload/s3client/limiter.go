package s3client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// adaptiveLimiter limits how many requests to one bucket are in flight at once, after the store has
// said that they are too many. The waits between attempts slow down one request; brake slows down
// all requests to this bucket, and to no other.
//
// Each 503 or 429 halves the limit, down to one; each request that succeeds raises it by one. Above
// `plenty` there is no limit again. Waiting requests get their turn in order.
type adaptiveLimiter struct {
	mu       sync.Mutex
	limit    int // 0 = no bound
	inFlight int
	waiters  []chan struct{} // closed when it is the waiter's turn, which then counts as busy
}

// maxLimit is more requests than a node has in flight to one bucket.
const maxLimit = 64

// errThrottled is a request that did not get its turn.
var errThrottled = errors.New(
	"it did not get its turn: the store has asked for fewer requests, and those before it take long")

// acquire waits for a turn, at most d.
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

// cancelWait ends a wait. A turn that came at the same moment is taken all the same.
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

// release ends a request that had its turn: e is what became of it, nil = success.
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
		if l.limit++; l.limit > maxLimit {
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

// isThrottled reports whether the store wants fewer requests.
func isThrottled(e *Error) bool {
	return e.Status == 429 || e.Status == 503 || e.Code == "SlowDown"
}
