// Package reread decides when a committed window counts as missing from the bucket. Some stores show
// a new object late, so one 404 proves nothing: a second read, at least Delay later, must agree.
//
// Tests: go test ./internal/sink -run ShownLate
package reread

import (
	"errors"
	"sync"
	"time"
)

// Delay is the least time between the two reads.
const Delay = 5 * time.Second

// ErrPending means that a manifest is missing, and must be read again after Delay. It is no failure,
// so the caller waits without reporting it, and without holding a worker or memory.
var ErrPending = errors.New("the manifest is missing, and will be read again")

// Tracker remembers a read that has missed a manifest of one queue. It is safe for concurrent use, and
// the zero value is ready to use.
type Tracker struct {
	mu sync.Mutex
	k  uint64    // the newest window that was missed, or 0
	at time.Time // when it was first missed
}

// Confirm takes a read that has missed the manifest of window k, with the times at which the read
// began and ended. It returns nil if the window counts as missing, and otherwise ErrPending. Windows
// are uploaded in order, so the wait for one window also covers all earlier windows.
func (t *Tracker) Confirm(k uint64, begun, ended time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case k > t.k || ended.Before(t.at): // the clock may have been set back
		t.k = k
		t.at = ended
	case begun.Sub(t.at) >= Delay:
		return nil
	}
	return ErrPending
}

// Reset forgets the earlier reads.
func (t *Tracker) Reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.k = 0
}
