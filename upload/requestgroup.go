package upload

import (
	"context"
	"errors"
	"sync"

	"golang.org/x/sync/semaphore"

	"queen/stages"
)

// maxRequests limits the concurrent requests of a group.
const maxRequests = 16

// errAborted cancels the requests of a group that is stopped.
var errAborted = errors.New("upload aborted")

// requestGroup uploads the objects of one window in parallel, within a memory limit. It handles
// only objects that fit in a single PUT.
//
// Invariants:
//   - Chunks in flight plus the chunks granted by waitForCapacity never exceed maxChunks.
//   - The first failure cancels the other requests and is returned by every later call.
//   - When waitIdle returns nil, the store has confirmed all requests. After stop no goroutine runs
//     and no chunk is held.
//
// start, waitForCapacity, waitIdle and stop must be called from one goroutine.
type requestGroup struct {
	ctx       context.Context // cancelled when a request fails
	cancel    context.CancelCauseFunc
	maxChunks int64
	slots     *semaphore.Weighted // limits the requests in flight
	finished  chan struct{}       // signalled when a request ends
	group     sync.WaitGroup

	mu   sync.Mutex
	held int64 // chunks in flight
}

func newRequestGroup(ctx context.Context, memory int64, requests int) *requestGroup {
	g := &requestGroup{
		maxChunks: memory / stages.ChunkBytes,
		slots:     semaphore.NewWeighted(int64(min(requests, maxRequests))),
		finished:  make(chan struct{}, 1),
	}
	g.ctx, g.cancel = context.WithCancelCause(ctx)
	return g
}

// start waits for a slot and calls send in the background. send must release its n chunks before
// it returns. If start fails, send is not called.
//
// A panic in send fails the group and not the process. The n chunks are then left to the garbage
// collector.
func (g *requestGroup) start(n int64, send func(ctx context.Context) error) error {
	if g.slots.Acquire(g.ctx, 1) != nil {
		return context.Cause(g.ctx)
	}

	g.addHeld(n)
	g.group.Go(func() {
		if err := stages.CatchPanic(func() error { return send(g.ctx) }); err != nil {
			g.cancel(err)
		}

		g.addHeld(-n)
		g.slots.Release(1)
		select {
		case g.finished <- struct{}{}:
		default:
		}
	})
	return nil
}

func (g *requestGroup) addHeld(chunks int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held += chunks
}

// waitForCapacity waits until there is memory for this many chunks besides the chunks in flight.
func (g *requestGroup) waitForCapacity(chunks int64) error {
	return g.waitUntil(func(held int64) bool { return held+chunks <= g.maxChunks })
}

// waitIdle waits until nothing is in flight.
func (g *requestGroup) waitIdle() error {
	return g.waitUntil(func(held int64) bool { return held == 0 })
}

// waitUntil waits until ready returns true or nothing is in flight.
//
// A failed request first cancels ctx and then decrements held. So waitUntil reads held first and
// checks ctx second. In the opposite order, a request could fail between the two reads and be
// mistaken for a success.
func (g *requestGroup) waitUntil(ready func(held int64) bool) error {
	for {
		g.mu.Lock()
		ok := g.held == 0 || ready(g.held)
		g.mu.Unlock()

		if g.ctx.Err() != nil {
			return context.Cause(g.ctx)
		}
		if ok {
			return nil
		}

		select {
		case <-g.finished:
		case <-g.ctx.Done():
		}
	}
}

// stop cancels the requests in flight and waits for them. It is safe to call twice.
func (g *requestGroup) stop() {
	g.cancel(errAborted)
	g.group.Wait()
}
