package api

import (
	"net/http"
	"sync"
)

// By default, request bodies may take a 32nd of the process's memory, within these bounds in bytes.
// Until it is stored, a push of a million records takes ten times the size of its body, and Go's
// heap may be twice the size of its live data.
const (
	bodyMemoryDivisor    = 32
	minDefaultBodyMemory = 64 << 20
	maxDefaultBodyMemory = 128 << 20
)

// bodyBudget limits the total size of the buffers that hold request bodies. A request's share grows
// as its body arrives, and is held until the response is sent.
//
//   - Nothing waits: a request that does not fit is rejected. Requests that hold a part of what
//     they need therefore cannot deadlock.
//   - A request may not hold more than it leaves free, so large bodies cannot lock out smaller
//     ones. Nor may all requests of one tenant together, so a tenant cannot lock out another.
//   - A request that is alone always fits, so no budget makes a valid body impossible to send.
type bodyBudget struct {
	capacity int64

	mu       sync.Mutex
	used     int64
	held     map[*http.Request]int64
	byTenant map[[16]byte]int64
}

func newBodyBudget(opts Options) *bodyBudget {
	capacity := opts.BodyMemory
	if capacity == 0 {
		capacity = int64(min(max(opts.Memory/bodyMemoryDivisor, minDefaultBodyMemory), maxDefaultBodyMemory))
	}
	return &bodyBudget{capacity: capacity, held: map[*http.Request]int64{}, byTenant: map[[16]byte]int64{}}
}

// tryAcquire adds bytes to the share of a request, and reports whether they fit.
func (b *bodyBudget) tryAcquire(r *http.Request, bytes int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	share := b.held[r] + bytes
	used := b.used + bytes
	c := callerOf(r.Context())
	claimed := share
	if !c.operator {
		claimed = b.byTenant[c.tenantID] + bytes
	}
	if alone := share == used; !alone && claimed > b.capacity-used {
		return false
	}
	b.byTenant[c.tenantID] += bytes
	b.held[r] = share
	b.used = used
	return true
}

// release releases the share of a request, if it has one.
func (b *bodyBudget) release(r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	share := b.held[r]
	if share == 0 {
		return
	}
	tenant := callerOf(r.Context()).tenantID
	if b.byTenant[tenant] -= share; b.byTenant[tenant] == 0 {
		delete(b.byTenant, tenant)
	}
	b.used -= share
	delete(b.held, r)
}

// usedBytes returns the sum of all shares.
func (b *bodyBudget) usedBytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}
