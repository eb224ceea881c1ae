package api

import (
	"context"
	"fmt"
	"sync"

	"queen/broker/state"
)

// maxPushQueues limits the queues of one push, and the queues that concurrent requests create. Each
// costs a directory, a file and possibly an fsync, while all other writes wait.
const maxPushQueues = 1024

// creationLimiter enforces the limits on the total number of queues and partitions.
//
// It decides before a command is proposed: the limits are settings of one node, on which the state
// machine must not depend. They are exact for the requests to one node. A cluster can exceed them
// by what the other nodes have in flight.
type creationLimiter struct {
	broker Broker
	limit  state.Counts // 0: no limit

	mu       sync.Mutex
	pending  state.Counts  // what the commands in flight may create
	released chan struct{} // closed and replaced when pending decreases
}

func newCreationLimiter(opts Options) *creationLimiter {
	return &creationLimiter{
		broker:   opts.Broker,
		limit:    state.Counts{Queues: opts.MaxQueues, Partitions: opts.MaxPartitions},
		released: make(chan struct{}),
	}
}

// admit calls propose if there is room for the queues and partitions that missing counts, and fails
// with limit_exceeded if not. If that depends on commands in flight, which may create the same
// names, it waits for them. A request that creates nothing neither waits nor fails.
func (l *creationLimiter) admit(
	ctx context.Context, missing func(*state.Reader) state.Counts, propose func(context.Context) error,
) error {
	need, _, err := l.count(missing)
	if err != nil {
		return err
	}
	if need == (state.Counts{}) {
		return propose(ctx)
	}
	if need, err = l.reserve(ctx, missing); err != nil {
		return err
	}
	defer l.release(need)
	// The command is applied even if its client disconnects, so the reservation has to outlast
	// that.
	return propose(context.WithoutCancel(ctx))
}

// count returns what a request would create and what exists, from one view of the state.
func (l *creationLimiter) count(missing func(*state.Reader) state.Counts) (need, have state.Counts, err error) {
	err = l.broker.State().Read(func(rd *state.Reader) error {
		need = missing(rd)
		have = rd.Counts()
		return nil
	})
	return need, have, err
}

// reserve adds what a request would create to pending, and returns it.
func (l *creationLimiter) reserve(ctx context.Context, missing func(*state.Reader) state.Counts) (state.Counts, error) {
	ctx, cancel := context.WithTimeout(ctx, pushTimeout)
	defer cancel()
	for {
		need, retry, err := l.tryReserve(missing)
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

// tryReserve is one attempt of reserve. If retry is not nil, the caller waits for it and tries
// again.
func (l *creationLimiter) tryReserve(
	missing func(*state.Reader) state.Counts,
) (need state.Counts, retry <-chan struct{}, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	need, have, err := l.count(missing)
	if err == nil {
		err = l.check(have, need)
	}
	if err != nil {
		return need, nil, err
	}
	have.Queues += l.pending.Queues
	have.Partitions += l.pending.Partitions
	if l.check(have, need) != nil || l.pending.Queues+need.Queues > maxPushQueues {
		return need, l.released, nil
	}
	l.pending.Queues += need.Queues
	l.pending.Partitions += need.Partitions
	return need, nil, nil
}

func (l *creationLimiter) release(reserved state.Counts) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pending.Queues -= reserved.Queues
	l.pending.Partitions -= reserved.Partitions
	close(l.released)
	l.released = make(chan struct{})
}

func (l *creationLimiter) check(have, need state.Counts) error {
	if err := checkLimit("queues", "QUEEN_MAX_QUEUES", have.Queues, need.Queues, l.limit.Queues); err != nil {
		return err
	}
	return checkLimit("partitions", "QUEEN_MAX_PARTITIONS", have.Partitions, need.Partitions, l.limit.Partitions)
}

func checkLimit(noun, setting string, have, need, limit int) error {
	if need == 0 || limit == 0 || have+need <= limit {
		return nil
	}
	return newError(codeLimit, fmt.Sprintf(
		"too many %s: %d exist, the request would create %d, and the limit is %d: delete queues or raise %s",
		noun, have, need, limit, setting))
}
