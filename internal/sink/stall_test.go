package sink

import (
	"context"
	"sync"
	"time"
)

// stall pauses a process. During the pause, the process can neither send nor receive.
type stall struct {
	mu     sync.Mutex
	over   chan struct{} // closed when the process continues; nil unless it is paused
	frozen bool          // the process's clock stops too, as when a virtual machine is migrated
	start  time.Time
	lost   time.Duration // how far its clock is behind
}

func (s *stall) begin(frozen bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.over, s.frozen, s.start = make(chan struct{}), frozen, time.Now()
}

func (s *stall) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.frozen {
		s.lost += time.Since(s.start)
	}
	close(s.over)
	s.over = nil
}

func (s *stall) wait(ctx context.Context) {
	s.mu.Lock()
	over := s.over
	s.mu.Unlock()
	if over == nil {
		return
	}
	select {
	case <-over:
	case <-ctx.Done():
	}
}

// now returns the time on the clock of the process.
func (s *stall) now() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.over != nil && s.frozen {
		return s.start.Add(-s.lost)
	}
	return time.Now().Add(-s.lost)
}
