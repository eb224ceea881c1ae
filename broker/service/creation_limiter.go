package service

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/stages/record"
)

// maxPushQueues limits how many queues one push may go to, and how many queues all requests in
// flight may create together. Each new queue costs a directory, a file and possibly an fsync, while
// all other writes wait.
const maxPushQueues = 1024

// creationLimiter enforces the limits on the total number of queues and partitions.
//
// The limiter decides before a command is proposed, because the limits are settings of one node,
// and the state machine must not depend on such settings. The limits are exact for the requests to
// one node. A cluster can exceed the limits by what the other nodes have in flight.
//
// A tenant may use half of what the other tenants leave, so a single tenant cannot use up a limit:
// 50 of 100 queues, or 30 if the others have 40.
type creationLimiter struct {
	broker Broker
	limit  state.Counts

	mu       sync.Mutex
	pending  map[record.TenantID]creation // what the commands in flight may create, by tenant
	released chan struct{}                // closed and replaced when pending decreases
}

// creation counts what one request creates, or what several requests create together.
//
// A partition counts against the limit once for each consumer group of its queue, and at least
// once. So what a request adds depends on the order in which the requests in flight are applied.
type creation struct {
	state.Counts     // what the requests add to the totals if no other request is in flight
	groups       int // new consumer groups
	partitions   int // upper bound for what new partitions add, given only the groups that exist
	// surplus is how much more than Counts.Partitions the requests may add. The first group of a
	// queue with 100 partitions adds nothing, but the same group adds 100 if another group is
	// created first.
	surplus int
	// A push that was admitted for a queue with 2 groups may be applied after a third group was
	// created. So finishedGroups counts the groups of finished requests for as long as new
	// partitions are in flight. Likewise, finishedPartitions counts the partitions of finished
	// requests for as long as new groups are in flight.
	finishedGroups, finishedPartitions int
}

// plus returns c + n*other.
func (c creation) plus(n int, other creation) creation {
	c.Queues += n * other.Queues
	c.Partitions += n * other.Partitions
	c.groups += n * other.groups
	c.partitions += n * other.partitions
	c.surplus += n * other.surplus
	return c
}

// worstCase returns the most that the requests can add together: every new group may get a cursor
// in every new partition.
func (c creation) worstCase() state.Counts {
	pairs := (c.groups+c.finishedGroups)*c.partitions + c.groups*c.finishedPartitions
	return state.Counts{Queues: c.Queues, Partitions: c.Partitions + c.surplus + pairs}
}

// finish returns c without a request that has ended.
func (c creation) finish(request creation) creation {
	c = c.plus(-1, request)
	c.finishedGroups += request.groups
	c.finishedPartitions += request.partitions
	if c.partitions == 0 {
		c.finishedGroups = 0
	}
	if c.groups == 0 {
		c.finishedPartitions = 0
	}
	return c
}

func newCreationLimiter(opts Options) *creationLimiter {
	return &creationLimiter{
		broker: opts.Broker,
		limit: state.Counts{
			Queues:     cmp.Or(opts.MaxQueues, math.MaxInt),
			Partitions: cmp.Or(opts.MaxPartitions, math.MaxInt),
		},
		pending:  make(map[record.TenantID]creation),
		released: make(chan struct{}),
	}
}

// admit calls propose if there is room for the queues and partitions that the request would create.
// Otherwise it fails with limit_exceeded. The function missing counts what the request would
// create.
//
// Commands in flight may use up the room, or may create the same names. If the decision depends on
// these commands, admit waits for them. A request that creates nothing neither waits nor fails.
func (l *creationLimiter) admit(
	ctx context.Context, c *holder, missing func(*state.Reader) state.Counts, propose func(context.Context) error,
) error {
	return l.admitCreation(ctx, c, func(rd *state.Reader) creation {
		counts := missing(rd)
		return creation{Counts: counts, partitions: counts.Partitions}
	}, propose)
}

// admitCreation is like admit, for a request that may create a consumer group.
func (l *creationLimiter) admitCreation(
	ctx context.Context, c *holder, missing func(*state.Reader) creation, propose func(context.Context) error,
) error {
	var need creation
	err := l.broker.State().Read(func(rd *state.Reader) error {
		need = missing(rd)
		return nil
	})
	if err != nil {
		return err
	}
	if need == (creation{}) {
		return propose(ctx)
	}

	if need, err = l.reserve(ctx, c, missing); err != nil {
		return err
	}
	defer l.release(c, need)
	// The command is applied even if its client disconnects, so the reservation must not end with
	// the request.
	return propose(context.WithoutCancel(ctx))
}

// usage counts the queues and partitions that exist: in total, and for the caller if the caller is
// a tenant.
type usage struct {
	total state.Counts
	own   *state.Counts
	// kept is the number of deleted queues that still count, because a sink has not finished them.
	// It refers to own, or to total if own is nil.
	kept int
}

// queuesNoun describes what counts as a queue.
func (u usage) queuesNoun() string {
	if u.kept == 0 {
		return "queues"
	}
	return fmt.Sprintf("queues (including %d deleted, which count until the S3 sink has written their last window: "+
		"see /status, and get the sink to work or remove it)", u.kept)
}

// count returns what a request would create and what exists, from one view of the state.
func (l *creationLimiter) count(
	c *holder, missing func(*state.Reader) creation,
) (need creation, have usage, err error) {
	err = l.broker.State().Read(func(rd *state.Reader) error {
		need = missing(rd)
		if need == (creation{}) {
			return nil
		}

		var allKept int
		var kept map[record.TenantID]int
		// Counting the deleted queues is slow, and matters only if the request creates a queue.
		if need.Queues > 0 {
			allKept, kept = rd.KeptNames()
		}

		have.total = rd.Counts()
		have.total.Queues += allKept
		have.kept = allKept
		if !c.operator {
			have.own = new(rd.TenantCounts(c.tenantID))
			have.own.Queues += kept[c.tenantID]
			have.kept = kept[c.tenantID]
		}
		return nil
	})
	return need, have, err
}

// reserve adds what a request would create to pending, and returns that amount.
func (l *creationLimiter) reserve(
	ctx context.Context, c *holder, missing func(*state.Reader) creation,
) (creation, error) {
	ctx, cancel := context.WithTimeout(ctx, pushTimeout)
	defer cancel()
	for {
		need, retry, err := l.tryReserve(c, missing)
		if retry == nil {
			return need, err
		}
		select {
		case <-retry:
		case <-ctx.Done():
			return need, ctx.Err()
		}
	}
}

// tryReserve is one attempt of reserve. If retry is not nil, the caller waits on that channel and
// tries again.
func (l *creationLimiter) tryReserve(
	c *holder, missing func(*state.Reader) creation,
) (need creation, retry <-chan struct{}, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	need, have, err := l.count(c, missing)
	if err == nil {
		err = l.check(have, need.Counts)
	}
	if err != nil {
		return need, nil, err
	}

	own := l.pending[c.tenantID].plus(1, need)
	worst := own.worstCase()
	// One group of each queue is created first, and that group adds no surplus.
	worst.Partitions -= need.surplus
	for tenant, other := range l.pending {
		if tenant != c.tenantID {
			worst.Queues += other.Queues
			worst.Partitions += other.worstCase().Partitions
		}
	}

	if l.check(have, worst) != nil || worst.Queues > maxPushQueues {
		return need, l.released, nil
	}
	l.pending[c.tenantID] = own
	return need, nil, nil
}

func (l *creationLimiter) release(c *holder, reserved creation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pending[c.tenantID] = l.pending[c.tenantID].finish(reserved)
	if l.pending[c.tenantID] == (creation{}) {
		delete(l.pending, c.tenantID)
	}
	close(l.released)
	l.released = make(chan struct{})
}

func (l *creationLimiter) check(have usage, need state.Counts) error {
	counted, limit := have.total, l.limit
	if own := have.own; own != nil {
		counted = *own
		limit = limit.Share(have.total, *own)
	}
	return cmp.Or(
		checkLimit(have.queuesNoun(), "delete queues or raise QUEEN_MAX_QUEUES",
			counted.Queues, need.Queues, limit.Queues),
		checkLimit("partitions (counted once per consumer group)",
			"set the queue option removeEmptyPartitions, delete queues or raise QUEEN_MAX_PARTITIONS",
			counted.Partitions, need.Partitions, limit.Partitions))
}

func checkLimit(noun, advice string, have, need, limit int) error {
	if need == 0 || have+need <= limit {
		return nil
	}
	return Errorf(protocol.CodeLimit,
		"too many %s: %d exist, the request would create %d, and the limit is %d: %s",
		noun, have, need, limit, advice)
}
