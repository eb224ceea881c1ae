package history

import (
	"slices"
	"sync"

	"queen/stages/record"
)

// slots is a semaphore that serves queues round-robin. With a single waiting line for all loads, a
// request for 40 windows of one queue would delay another queue's reader by 40 downloads.
type slots struct {
	mu   sync.Mutex
	free int
	// waiting contains a line for each queue with blocked loads. The first line gets the next slot.
	waiting []*line
}

// line contains a channel for each waiting load of a queue, in the order of arrival.
type line struct {
	queue record.QueueID
	loads []chan struct{}
}

// tryAcquire takes a slot if one is free, and reports whether it did.
func (s *slots) tryAcquire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free == 0 {
		return false
	}
	s.free--
	return true
}

// acquire blocks until it is the queue's turn to take a slot.
func (s *slots) acquire(queue record.QueueID) {
	s.mu.Lock()
	if s.free > 0 {
		s.free--
		s.mu.Unlock()
		return
	}

	i := slices.IndexFunc(s.waiting, func(l *line) bool { return l.queue == queue })
	if i < 0 {
		i = len(s.waiting)
		s.waiting = append(s.waiting, &line{queue: queue})
	}
	granted := make(chan struct{})
	s.waiting[i].loads = append(s.waiting[i].loads, granted)
	s.mu.Unlock()
	<-granted
}

// release passes a slot to the first line, which then moves to the end.
func (s *slots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 {
		s.free++
		return
	}

	first := s.waiting[0]
	s.waiting = s.waiting[1:]
	close(first.loads[0])
	first.loads = first.loads[1:]
	if len(first.loads) > 0 {
		s.waiting = append(s.waiting, first)
	}
}

// isFree reports whether acquire would return at once.
func (s *slots) isFree() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.free > 0
}
