package upload

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// putsInFlight is how many objects of a window are sent at once, each in one request: as many as
// the client keeps connections.
const putsInFlight = 16

// putGroup sends whole objects of one window in parallel, each in one request.
//
// Invariants:
//   - The chunks that they hold, and those that room has granted, are at most `most` together.
//   - The first that fails ends the others, and its error is what each later call returns.
//   - When idle returns nil, the store has confirmed all of them. After stop no goroutine runs and
//     no chunk is held.
//
// start, room, idle and stop are called by one goroutine.
type putGroup struct {
	ctx       context.Context // of the window: it spans several calls and ends with the first object that fails
	cancel    context.CancelCauseFunc
	maxChunks int64 // chunks
	hook      func(point string)
	slots     *semaphore.Weighted // limits the requests in flight
	finished  chan struct{}       // signals that one has ended
	group     sync.WaitGroup

	mu   sync.Mutex
	held int64 // chunks
}

func newPutGroup(ctx context.Context, maxChunks int64, hook func(string)) *putGroup {
	g := &putGroup{maxChunks: maxChunks, hook: hook, slots: semaphore.NewWeighted(putsInFlight), finished: make(chan struct{}, 1)}
	g.ctx, g.cancel = context.WithCancelCause(ctx)
	return g
}

// start starts to send an object, and waits only for its turn. It takes ownership of the object,
// whether it fails or not.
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

// waitForCapacity waits until this many more chunks can be held beside those in flight.
func (g *putGroup) waitForCapacity(chunks int64) error {
	return g.waitUntil(func(held int64) bool { return held+chunks <= g.maxChunks })
}

// waitIdle waits until nothing is in flight.
func (g *putGroup) waitIdle() error {
	return g.waitUntil(func(held int64) bool { return held == 0 })
}

// waitUntil reads what is held before it checks for a failure. An object that fails reports that before
// it releases its chunks, so chunks that are free here were not freed by a failure. The other way
// round, an object could fail in between, and the window would count as sent without it.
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
