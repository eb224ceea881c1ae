// Package quota enforces the quotas of tenants on one node: stored bytes, requests per second and
// bytes per second (docs/tenants.md). Quotas are checked before a command is proposed, so the state
// machine knows nothing of quotas.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package quota

import (
	"context"
	"sync"
	"time"

	"queen/broker/state"
	"queen/stages/record"
)

const (
	// maxTenants limits the tenants that a Limiter remembers. Each takes about 500 bytes.
	maxTenants = 1 << 15
	// evictionSample is how many tenants evict compares.
	evictionSample = 8
)

// Limits are the quotas of a tenant. 0 means no limit.
type Limits struct {
	StoredBytes       int64
	RequestsPerSecond int64
	BytesPerSecond    int64 // of request bodies
}

// Measurer is the part of state.State that a Limiter needs.
type Measurer interface {
	Storage(ctx context.Context, tenant record.TenantID, exactAbove int64) (state.Storage, error)
}

// Limiter keeps track of what each tenant uses. It is safe for concurrent use.
type Limiter struct {
	measurer Measurer
	now      func() time.Time

	mu      sync.Mutex
	tenants map[record.TenantID]*Tenant
}

// NewLimiter returns a Limiter that calls now() to get the current time.
func NewLimiter(measurer Measurer, now func() time.Time) *Limiter {
	return &Limiter{measurer: measurer, now: now, tenants: make(map[record.TenantID]*Tenant)}
}

// Tenant tracks one tenant's usage: stored bytes, requests per second and bytes per second. A
// Tenant is safe for concurrent use.
type Tenant struct {
	limiter *Limiter
	id      record.TenantID
	copies  chan struct{} // semaphore of BeginCopy and EndCopy

	mu              sync.Mutex
	lastRequest     time.Time
	requests, bytes tokenBucket
	storage         storageAccount
}

// Tenant returns the tenant with this ID.
func (l *Limiter) Tenant(id record.TenantID) *Tenant {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.tenants[id]
	if t == nil {
		if len(l.tenants) == maxTenants {
			l.evict()
		}
		t = &Tenant{limiter: l, id: id, copies: make(chan struct{}, maxCopies)}
		l.tenants[id] = t
	}
	return t
}

// evict picks a few random tenants, and forgets the one that has been idle longest. An evicted
// tenant that comes back starts with full token buckets.
func (l *Limiter) evict() {
	var oldest *Tenant
	var oldestRequest time.Time
	sampled := 0
	for _, t := range l.tenants {
		t.mu.Lock()
		last := t.lastRequest
		t.mu.Unlock()
		if oldest == nil || last.Before(oldestRequest) {
			oldest = t
			oldestRequest = last
		}

		sampled++
		if sampled == evictionSample {
			break
		}
	}

	delete(l.tenants, oldest.id)
}
