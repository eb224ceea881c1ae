package state

import (
	"context"
	"maps"
	"slices"
	"sync"

	"queen/broker/state/kv"
	"queen/stages/record"
)

// A read that visits a million partitions would block Apply if it held the lock throughout. Even
// without the lock, 40 such reads at once would take all cores. So long reads work in pages of
// about a millisecond, and each page waits for a turn (docs/reference/limits.md).

// Turns limits how many pieces of work run at once, on the node and for each tenant. Both limits
// serve their waiters in order. Work waits for the tenant's limit first, so however much work a
// tenant has waiting, only perTenant pieces of it are ahead of another tenant's work.
type Turns struct {
	perTenant int
	node      chan struct{} // one element per running piece

	mu      sync.Mutex
	tenants map[record.TenantID]*tenantTurns // only tenants with work that runs or waits
}

type tenantTurns struct {
	running chan struct{}
	users   int // number of pieces that run or wait
}

// NewTurns returns Turns that run perNode pieces of work at once, and perTenant for one tenant.
func NewTurns(perTenant, perNode int) *Turns {
	return &Turns{
		perTenant: perTenant,
		node:      make(chan struct{}, perNode),
		tenants:   make(map[record.TenantID]*tenantTurns),
	}
}

// newTurns returns the turns for the pages of long reads. A tenant gets a quarter of the cores, and
// at least one. That is half of the node's turns, so a single tenant cannot keep the others
// waiting. With 8 cores, the node runs 4 pages at once, and a tenant 2.
func newTurns(cores int) *Turns {
	perTenant := max(cores/4, 1)
	return NewTurns(perTenant, 2*perTenant)
}

// join returns the semaphore that limits a tenant's work. The semaphore exists until every join
// has been matched by a leave.
func (t *Turns) join(tenant record.TenantID) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := t.tenants[tenant]
	if own == nil {
		own = &tenantTurns{running: make(chan struct{}, t.perTenant)}
		t.tenants[tenant] = own
	}
	own.users++
	return own.running
}

func (t *Turns) leave(tenant record.TenantID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := t.tenants[tenant]
	own.users--
	if own.users == 0 {
		delete(t.tenants, tenant)
	}
}

// Run waits for the tenant's turn and then runs work, unless ctx ends first.
func (t *Turns) Run(ctx context.Context, tenant record.TenantID, work func() error) error {
	end, err := t.begin(ctx, tenant)
	if err != nil {
		return err
	}
	defer end()
	return work()
}

// begin waits for the tenant's turn, unless ctx ends first. The turn lasts until end is called.
func (t *Turns) begin(ctx context.Context, tenant record.TenantID) (end func(), err error) {
	limits := []chan struct{}{t.join(tenant), t.node}
	held := 0
	end = func() {
		for _, limit := range slices.Backward(limits[:held]) {
			<-limit
		}
		t.leave(tenant)
	}

	for held < len(limits) && ctx.Err() == nil {
		select {
		case limits[held] <- struct{}{}:
			held++
		case <-ctx.Done():
		}
	}
	if err := ctx.Err(); err != nil {
		end()
		return nil, err
	}
	return end, nil
}

// InTurn waits for the tenant's turn and then runs one page of a long read, unless ctx ends first.
// Other reads wait while the page function runs, so that function must not write to a client, wait
// for memory or take another turn.
func (s *State) InTurn(ctx context.Context, tenant record.TenantID, page func() error) error {
	return s.turns.Run(ctx, tenant, page)
}

// BeginTurn is like InTurn, for a read whose pages end inside a callback. The caller must call end
// once.
func (s *State) BeginTurn(ctx context.Context, tenant record.TenantID) (end func(), err error) {
	return s.turns.begin(ctx, tenant)
}

// ReadInTurn is like Read, but first waits for the tenant's turn (InTurn).
func (s *State) ReadInTurn(ctx context.Context, tenant record.TenantID, fn func(*Reader) error) error {
	return s.InTurn(ctx, tenant, func() error { return s.Read(fn) })
}

// ReadEntries waits for the tenant's turn, and then lets fn read pebble entries without the state's
// lock. A scan may step over millions of deleted keys that pebble has not compacted yet, and
// holding the lock that long would block Apply.
//
// Commands are applied while fn runs. Each Get or Scan sees all or none of a raft entry's writes,
// but a later call may see later raft entries.
func (s *State) ReadEntries(ctx context.Context, tenant record.TenantID, fn func(kv.Reader) error) error {
	return s.InTurn(ctx, tenant, func() error {
		if err := s.Read(func(*Reader) error { s.entryReads.Add(1); return nil }); err != nil {
			return err
		}
		defer s.entryReads.Done()
		return fn(dbReader{s: s})
	})
}

// partitionPageSize is how many partitions ScanPartitions visits each time it takes the state's
// lock.
const partitionPageSize = 4096

// ScanPartitions calls fn for the partitions of a queue whose ID is greater than the argument
// after, in creation order, until fn returns false. fn runs under the read lock, and each page
// waits for the tenant's turn (InTurn).
func (s *State) ScanPartitions(
	ctx context.Context, tenant record.TenantID, id record.QueueID, after record.PartitionID, fn func(*Partition) bool,
) (err error) {
	for more := true; more && err == nil; {
		more = false
		err = s.ReadInTurn(ctx, tenant, func(*Reader) error {
			q := s.queues[id]
			if q == nil {
				return nil
			}

			rest := q.partitions[q.searchPartition(after+1):]
			for _, p := range rest[:min(len(rest), partitionPageSize)] {
				if !fn(&p.Partition) {
					return nil
				}
				after = p.ID
			}
			more = len(rest) > partitionPageSize
			return nil
		})
	}
	return err
}

// QueueCount returns the number of a tenant's queues, without deleted ones.
func (r *Reader) QueueCount(tenant record.TenantID) int {
	if t := r.s.tenants[tenant]; t != nil {
		return len(t.queues)
	}
	return 0
}

// HiddenQueueNames returns the names of a tenant's queues that were deleted but are still kept, in
// sorted order.
func (r *Reader) HiddenQueueNames(tenant record.TenantID) (names []string) {
	if t := r.s.tenants[tenant]; t != nil {
		names = slices.Sorted(maps.Keys(t.hiddenByName))
	}
	return names
}
