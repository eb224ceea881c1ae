package api

import (
	"context"
	"net/http"
	"sync"

	"golang.org/x/sync/semaphore"
)

// bodyMemoryDivisor limits all large bodies together to a 32nd of the process's memory. Until it is
// stored, a push of a million records takes ten times the size of its body, and Go's heap may be
// twice the size of its live data.
const bodyMemoryDivisor = 32

// bodyLimiter limits the total memory of request bodies larger than maxPrealloc. At the limit, a
// request is queued before more of its body is read. Smaller bodies never wait.
//
// A request acquires its share once and holds it until it completes. Meanwhile it only waits for
// its client and the log, which do not use the limiter, so there can be no deadlock.
type bodyLimiter struct {
	capacity int64
	sem      *semaphore.Weighted

	mu   sync.Mutex
	held map[*http.Request]int64
}

// newBodyLimiter returns a limiter that admits at least two bodies of the maximum size, so that one
// can be received while another is stored.
func newBodyLimiter(memory uint64, maxBody int64) *bodyLimiter {
	size := max(int64(memory/bodyMemoryDivisor), 2*maxBody)
	return &bodyLimiter{capacity: size, sem: semaphore.NewWeighted(size), held: map[*http.Request]int64{}}
}

// acquire reserves bytes for a request, waiting if necessary. It does nothing if the request
// already holds a share.
func (l *bodyLimiter) acquire(r *http.Request, bytes int64) error {
	l.mu.Lock()
	_, held := l.held[r]
	l.mu.Unlock()
	if held {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), pushTimeout)
	defer cancel()
	if err := l.sem.Acquire(ctx, bytes); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held[r] = bytes
	return nil
}

// shrink releases the part of a request's share above this many bytes.
func (l *bodyLimiter) shrink(r *http.Request, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if excess := l.held[r] - bytes; excess > 0 {
		l.held[r] = bytes
		l.sem.Release(excess)
	}
}

// release releases the whole share of a request.
func (l *bodyLimiter) release(r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sem.Release(l.held[r])
	delete(l.held, r)
}
