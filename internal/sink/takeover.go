package sink

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/record"
	"queen/upload"
	"queen/upload/s3client"
)

// These bound the work of a takeoverCheck. A probe takes two listings, or up to 40 reads without s3:ListBucket.
const (
	maxListedQueues     = 10_000 // ten pages of a listing
	maxProbedQueues     = 100
	maxConcurrentProbes = 8
)

// takeoverCheck makes a new sink unconfirmed if its lake already has windows of a queue that it selects
// (sinkstate.Takeover). Every path to the sink's first window or first commit pointer calls run.
//
// The first run lists the tenant's queues in the lake. If there are none, as in a new lake, the check is over.
// Otherwise the listing may be denied or incomplete, or an option may select one of its queues later. So until the
// sink has begun a window, each run also probes the queues that the broker has got since the previous run.
type takeoverCheck struct {
	*output
	bound *boundKV

	isOver atomic.Bool
	newest atomic.Uint64 // the ID of the newest queue that a run has seen

	turn      chan struct{} // holds a value during a run, and guards the fields below
	hasListed bool
	probed    []string
}

// isDue reports whether there are queues that no run has seen.
func (c *takeoverCheck) isDue() bool {
	return !c.isOver.Load() && len(c.catalog.CreatedAfter(record.QueueID(c.newest.Load()))) > 0
}

// run returns nil if the sink may write. queues are names that the caller is about to write to. If the sink has
// become unconfirmed, run aborts it, and its successor waits in waitForBucket.
func (c *takeoverCheck) run(ctx context.Context, queues ...string) error {
	if c.isOver.Load() {
		return nil
	}
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if c.isOver.Load() {
		return nil
	}

	binding, err := c.bound.awaitBinding(ctx)
	if err != nil {
		return err
	}
	isNew, err := c.bound.binder.IsNew(binding)
	if !isNew || err != nil {
		c.isOver.Store(err == nil)
		return err
	}

	found, err := c.find(ctx, queues)
	if found == "" {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, kvTimeout)
	defer cancel()
	err = c.bound.binder.Unconfirm(ctx, binding, found)
	c.isOver.Store(err == nil)
	if isSinkUnconfirmed(err) {
		c.lifecycle.abort(errRebound)
	}
	return err
}

func isSinkUnconfirmed(err error) bool { return errors.As(err, new(*sinkstate.UnconfirmedSinkError)) }

// find returns a selected queue that has a window in the lake, or "". It remembers only a search that has found
// nothing, so a run that has failed is repeated in full.
func (c *takeoverCheck) find(ctx context.Context, queues []string) (found string, err error) {
	if !c.hasListed {
		listed, isComplete, err := c.list(ctx)
		if err != nil {
			return "", err
		}
		if isComplete && len(listed) == 0 {
			c.isOver.Store(true)
			return "", nil
		}
		queues = slices.Concat(listed, c.cfg.Queues, queues)
	}

	newest := record.QueueID(c.newest.Load())
	for _, info := range c.catalog.CreatedAfter(newest) {
		queues = append(queues, info.Name)
		newest = info.ID
	}

	probed := slices.Clone(c.probed)
	for _, queue := range queues {
		if len(probed) < maxProbedQueues && !slices.Contains(probed, queue) && c.selects(queue) {
			probed = append(probed, queue)
		}
	}
	if found, err = c.probe(ctx, probed[len(c.probed):]); found != "" || err != nil {
		return found, err
	}

	c.hasListed = true
	c.probed = probed
	c.newest.Store(uint64(newest))
	c.isOver.Store(len(probed) == maxProbedQueues)
	return "", nil
}

// list returns the names of the tenant's queues in the lake, as far as it can.
func (c *takeoverCheck) list(ctx context.Context) (queues []string, isComplete bool, err error) {
	if queues, isComplete, err = c.listOnce(ctx); !s3client.IsRejected(err) {
		return queues, isComplete, err
	}

	// A key whose policy is not in effect yet would find nothing. So a denial counts only if it follows a write.
	if err := c.bucket.client.ProbeWrite(ctx, c.cfg.Prefix); err != nil {
		return nil, false, err
	}
	if queues, isComplete, err = c.listOnce(ctx); s3client.IsRejected(err) {
		return queues, false, nil
	}
	return queues, isComplete, err
}

func (c *takeoverCheck) listOnce(ctx context.Context) (queues []string, isComplete bool, _ error) {
	for queue, err := range queuesInLake(ctx, c.client, c.cfg) {
		if err != nil || len(queues) == maxListedQueues {
			return queues, false, err
		}
		queues = append(queues, queue)
	}
	return queues, true, nil
}

// selects also counts a queue that only its options keep from the sink: its windows show the loss just as well.
func (c *takeoverCheck) selects(queue string) bool {
	selected := c.cfg.Selects(queue)
	isValid := queue != "" && upload.ValidateKeyLengths(c.cfg.Prefix, c.cfg.Tenant, queue, c.cfg.Layout) == nil
	return isValid && (selected != sinkstate.NotSelected || c.catalog.Options(queue).Mirrored(selected))
}

// probe returns the first of the queues that has a window in the lake, or "".
func (c *takeoverCheck) probe(ctx context.Context, queues []string) (string, error) {
	for batch := range slices.Chunk(queues, maxConcurrentProbes) {
		keys := make([]string, len(batch))
		var group errgroup.Group
		for i, queue := range batch {
			group.Go(func() error {
				return stages.CatchPanic(func() (err error) {
					keys[i], err = c.lake(c.client, queue).AnyAfter(ctx, 0, 0)
					return err
				})
			})
		}

		err := group.Wait()
		if i := slices.IndexFunc(keys, func(key string) bool { return key != "" }); i >= 0 {
			return batch[i], nil
		}
		if err != nil {
			return "", err
		}
	}
	return "", nil
}
