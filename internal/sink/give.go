package sink

import (
	"context"
	"time"

	"queen/internal/sink/placement"
)

// hurried is the longest wait between two attempts of a queue that is being given back.
const hurried = 250 * time.Millisecond

// giveOne picks the queue of this node that has the least to finish, and begins to give it back.
func (s *Sink) giveOne(now placement.Instant, e excess) {
	var held []placement.HeldQueue
	for _, q := range s.all() {
		if q.lease.Held() {
			q.mu.Lock()
			held = append(held, placement.HeldQueue{Queue: q.name, Buffered: q.buffered()})
			q.mu.Unlock()
		}
	}
	q := s.row(placement.LeastBuffered(held))
	if q == nil || len(held) <= e.share { // a lease was lost meanwhile
		return
	}
	s.place.mu.Lock()
	s.place.book.BeginHandoff(now, q.name)
	s.place.mu.Unlock()
	s.emit(q, e)
	q.giveBack()
}

// giveBack starts to hand a queue over to another node: it drains as in a shutdown, then its lease
// is released.
func (q *queueRunner) giveBack() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.leaving = true
	q.woken = true
	q.windDown()
	q.start()
}

// cutOff ends the drain of a queue that is being given back but cannot finish, for example because
// the bucket is down. The next owner redoes its window.
func (q *queueRunner) cutOff() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.leaving {
		return
	}
	q.cutShort = true
	if q.pass != nil {
		q.pass.cancel(errGrace)
		return
	}
	q.start()
}

// handingOff reports whether the queue is being given back.
func (q *queueRunner) handingOff() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.leaving
}

// handoffReady reports whether a queue which is being given back has nothing more to finish here.
func (q *queueRunner) handoffReady() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.leaving || q.s.stopping() || q.stays() {
		return false
	}
	return q.cutShort || !q.unfinished()
}

// stays reports whether the lease of a queue is no longer held. Then there is nothing to give back,
// and the giving back ends. The caller holds the lock.
func (q *queueRunner) stays() bool {
	if q.lease.Held() {
		return false
	}
	q.leaving = false
	q.cutShort = false
	q.s.place.mu.Lock()
	defer q.s.place.mu.Unlock()
	q.s.place.book.CancelHandoff(q.name)
	return true
}

// capHandoffDelay shortens the wait after a failed attempt of a queue that is being given back. If
// the queue would rest, it leaves without finishing its window.
func (q *queueRunner) capHandoffDelay(v retryDecision) retryDecision {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.leaving || q.s.stopping() || q.stays() {
		return v
	}
	q.cutShort = q.cutShort || v.rest
	return retryDecision{wait: min(v.wait, hurried)}
}

// handOver releases the lease of a queue that has nothing left to finish. This node claims it again
// only when no other node does for a long time.
func (q *queueRunner) handOver(ctx context.Context) {
	q.mu.Lock()
	q.invalidate()
	q.mu.Unlock()
	q.s.tryRelease(ctx, []*queueRunner{q})
	now := q.s.moment()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.leaving = false
	q.cutShort = false
	q.called = false
	q.activity = sleeping
	q.s.place.mu.Lock()
	q.s.place.book.MarkReleased(now, q.name)
	q.s.place.mu.Unlock()
	q.s.emit(q, released{})
}
