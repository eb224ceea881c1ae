package s3client

import (
	"net/http"
	"sync"
	"time"
)

// maxUnansweredKeys limits the keys that an Unanswered tells apart. Beyond it, a write counts for every key.
const maxUnansweredKeys = 64

// Unanswered remembers the writes that a store may still carry out, because they got no definite answer. Such a write
// is harmless as long as its key gets no other content. Whoever changes the content of a key has to wait for it.
//
// An Unanswered is safe for concurrent use.
type Unanswered struct {
	Now func() time.Time
	// Deadline is how long a write may be in flight.
	Deadline time.Duration

	mu   sync.Mutex
	all  time.Time            // until when a write of any key may arrive
	keys map[string]time.Time // the same for single keys
}

// WithUnanswered returns a copy of the client that notes its unanswered writes in u.
func (c *Client) WithUnanswered(u *Unanswered) *Client {
	clone := *c
	clone.unanswered = u
	return &clone
}

// NoteAll notes that another process may have sent a write of any key until now.
func (u *Unanswered) NoteAll() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.noteAllLocked()
}

func (u *Unanswered) noteAllLocked() {
	u.all = u.Now().Add(u.Deadline)
	u.keys = nil
}

// Clear notes that nobody has sent a write so far.
func (u *Unanswered) Clear() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.all = time.Time{}
	u.keys = nil
}

// Remaining returns how long an earlier write of a key may still arrive, or 0.
func (u *Unanswered) Remaining(key string) time.Duration {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := u.Now()
	return max(0, u.all.Sub(now), u.keys[key].Sub(now))
}

// noteFailure is called for each attempt that was sent and has failed. u may be nil. A 5xx is no definite answer,
// because a proxy sends it while the store may still be working on the request.
func (u *Unanswered) noteFailure(e *Error) {
	isRefused := e.Status >= 400 && e.Status < 500 && e.Status != http.StatusRequestTimeout
	if u == nil || isRefused || (e.Op != OpPut && e.Op != OpMultipartComplete) {
		return
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	now := u.Now()
	for key, until := range u.keys {
		if !until.After(now) {
			delete(u.keys, key)
		}
	}
	if len(u.keys) == maxUnansweredKeys {
		u.noteAllLocked()
		return
	}

	if u.keys == nil {
		u.keys = map[string]time.Time{}
	}
	u.keys[e.Key] = now.Add(u.Deadline)
}
