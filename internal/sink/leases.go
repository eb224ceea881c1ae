package sink

import (
	"context"
	"fmt"
	"io"

	"golang.org/x/sync/semaphore"

	"queen/commit"
	"queen/internal/base/retry"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/stages"
	"queen/stages/record"
)

// maxConcurrentClaims limits how many leases are acquired at the same time.
const maxConcurrentClaims = 16

// leaseKeeper acquires, refreshes and releases the leases of a sink's queues.
type leaseKeeper struct {
	*env
	store    *commit.Store
	entropy  io.Reader
	queues   *queueSet
	reporter *status.Reporter
	claims   *semaphore.Weighted
}

// kvKeys returns the keys of a queue's entries in the KV store.
func kvKeys(cfg *config.Sink, queue string) commit.Keys {
	return commit.NewKeys(cfg.Name, record.EscapeName(queue))
}

func (k *leaseKeeper) newLease(queue string) (*commit.Lease, error) {
	incarnation, err := commit.NewIncarnation(k.entropy)
	if err != nil {
		return nil, fmt.Errorf("queue %q: %w", queue, err)
	}
	return commit.NewLease(k.store, kvKeys(k.cfg, queue), incarnation), nil
}

// acquire tries to take a sink lease. After a restart, the previous process of this node may still
// hold the lease. Only the queue's first claim may take such a lease over, and only within one TTL
// of the sink's start.
func (k *leaseKeeper) acquire(ctx context.Context, lease *commit.Lease, firstClaim bool) (commit.Claim, error) {
	if err := acquire(ctx, k.claims); err != nil {
		return commit.Claim{}, err
	}
	defer k.claims.Release(1)
	return lease.Acquire(ctx, firstClaim && k.now().Sub(k.lifecycle.started) <= k.leaseTTL())
}

// release gives up sink leases. A lease that cannot be deleted expires after its TTL.
func (k *leaseKeeper) release(ctx context.Context, leases ...*commit.Lease) {
	remaining, err := commit.Release(ctx, k.kv, leases)
	k.queues.changed.Store(true)
	if err != nil {
		k.reporter.ReleaseFailed(remaining, err)
	}
}

// refreshLoop renews all held leases until ctx ends.
func (k *leaseKeeper) refreshLoop(ctx context.Context) {
	for range retry.Ticks(ctx, k.renewInterval()) {
		k.refresh(ctx)
	}
}

func (k *leaseKeeper) refresh(ctx context.Context) {
	attempt, cancel := context.WithTimeout(ctx, k.renewTimeout())
	defer cancel()
	lost, err := commit.Refresh(attempt, k.kv, k.queues.heldLeases())
	if err != nil && ctx.Err() == nil {
		k.reporter.Retrying("refresh", err)
	}

	isLost := map[*commit.Lease]bool{}
	for _, lease := range lost {
		isLost[lease] = true
	}
	for _, q := range k.queues.all() {
		if isLost[q.lease] {
			k.queues.changed.Store(true)
			q.onLeaseLost(q.lease.Lost())
		}
	}
}

// waitForExpiry blocks until a lease has expired by this node's clock or ctx ends, and returns the
// reason.
func waitForExpiry(ctx context.Context, lease *commit.Lease, now stages.Now) error {
	for {
		if err := retry.Sleep(ctx, lease.Deadline().Sub(now())); err != nil {
			return err
		}
		if err := lease.Check(); err != nil {
			return err
		}
	}
}
