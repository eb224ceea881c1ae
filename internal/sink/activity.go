package sink

import (
	"math"
	"time"
)

// activity is what a queue's row is doing. A row is in exactly one of these five states. All
// transitions:
//
//	idle, sleeping -> live       wake (a window is due, or the row is new), its timer, lostLease, or a drain with something to finish
//	idle, sleeping -> in line    the same, while mostLive rows are live already
//	in line        -> live       its turn
//	live           -> in line    makeWay: it has adopted, or written a window, and others are in line
//	live           -> idle       rest: nothing left to do
//	live           -> sleeping   sleep: nothing to do before a timer, or ever
//	idle, sleeping -> forgotten  the queue does not exist any more and nothing of it is held
type activity uint8

const (
	idle activity = iota
	inLine
	live
	sleeping
	forgotten
)

// mostLive is how many rows may be live at once. More of them would only wait for memory, each with
// a pipeline of its own. A row with a long backlog goes back in line after each window while others
// wait there.
const mostLive = 32

// workerPool holds the number of live rows, each of which has a goroutine, and the rows in line for
// one.
type workerPool struct {
	live   int
	line   []*queueRunner
	closed bool // no new goroutines: the sink waits for those that run
}

// wake tells the row that there is something to do. Discovery calls it, so it does not block. A
// sleeping row keeps sleeping until its timer ends.
func (q *queueRunner) wake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.woken = true
	if q.activity == idle {
		q.start()
	}
}

// start makes an idle or sleeping row live, or puts it in line. The caller holds the lock.
func (q *queueRunner) start() {
	if q.activity != idle && q.activity != sleeping || q.s.stopping() && !q.unfinished() {
		return
	}
	if a, ok := q.s.schedule(q); ok {
		q.stopTimer()
		q.activity = a
	}
}

// unfinished reports whether the row has to finish a window before the sink ends: one whose intent
// is written, or one that the drain wants closed. The caller holds the lock.
func (q *queueRunner) unfinished() bool {
	return q.adopted != nil && (q.adopted.ledger.Open() || !q.adopted.stale && q.adopted.cutter.Wanted())
}

// schedule gives a row a goroutine or a place in line. It does neither when the sink has ended.
func (s *Sink) schedule(q *queueRunner) (activity, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.work == nil || s.crew.closed {
		return 0, false
	}
	if s.crew.live == mostLive {
		s.crew.line = append(s.crew.line, q)
		return inLine, true
	}
	s.crew.live++
	ctx := s.work
	s.running.Go(func() {
		for next := q; next != nil; next = s.nextInLine() {
			s.guarded("queue "+next.name, func() { next.runLoop(ctx) })
		}
	})
	return live, true
}

// nextInLine removes the first row from the line and returns it. When it returns nil, the calling
// goroutine has to end.
func (s *Sink) nextInLine() *queueRunner {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.crew.line) == 0 {
		s.crew.live--
		return nil
	}
	q := s.crew.line[0]
	s.crew.line = s.crew.line[1:]
	return q
}

// lined reports whether rows are in line.
func (s *Sink) lined() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.crew.line) > 0
}

// wanted reports whether somebody waits for memory or for a turn. If so, a request that runs into a
// time limit ends its pass.
func (s *Sink) wanted() bool { return s.lined() || s.shared.budget.Waiting() }

// yieldWorker moves a live row to the end of the line, if others wait there. Its window and its
// feed stay as they are.
func (q *queueRunner) yieldWorker() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	if len(q.s.crew.line) == 0 || q.s.crew.closed {
		return false
	}
	q.activity = inLine
	q.s.crew.line = append(q.s.crew.line, q)
	return true
}

// beginIteration begins a round of live: if the row is woken from now on, another round follows. It
// returns false when the sink stops and the row has nothing to finish.
func (q *queueRunner) beginIteration() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.activity = live
	q.woken = false
	if q.s.stopping() && !q.unfinished() {
		q.activity = idle
		q.drained()
		return false
	}
	return true
}

// markIdle makes the row idle. It returns false when something has come up meanwhile, and live has
// to go on.
func (q *queueRunner) markIdle(a *adopted) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if (q.woken || a.stale) && !q.s.stopping() {
		return false
	}
	a.feed.Done()
	q.activity = idle
	if q.s.stopping() {
		q.drained()
	}
	return true
}

// never is a wait that only a stop or a restart of the sink ends.
const never = time.Duration(math.MaxInt64)

// sleep ends live until a timer starts the row again. It returns false when the sink is stopping
// and the attempt has to be repeated: a stopping sink waits for goroutines, not for timers.
func (q *queueRunner) sleep(v retryDecision) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.s.stopping() && !v.rest {
		return false
	}
	q.activity = sleeping
	if v.rest {
		q.failures = 0 // a rest resets the count
		if v.wait != never {
			q.called = false
			q.s.unwant(q.name) // until the timer wakes the row
		}
	}
	if v.wait == never && (q.called || q.leaving) { // call or giveBack came before the sleep
		v.wait = 0
	}
	if v.wait == never || q.s.stopping() {
		return true
	}
	var timer *time.Timer
	timer = time.AfterFunc(v.wait, func() {
		q.s.guarded("queue "+q.name, func() {
			q.mu.Lock()
			defer q.mu.Unlock()
			if q.timer == timer { // otherwise stopTimer came too late
				q.start()
			}
		})
	})
	q.timer = timer
	return true
}

// stopTimer ends the wait of a sleeping row. The caller holds the lock.
func (q *queueRunner) stopTimer() {
	if q.timer != nil {
		q.timer.Stop()
		q.timer = nil
	}
}

// invalidate marks what was adopted as stale, so that the next attempt adopts again. The caller
// holds the lock.
func (q *queueRunner) invalidate() {
	if a := q.adopted; a != nil && !a.stale {
		a.stale = true
		a.feed.Close()
	}
	q.woken = true
}

// current returns what was adopted, or nil when that is stale. The caller holds the lock.
func (q *queueRunner) current() *adopted {
	if q.adopted == nil || q.adopted.stale {
		return nil
	}
	return q.adopted
}

// drained reports in status and log that the queue has drained, if this process owned it and the
// drain has reached it. The caller holds the lock.
func (q *queueRunner) drained() {
	if q.owned && q.draining && q.status.now() != stateDrained {
		q.s.emit(q, drained{})
	}
}

// disown notes that this process no longer owns the queue.
func (q *queueRunner) disown() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.owned = false
}
