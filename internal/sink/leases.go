package sink

import (
	"context"
	"time"

	"queen/commit"
	"queen/internal/sinkapi"
)

// refresh rewrites the lease rows of all queues that this node owns, every third of their TTL,
// until ctx ends. It goes on during a drain.
func (s *Sink) refresh(ctx context.Context) {
	tick := time.NewTicker(max(100*time.Millisecond, s.cfg.LeaseTTL/3))
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			s.refreshOnce(ctx)
		}
	}
}

func (s *Sink) refreshOnce(ctx context.Context) {
	all := s.all()
	leases := make([]*commit.Lease, 0, len(all))
	for _, q := range all {
		if q.lease.Held() {
			leases = append(leases, q.lease)
		}
	}
	// A batch that hangs must not use up the time of the next one.
	try, cancel := context.WithTimeout(ctx, max(time.Second, s.cfg.LeaseTTL/3))
	defer cancel()
	lost, err := commit.Refresh(try, s.o.KV, leases)
	if err != nil && ctx.Err() == nil {
		s.emit(nil, waiting{step: "refresh", err: err})
	}
	gone := map[*commit.Lease]bool{}
	for _, l := range lost {
		gone[l] = true
	}
	for _, q := range all {
		if gone[q.lease] {
			q.lostLease(q.lease.Lost())
		}
	}
}

// lostLease ends what runs for a queue whose lease is gone.
func (q *queueRunner) lostLease(cause error) {
	q.s.place.moved.Store(true)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pass != nil {
		q.pass.cancel(cause)
		return
	}
	// a live row without a pass looks again before it rests; any other is started. It then finds
	// the lease lost
	q.invalidate()
	q.start()
}

// guardLease cancels a pass as soon as its lease has expired by this node's own clock, so that no
// request to the store is sent after that. The fence protects the rows; this keeps a stalled node
// from sending at all. The returned function ends the guard.
func (q *queueRunner) guardLease(ctx context.Context, cancel context.CancelCauseFunc) func() {
	done := make(chan struct{})
	stop := make(chan struct{})
	go func() {
		defer close(done)
		q.s.guarded("lease of "+q.name, func() {
			for {
				timer := time.NewTimer(q.lease.Deadline().Sub(q.s.o.Now()))
				select {
				case <-timer.C:
					if err := q.lease.Check(); err != nil {
						cancel(err)
						return
					}
				case <-stop:
					timer.Stop()
					return
				case <-ctx.Done():
					timer.Stop()
					return
				}
			}
		})
	}()
	return func() {
		close(stop)
		<-done
	}
}

// kvBudget is the time limit of one batch. The outcome of a batch that takes longer is unknown, so
// the rows are read again.
const kvBudget = 10 * time.Second

// timed is the store with a time limit for each batch, so that one that hangs does not block a
// lease for ever.
type timed struct{ sinkapi.KV }

var _ sinkapi.KV = timed{}

// Batch implements sinkapi.KV.
func (k timed) Batch(ctx context.Context, ops []sinkapi.Op) ([]sinkapi.Result, *sinkapi.Conflict, error) {
	ctx, cancel := context.WithTimeout(ctx, kvBudget)
	defer cancel()
	return k.KV.Batch(ctx, ops)
}

// tryRelease releases leases as far as it can; the others expire.
func (s *Sink) tryRelease(ctx context.Context, queues []*queueRunner) {
	var leases []*commit.Lease
	for _, q := range queues {
		leases = append(leases, q.lease)
		q.disown()
	}
	left, err := commit.Release(ctx, s.o.KV, leases)
	s.place.moved.Store(true)
	if err != nil {
		s.emit(nil, notReleased{left: left, err: err})
	}
}
