package sink

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// stallTimeout is how long a request may keep a window's memory from other sinks.
const stallTimeout = 2 * time.Second

// minSlowWait is how long a queue that has stalled once waits for the share of slow sinks, before
// it tries outside of it again. The time doubles with each stall, up to maxSlowDoublings times.
const (
	minSlowWait      = 10 * time.Second
	maxSlowDoublings = 5
)

var errStalled = fmt.Errorf("the bucket took more than %v for a request while other sinks waited for memory; "+
	"retrying with a smaller share of the memory: check the bucket, or raise QUEEN_S3_MEMORY_MB", stallTimeout)

// stallWatch keeps the buckets that hang from delaying the other sinks (contract B10).
//
// If a request of a pipeline has taken longer than stallTimeout while another sink waits for
// memory, the pipeline is cancelled and its sink counts as slow. Slow sinks share half of the
// budget, and are not cancelled there, so a bucket that is merely slow still gets its windows. A
// sink is no longer slow once each of its cancelled queues has committed a window without such a
// request, or has left this node.
type stallWatch struct {
	out     *queueOutput
	memory  *reservation
	cancel  context.CancelCauseFunc // of the pipeline
	stalled atomic.Bool             // a request has exceeded stallTimeout since the last commit
}

// watch is called before each request, and its result afterwards.
func (s *stallWatch) watch() (done func()) {
	finished, finish := newLatch()
	timer := time.AfterFunc(stallTimeout, func() {
		s.stalled.Store(true)
		poll := time.Tick(stallTimeout / 8)
		for !s.memory.revocable() || !s.out.account.OthersWaiting() {
			select {
			case <-finished:
				return
			case <-poll:
			}
		}
		s.out.stalls.Add(1)
		s.out.setSlow(true)
		s.cancel(errStalled)
	})
	return func() {
		timer.Stop()
		finish()
	}
}

// committed is called after each commit.
func (s *stallWatch) committed() {
	if !s.stalled.Swap(false) {
		s.out.stalls.Store(0)
		s.out.setSlow(false)
	}
}

// limitSlowWait is called before a queue waits for memory, and its result afterwards. Buckets that
// hang can occupy the share of slow sinks for minutes, and one that has recovered must not wait for
// them.
func (o *queueOutput) limitSlowWait() (done func() bool) {
	if !o.slow.Load() {
		return func() bool { return false }
	}
	return time.AfterFunc(minSlowWait<<min(max(o.stalls.Load()-1, 0), maxSlowDoublings), func() {
		o.setSlow(false)
	}).Stop
}

// setSlow records whether the queue is slow, and tells the budget whether its sink is slow.
func (o *queueOutput) setSlow(slow bool) {
	o.slowMu.Lock()
	defer o.slowMu.Unlock()
	if o.slow.Swap(slow) == slow {
		return
	}
	if slow {
		o.slowQueues.Add(1)
	} else {
		o.slowQueues.Add(-1)
	}
	o.account.SetSlow(o.Slow())
}

// Slow reports whether any queue of the sink is slow.
func (o *output) Slow() bool { return o.slowQueues.Load() > 0 }
