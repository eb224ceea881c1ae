package stages

import (
	"context"
	"fmt"
	"slices"
	"sync"
)

// Budget limits the total memory of all sinks of a node, in bytes (contract B3).
//
// A caller acquires all that it needs in one request and no more while holding it, which rules out
// deadlock. The next grant goes to the least recently served owner (a sink), and each owner's
// requests are served in order. So an owner whose requests pile up because its bucket hangs delays
// another by at most one grant.
//
// Invariants:
//
//  1. Used is the sum of what was granted and not released. It is at most Limit.
//  2. A request larger than Limit counts as one of Limit: it is granted when nothing else is held,
//     so every request gets its turn.
//  3. No request overtakes the one that is next, even if that must wait for capacity, so large
//     requests do not starve.
//  4. Slow owners (see SlowOwner) together get half of Limit, or one request if that is more. They
//     are passed over beyond that, so any number of buckets that hang leave the rest to the others.
//  5. While several owners are registered, half of that rest is kept for those that hold nothing,
//     so an owner with many requests cannot fill the budget.
type Budget struct {
	limit    int64
	onChange func(bytes int64)

	mu         sync.Mutex
	used       int64
	held       map[any]int64 // bytes by owner; no zero values
	registered int
	owners     []any // owners with waiting requests, in arrival order
	waiting    map[any][]*request
	lastGrant  map[any]uint64 // sequence number of each owner's last grant
	grants     uint64
}

// SlowOwner is an owner that knows when it is likely to hold memory for long. The budget notices a
// change at its next Acquire or Release.
type SlowOwner interface{ Slow() bool }

func isSlow(owner any) bool {
	o, ok := owner.(SlowOwner)
	return ok && o.Slow()
}

type request struct {
	bytes   int64
	granted chan struct{} // closed when the request is granted
}

// NewBudget returns a budget of limit bytes, at least 1. onChange, if not nil, is called with the
// bytes in use after every change, under the budget's lock.
func NewBudget(limit int64, onChange func(bytes int64)) *Budget {
	if onChange == nil {
		onChange = func(int64) {}
	}
	return &Budget{
		limit:     max(1, limit),
		onChange:  onChange,
		held:      map[any]int64{},
		waiting:   map[any][]*request{},
		lastGrant: map[any]uint64{},
	}
}

// Register announces an owner, until it calls the returned function.
func (b *Budget) Register() (unregister func()) {
	add := func(n int) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.registered += n
		b.grant()
	}
	add(1)
	return func() { add(-1) }
}

// Limit is the number of bytes that may be held.
func (b *Budget) Limit() int64 { return b.limit }

// Used is the number of bytes that are held.
func (b *Budget) Used() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Waiting reports whether any request is blocked.
func (b *Budget) Waiting() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.owners) > 0
}

// OthersWaiting reports whether a request of another owner, which is not slow, is blocked.
func (b *Budget) OthersWaiting(owner any) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.owners, func(o any) bool { return o != owner && !isSlow(o) })
}

// TryAcquire charges bytes to an owner if they are free and that delays no other request. A slow
// owner gets nothing.
func (b *Budget) TryAcquire(owner any, bytes int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	waiting := slices.ContainsFunc(b.owners, func(o any) bool { return !isSlow(o) })
	if waiting || isSlow(owner) || b.used+bytes > b.limit || !b.admits(owner, bytes, b.slowBytes()) {
		return false
	}
	b.charge(owner, bytes)
	return true
}

// Acquire blocks until the request is granted, and returns the amount to pass to Release. If ctx
// ends first, it returns the cause and holds nothing.
func (b *Budget) Acquire(ctx context.Context, owner any, bytes int64) (charged int64, err error) {
	if bytes < 0 {
		return 0, fmt.Errorf("budget: negative request of %d bytes", bytes)
	}
	r := &request{bytes: min(bytes, b.limit), granted: make(chan struct{})}
	b.mu.Lock()
	if _, queued := b.waiting[owner]; !queued {
		b.owners = append(b.owners, owner)
	}
	b.waiting[owner] = append(b.waiting[owner], r)
	b.grant()
	b.mu.Unlock()
	select {
	case <-r.granted:
		return r.bytes, nil
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-r.granted:
		b.charge(owner, -r.bytes)
	default:
		b.dequeue(owner, r)
	}
	b.grant()
	return 0, context.Cause(ctx)
}

// Release returns some or all of the bytes that Acquire charged to an owner.
func (b *Budget) Release(owner any, charged int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.charge(owner, -charged)
	b.grant()
}

// charge changes the sum of what is held. The caller holds the lock.
func (b *Budget) charge(owner any, bytes int64) {
	if b.held[owner] += bytes; b.held[owner] == 0 {
		delete(b.held, owner)
	}
	if b.used += bytes; b.used < 0 {
		panic(fmt.Sprintf("budget: released %d bytes more than acquired", -b.used))
	}
	b.onChange(b.used)
}

// grant serves waiting requests while there is capacity. The caller holds the lock.
func (b *Budget) grant() {
	for owner, ok := b.nextOwner(); ok; owner, ok = b.nextOwner() {
		r := b.waiting[owner][0]
		if b.used+r.bytes > b.limit {
			return
		}
		b.charge(owner, r.bytes)
		b.grants++
		b.lastGrant[owner] = b.grants
		close(r.granted)
		b.dequeue(owner, r)
	}
	if b.used == 0 {
		clear(b.lastGrant) // the budget is idle: drop references to owners that may be gone
	}
}

// nextOwner returns the waiting owner whose last grant is the oldest, among those that are
// admitted. The caller holds the lock.
func (b *Budget) nextOwner() (next any, ok bool) {
	slowBytes := b.slowBytes()
	var nextSlow any // slow owners do not overtake each other
	for _, owner := range b.owners {
		if isSlow(owner) && (nextSlow == nil || b.lastGrant[owner] < b.lastGrant[nextSlow]) {
			nextSlow = owner
		}
	}
	for _, owner := range b.owners {
		if isSlow(owner) && owner != nextSlow || !b.admits(owner, b.waiting[owner][0].bytes, slowBytes) {
			continue
		}
		if !ok || b.lastGrant[owner] < b.lastGrant[next] {
			next, ok = owner, true
		}
	}
	return next, ok
}

// admits applies invariants 4 and 5 to a request. The caller holds the lock.
func (b *Budget) admits(owner any, bytes, slowBytes int64) bool {
	if isSlow(owner) {
		return slowBytes == 0 || slowBytes+bytes <= b.limit/2
	}
	return b.registered <= 1 || b.held[owner] == 0 || b.used-slowBytes+bytes <= (b.limit-slowBytes)/2
}

// slowBytes returns what slow owners hold. The caller holds the lock.
func (b *Budget) slowBytes() (sum int64) {
	for owner, bytes := range b.held {
		if isSlow(owner) {
			sum += bytes
		}
	}
	return sum
}

// dequeue removes a request from its owner's queue, and the owner if that was its last request. The
// caller holds the lock.
func (b *Budget) dequeue(owner any, r *request) {
	rest := slices.DeleteFunc(b.waiting[owner], func(x *request) bool { return x == r })
	if len(rest) > 0 {
		b.waiting[owner] = rest
		return
	}
	delete(b.waiting, owner)
	b.owners = slices.DeleteFunc(b.owners, func(x any) bool { return x == owner })
}
