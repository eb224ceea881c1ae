package sink

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"queen/stages"
	"queen/upload"
	"queen/upload/s3client"
)

// stallTimeout is how long a request may keep a window's memory from other sinks.
const stallTimeout = 2 * time.Second

// A slow queue waits for memory from the half of the budget that slow sinks may use (see
// stallWatch). If the queue has waited for minSlowWait, it stops counting as slow. That time
// doubles with each further stall, up to maxSlowDoublings times: 10 s, 20 s, and so on up to 320 s.
const (
	minSlowWait      = 10 * time.Second
	maxSlowDoublings = 5
)

var errStalled = fmt.Errorf("the bucket took more than %v for a request while other sinks waited for memory; "+
	"retrying with a smaller share of the memory: check the bucket, or raise QUEEN_S3_MEMORY_MB", stallTimeout)

// stallWatch keeps a bucket that hangs from delaying the other sinks. All sinks
// share one memory budget, and a window holds its memory until the bucket responds.
//
// If a request of a pipeline has taken longer than stallTimeout while another sink waits for
// memory, the pipeline is cancelled and its sink counts as slow. All slow sinks together may hold
// half of the budget. A pipeline whose memory comes from that half is not cancelled, so a bucket
// that is merely slow still gets its windows.
//
// A window that sends its parts before its intent must not cancel the previous window. So the time
// of such a request counts only from the window's confirmation.
//
// A cancelled queue recovers when it commits a window without a slow request, or leaves this node.
// The sink stops being slow when all its queues have recovered.
type stallWatch struct {
	out     *queueOutput
	memory  *reservation
	cancel  context.CancelCauseFunc // of the pipeline
	stalled atomic.Bool             // a request has exceeded stallTimeout since the last commit
}

// watchRequests returns a context whose requests are watched. If confirmed is not nil, a slow
// request counts only once that channel is closed.
func (s *stallWatch) watchRequests(ctx context.Context, confirmed <-chan struct{}) context.Context {
	return s3client.WithWatch(ctx, func() func() { return s.watch(confirmed) })
}

// watch is called before each request. The caller calls done when the request has ended.
func (s *stallWatch) watch(confirmed <-chan struct{}) (done func()) {
	finished, finish := newLatch()
	early := confirmed != nil && !isClosed(confirmed)
	timer := time.AfterFunc(stallTimeout, func() {
		if early {
			select {
			case <-finished:
				return
			case <-confirmed:
			}
			select { // the client may have held the request back until now
			case <-finished:
				return
			case <-time.After(stallTimeout):
			}
		}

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

// watchedSender tells a stallWatch which window each request of the upload belongs to.
type watchedSender struct {
	*upload.SendStage
	stalls *stallWatch
}

func (s watchedSender) Do(ctx context.Context, in stages.Chunk, emit func(upload.Pending) error) error {
	return s.SendStage.Do(s.stalls.watchRequests(ctx, in.Job.Confirmed), in, emit)
}

// limitSlowWait limits how long a slow queue waits for memory (see minSlowWait). Buckets that hang
// can occupy all the memory for slow sinks for minutes, and a queue whose bucket has recovered must
// not wait that long. Call limitSlowWait before waiting for memory, and call done afterwards.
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
