package upload

import (
	"context"
	"sync"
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
	slots     chan struct{}
	finished  chan struct{} // signals that one has ended
	group     sync.WaitGroup

	mu   sync.Mutex
	held int64 // chunks
}

func newPutGroup(ctx context.Context, maxChunks int64, hook func(string)) *putGroup {
	p := &putGroup{maxChunks: maxChunks, hook: hook, slots: make(chan struct{}, putsInFlight), finished: make(chan struct{}, 1)}
	p.ctx, p.cancel = context.WithCancelCause(ctx)
	return p
}

// start starts to send an object, and waits only for its turn. It takes ownership of the object,
// whether it fails or not.
func (p *putGroup) start(o *objectWriter) error {
	select {
	case p.slots <- struct{}{}:
	case <-p.ctx.Done():
	}
	if p.ctx.Err() != nil {
		o.releasePending()
		return context.Cause(p.ctx)
	}
	n := o.pendingChunks()
	p.addHeld(n)
	goSafe(&p.group, p.cancel, func() {
		if _, err := o.finish(p.ctx); err != nil {
			p.cancel(err)
		} else {
			p.hook(PointMidUpload)
		}
		p.addHeld(-n)
		<-p.slots
		select {
		case p.finished <- struct{}{}:
		default:
		}
	})
	return nil
}

func (p *putGroup) addHeld(chunks int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held += chunks
}

// waitForCapacity waits until this many more chunks can be held beside those in flight.
func (p *putGroup) waitForCapacity(chunks int64) error {
	return p.waitUntil(func(held int64) bool { return held+chunks <= p.maxChunks })
}

// waitIdle waits until nothing is in flight.
func (p *putGroup) waitIdle() error {
	return p.waitUntil(func(held int64) bool { return held == 0 })
}

// waitUntil reads what is held before it checks for a failure. An object that fails reports that before
// it releases its chunks, so chunks that are free here were not freed by a failure. The other way
// round, an object could fail in between, and the window would count as sent without it.
func (p *putGroup) waitUntil(ready func(held int64) bool) error {
	for {
		p.mu.Lock()
		ok := p.held == 0 || ready(p.held)
		p.mu.Unlock()
		if p.ctx.Err() != nil {
			return context.Cause(p.ctx)
		}
		if ok {
			return nil
		}
		select {
		case <-p.finished:
		case <-p.ctx.Done():
		}
	}
}

// stop cancels what is in flight and waits for it. It is safe to call twice.
func (p *putGroup) stop() {
	p.cancel(errAborted)
	p.group.Wait()
}
