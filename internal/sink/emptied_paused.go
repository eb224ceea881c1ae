package sink

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/base/retry"
	"queen/internal/sink/reread"
	"queen/stages/sinkapi"
)

// A paused queue has no owner, but a delete still relies on its lake. So every node looks for the last window
// of each paused queue, as an owner would (emptied.go): when it first sees the pause, and after each outage.

// pausedChecks has the paused queues that this node has seen. Their outputs have no lease, and only read.
type pausedChecks struct {
	*output
	queues map[string]*queueOutput
}

// checkPausedQueues checks the paused queues until ctx ends.
func (s *Sink) checkPausedQueues(ctx context.Context) {
	c := pausedChecks{output: s.output}
	var passedAt time.Time
	var outages uint64
	for ok := true; ok; ok = retry.Sleep(ctx, c.bucket.probeDelay()) == nil {
		isDue := c.bucket.outages.Load() != outages || s.now().Sub(passedAt) >= s.listInterval()
		if down, _ := c.bucket.State(); down || !isDue {
			continue
		}

		before := c.bucket.outages.Load()
		switch err := c.checkAll(ctx); {
		case err == nil:
			passedAt = s.now()
			outages = before
		case ctx.Err() == nil && !errors.Is(err, reread.ErrPending):
			s.reporter.Retrying("lake check", err)
		}
	}
}

// checkAll checks the paused queues that are new, or have missed an outage.
func (c *pausedChecks) checkAll(ctx context.Context) error {
	known := c.queues
	c.queues = map[string]*queueOutput{}
	var checks errgroup.Group
	checks.SetLimit(maxOutageChecks)
	for _, name := range c.catalog.Paused() {
		o := known[name]
		if o == nil {
			o = &queueOutput{output: c.output, name: name, leased: c.client}
			o.watch.outages.Store(c.bucket.outages.Load() - 1) // so that it counts as having missed one
		}
		c.queues[name] = o

		if down, _ := c.bucket.State(); o.missedOutage() && !down {
			checks.Go(func() (err error) {
				c.lifecycle.abortOnPanic("lake check", func() { err = o.checkStoredPointer(ctx) })
				return err
			})
		}
	}
	return checks.Wait()
}

// checkStoredPointer is checkLastWindow for a queue that this node does not own.
func (o *queueOutput) checkStoredPointer(ctx context.Context) error {
	entries, err := o.applied.Entries(ctx, []string{kvKeys(o.cfg, o.name).Committed()})
	if err != nil {
		return err
	}
	var pointer sinkapi.Pointer // a missing or invalid entry names no window
	if len(entries) > 0 {
		pointer, _ = sinkapi.ParsePointerWithoutColumns(entries[0].Value)
	}
	o.watchWindow(pointer)
	return o.checkLastWindow(ctx)
}
