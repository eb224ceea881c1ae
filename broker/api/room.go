package api

import (
	"context"
	"net/http"
	"sync"

	"golang.org/x/sync/semaphore"
)

// roomShare limits all large bodies together to a 32nd of the process's memory. Until it is stored,
// a push of a million records takes ten times the size of its body, and Go's heap may be twice the
// size of its live data.
const roomShare = 32

// bodyLimiter limits the total memory of request bodies larger than prealloc. If there is no room,
// a request waits in line before more of its body is read. Smaller bodies never wait.
//
// A request takes its share once and keeps it until it is answered. What it waits for meanwhile
// (its client, the log) needs no room, so there can be no deadlock.
type bodyLimiter struct {
	size int64
	left *semaphore.Weighted

	mu   sync.Mutex
	held map[*http.Request]int64
}

// newRoom makes room for at least two bodies of the largest size, so that one can be received while
// another is stored.
func newRoom(memory uint64, largest int64) *bodyLimiter {
	size := max(int64(memory/roomShare), 2*largest)
	return &bodyLimiter{size: size, left: semaphore.NewWeighted(size), held: map[*http.Request]int64{}}
}

// enter waits until there is room for this many bytes of a request. It does nothing if the request
// has its share already.
func (m *bodyLimiter) enter(r *http.Request, bytes int64) error {
	m.mu.Lock()
	_, again := m.held[r]
	m.mu.Unlock()
	if again {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), pushTimeout)
	defer cancel()
	if err := m.left.Acquire(ctx, bytes); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.held[r] = bytes
	return nil
}

// shrink releases the part of a request's share above this many bytes.
func (m *bodyLimiter) shrink(r *http.Request, bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if more := m.held[r] - bytes; more > 0 {
		m.held[r] = bytes
		m.left.Release(more)
	}
}

// leave releases the whole share of a request.
func (m *bodyLimiter) leave(r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.left.Release(m.held[r])
	delete(m.held, r)
}
