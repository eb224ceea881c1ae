package sink

import (
	"context"
	"errors"
	"net/url"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/base/retry"
	"queen/internal/sink/reread"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
)

// Two kinds of queues have no owner, although the broker relies on their lake. So every node looks for their
// last window, as an owner would (emptied.go):
//
//   - A paused queue, which a delete would remove if the lake had its records. It is checked when the node first
//     sees the pause, and after each outage.
//   - A queue whose delete has cancelled a remirror. The operator may have emptied its directories already, and
//     the delete has counted no loss for them. It is checked once.

// unownedChecks has the queues that this node is checking, by name. Their outputs have no lease.
type unownedChecks struct {
	*output
	paused, cancelled map[string]*queueOutput

	passedAt time.Time // when all paused queues had last passed
	outages  uint64    // bucketMonitor.outages, from before that round
}

// checkUnownedQueues checks both kinds of queues until ctx ends.
func (s *Sink) checkUnownedQueues(ctx context.Context) {
	c := unownedChecks{output: s.output}
	for ok := true; ok; ok = retry.Sleep(ctx, c.bucket.probeDelay()) == nil {
		if down, _ := c.bucket.State(); down {
			continue
		}
		for _, err := range []error{c.checkPaused(ctx), c.checkCancelled(ctx)} {
			if err != nil && ctx.Err() == nil && !errors.Is(err, reread.ErrPending) {
				s.reporter.Retrying("lake check", err)
			}
		}
	}
}

// outputOf returns the output of a queue in known, or else a new one that counts as having missed an outage.
func (c *unownedChecks) outputOf(known map[string]*queueOutput, name string) *queueOutput {
	if o := known[name]; o != nil {
		return o
	}
	o := &queueOutput{output: c.output, name: name, leased: c.client}
	o.watch.outages.Store(c.bucket.outages.Load() - 1)
	return o
}

// checkPaused checks the paused queues that are new, or have missed an outage.
func (c *unownedChecks) checkPaused(ctx context.Context) error {
	outages := c.bucket.outages.Load()
	if outages == c.outages && c.now().Sub(c.passedAt) < c.listInterval() {
		return nil
	}

	known := c.paused
	c.paused = map[string]*queueOutput{}
	var checks errgroup.Group
	checks.SetLimit(maxOutageChecks)
	for _, name := range c.catalog.Paused() {
		o := c.outputOf(known, name)
		c.paused[name] = o
		if down, _ := c.bucket.State(); o.missedOutage() && !down {
			checks.Go(func() (err error) {
				c.lifecycle.abortOnPanic("lake check", func() { err = o.checkStoredPointer(ctx) })
				return err
			})
		}
	}

	err := checks.Wait()
	if err == nil {
		c.passedAt = c.now()
		c.outages = outages
	}
	return err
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

// checkCancelled checks the queues with an entry under sinkstate.CancelledKey, and deletes those entries.
func (c *unownedChecks) checkCancelled(ctx context.Context) error {
	prefix := sinkstate.CancelledKey(c.cfg.Name, "")
	entries, firstErr := c.applied.Prefix(ctx, prefix)

	known := c.cancelled
	c.cancelled = map[string]*queueOutput{}
	for _, entry := range entries {
		name, _ := url.PathUnescape(strings.TrimPrefix(entry.Key, prefix)) // apply has escaped it
		pointer, _ := sinkapi.ParsePointerWithoutColumns(entry.Value)
		o := c.outputOf(known, name)
		c.cancelled[name] = o
		o.watch.isRequired = true
		o.watchWindow(pointer)

		err := o.checkLastWindow(ctx)
		if err == nil {
			_, _, err = c.kv.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpDelete, Key: entry.Key, Expect: &entry.Version}})
		}
		if firstErr == nil {
			firstErr = err
		}
	}
	return firstErr
}
