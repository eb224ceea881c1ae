package stages

import (
	"context"
	"fmt"
	"slices"
	"sync"
)

// Budget limits the total memory of all sinks of a node, in bytes.
//
// A window holds its memory until the bucket owns stored the window, so a sink whose bucket hangs
// could keep all other sinks waiting for memory. Each sink therefore has an Account, and the budget
// is fair between accounts. To rule out deadlock, a caller acquires all the memory for a piece of
// work in one request, and asks for no more while it holds that memory.
//
// The rules, with examples for a limit of 100:
//
//  1. Used is the sum of the bytes that were granted and not released. Used never exceeds Limit.
//  2. A request larger than Limit counts as a request for Limit. A request for 150 is granted when
//     nothing else is held.
//  3. The next turn goes to the account that was served least recently. Each account's requests are
//     served in order. If the next request does not fit yet, the requests behind it wait too, so
//     that large requests do not starve.
//  4. An account is slow while its sink's bucket hangs (see SetSlow). All slow accounts together
//     may hold half of Limit, so healthy sinks always have the other half. A single larger request
//     is still granted if no slow account holds anything.
//  5. A sink with many queues could fill the budget, and make the other sinks wait. So while
//     several accounts are active (see SetActive), the healthy accounts share a soft limit: half of
//     the memory that slow accounts do not hold. That is 50, or 30 if slow accounts hold 40. Only
//     an account that holds nothing may pass the soft limit. For example, A asks for 20 three
//     times, and B then asks for 20. A gets 40, and its third request waits, because 60 is more
//     than 50. B holds nothing, so B gets its 20 at once.
//
// A request that rule 4 or 5 holds back does not delay the requests of healthy accounts.
type Budget struct {
	limit    int64
	onChange func(bytes int64)

	mu        sync.Mutex
	used      int64
	slowBytes int64      // the part of used that slow accounts hold
	active    int        // the number of active accounts
	waiting   []*Account // accounts with waiting requests, in arrival order
	grants    uint64     // requests granted so far
}

// Account is one sink's handle on a Budget. It is safe for concurrent use.
type Account struct {
	budget *Budget

	// Guarded by budget.mu.
	held      int64
	active    bool
	slow      bool
	requests  []*request // waiting, oldest first
	lastGrant uint64     // the value of budget.grants when the account was last served
}

type request struct {
	bytes   int64
	granted chan struct{} // closed when the request is granted
}

// NewBudget returns a budget of limit bytes, at least 1. If onChange is not nil, the budget calls
// it after every change, with the number of bytes in use. The budget's lock is held during the
// call.
func NewBudget(limit int64, onChange func(bytes int64)) *Budget {
	if onChange == nil {
		onChange = func(int64) {}
	}
	return &Budget{limit: max(1, limit), onChange: onChange}
}

// NewAccount returns an account that is neither active nor slow. Such an account costs the budget
// nothing while it holds no memory, so accounts need no closing.
func (b *Budget) NewAccount() *Account { return &Account{budget: b} }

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
	return len(b.waiting) > 0
}

// Acquire blocks until the request is granted, and returns the amount to pass to Release. If ctx
// ends first, Acquire returns the cause and charges nothing.
func (a *Account) Acquire(ctx context.Context, bytes int64) (charged int64, err error) {
	if bytes < 0 {
		return 0, fmt.Errorf("budget: negative request of %d bytes", bytes)
	}

	b := a.budget
	r := &request{bytes: min(bytes, b.limit), granted: make(chan struct{})}
	b.mu.Lock()
	if len(a.requests) == 0 {
		b.waiting = append(b.waiting, a)
	}
	a.requests = append(a.requests, r)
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
		b.charge(a, -r.bytes)
	default:
		b.dequeue(a, r)
	}
	b.grant()
	return 0, context.Cause(ctx)
}

// TryAcquire charges bytes to the account if they are free and no healthy account is waiting. A
// slow account gets nothing.
func (a *Account) TryAcquire(bytes int64) bool {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	healthyWaiting := slices.ContainsFunc(b.waiting, func(other *Account) bool { return !other.slow })
	if healthyWaiting || a.slow || b.used+bytes > b.limit || !b.admits(a, bytes) {
		return false
	}
	b.charge(a, bytes)
	return true
}

// Release returns some or all of the bytes that were charged to the account.
func (a *Account) Release(charged int64) {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	b.charge(a, -charged)
	b.grant()
}

// SetSlow sets whether the account is likely to hold its memory for a long time (rule 4).
func (a *Account) SetSlow(slow bool) {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if a.slow {
		b.slowBytes -= a.held
	}
	a.slow = slow
	if a.slow {
		b.slowBytes += a.held
	}
	b.grant()
}

// OthersWaiting reports whether another account, which is not slow, is blocked in a request.
func (a *Account) OthersWaiting() bool {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.waiting, func(other *Account) bool { return other != a && !other.slow })
}

// SetActive sets whether the account may need memory at any moment. The budget keeps some memory
// free for such accounts (rule 5). An account that is not active can still acquire memory.
func (a *Account) SetActive(active bool) {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if a.active {
		b.active--
	}
	a.active = active
	if a.active {
		b.active++
	}
	b.grant()
}

// charge adds bytes, which may be negative, to an account's usage. The caller holds the lock.
func (b *Budget) charge(a *Account, bytes int64) {
	a.held += bytes
	if a.held < 0 {
		panic(fmt.Sprintf("budget: released %d bytes more than acquired", -a.held))
	}
	if a.slow {
		b.slowBytes += bytes
	}
	b.used += bytes
	b.onChange(b.used)
}

// grant serves waiting requests while there is capacity. The caller holds the lock.
func (b *Budget) grant() {
	for a := b.nextAccount(); a != nil; a = b.nextAccount() {
		r := a.requests[0]
		if b.used+r.bytes > b.limit {
			return
		}
		b.charge(a, r.bytes)
		b.grants++
		a.lastGrant = b.grants
		close(r.granted)
		b.dequeue(a, r)
	}
}

// nextAccount returns the account whose turn it is, or nil. Among the accounts whose first request
// passes rules 4 and 5, it picks the least recently served. The caller holds the lock.
func (b *Budget) nextAccount() *Account {
	var nextSlow *Account // slow accounts do not overtake each other
	for _, a := range b.waiting {
		if a.slow && a.servedBefore(nextSlow) {
			nextSlow = a
		}
	}

	var next *Account
	for _, a := range b.waiting {
		eligible := !a.slow || a == nextSlow
		if eligible && b.admits(a, a.requests[0].bytes) && a.servedBefore(next) {
			next = a
		}
	}
	return next
}

// servedBefore reports whether other is nil or was served more recently than a.
func (a *Account) servedBefore(other *Account) bool {
	return other == nil || a.lastGrant < other.lastGrant
}

// admits reports whether rules 4 and 5 allow a request. The caller holds the lock.
func (b *Budget) admits(a *Account, bytes int64) bool {
	if a.slow {
		return b.slowBytes == 0 || b.slowBytes+bytes <= b.limit/2
	}
	return b.active <= 1 || a.held == 0 || b.used-b.slowBytes+bytes <= (b.limit-b.slowBytes)/2
}

// dequeue removes a request from the waiting requests of its account. The caller holds the lock.
func (b *Budget) dequeue(a *Account, r *request) {
	a.requests = slices.DeleteFunc(a.requests, func(other *request) bool { return other == r })
	if len(a.requests) == 0 {
		b.waiting = slices.DeleteFunc(b.waiting, func(other *Account) bool { return other == a })
	}
}
