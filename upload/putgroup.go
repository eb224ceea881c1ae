package upload

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// putsInFlight limits the concurrent PUTs of a window. It equals the client's connection pool size.
const putsInFlight = 16

// putGroup sends whole objects of one window in parallel, each in one request.
//
// Invariants:
//   - Chunks in flight plus those granted by waitForCapacity never exceed maxChunks.
//   - The first failure cancels the other requests and is returned by every later call.
//   - When waitIdle returns nil, the store has confirmed all objects. After stop no goroutine runs
//     and no chunk is held.
//
// start, waitForCapacity, waitIdle and stop must be called from one goroutine.
type putGroup struct {
	ctx       context.Context // cancelled when an object fails
	cancel    context.CancelCauseFunc
	maxChunks int64
	hook      func(point string)
	slots     *semaphore.Weighted // limits the requests in flight
	finished  chan struct{}       // signalled when a request ends
	group     sync.WaitGroup

	mu   sync.Mutex
	held int64 // chunks in flight
}

func newPutGroup(ctx context.Context, maxChunks int64, hook func(string)) *putGroup {
	g := &putGroup{
		maxChunks: maxChunks,
		hook:      hook,
		slots:     semaphore.NewWeighted(putsInFlight),
		finished:  make(chan struct{}, 1),
	}
	g.ctx, g.cancel = context.WithCancelCause(ctx)
	return g
}

// start waits for a slot and uploads an object in the background. It takes ownership of the object,
// even on error.
func (g *putGroup) start(o *objectWriter) error {
	if g.slots.Acquire(g.ctx, 1) != nil {
		o.releasePending()
		return context.Cause(g.ctx)
	}
	n := o.pendingChunks()
	g.addHeld(n)
	goSafe(&g.group, g.cancel, func() {
		if _, err := o.finish(g.ctx); err != nil {
			g.cancel(err)
		} else {
			g.hook(PointMidUpload)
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

func (g *putGroup) addHeld(chunks int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held += chunks
}

// waitForCapacity waits until this many more chunks can be held in addition to those in flight.
func (g *putGroup) waitForCapacity(chunks int64) error {
	return g.waitUntil(func(held int64) bool { return held+chunks <= g.maxChunks })
}

// waitIdle waits until nothing is in flight.
func (g *putGroup) waitIdle() error {
	return g.waitUntil(func(held int64) bool { return held == 0 })
}

// waitUntil waits until ready returns true or nothing is in flight. It must read held before
// checking for failure: a failed request cancels ctx before it decrements held. In the opposite
// order, a request could fail between the two reads and be mistaken for a success.
func (g *putGroup) waitUntil(ready func(held int64) bool) error {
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

// stop cancels what is in flight and waits for it. It is safe to call twice.
func (g *putGroup) stop() {
	g.cancel(errAborted)
	g.group.Wait()
}
