package chaos

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

// bucketFaults returns the faults of the store, by name.
func bucketFaults() map[string]bucketFault {
	return map[string]bucketFault{
		"bucket down": bucketDown, "bucket returns 503": bucketBusy, "bucket slow": bucketSlow,
		"bucket cuts bodies":      bucketTruncates,
		"bucket's responses lost": bucketDropsResponse,
	}
}

// Kinds of clock faults.
const (
	clockAhead  = "clock an hour ahead"
	clockBehind = "clock an hour behind"
)

// kinds returns all faults that must be injected.
func kinds() []string {
	out := []string{clockAhead, clockBehind}
	for _, f := range nodeFaults() {
		out = append(out, f.kind)
	}
	for kind := range bucketFaults() {
		out = append(out, kind)
	}
	return out
}

// shuffledCycle returns the numbers below n in random order, again and again, so that each kind
// comes once before any repeats.
func shuffledCycle(r *rand.Rand, n int) func() int {
	var left []int
	return func() int {
		if len(left) == 0 {
			left = r.Perm(n)
		}
		next := left[0]
		left = left[1:]
		return next
	}
}

// runNodeFaults injects faults of nodes one after another until ctx ends. It ends early if the
// cluster does not recover.
func (c *cluster) runNodeFaults(ctx context.Context, r *rand.Rand, all []fault) {
	for next := shuffledCycle(r, len(all)); ctx.Err() == nil; {
		f := all[next()]
		start := time.Now()
		err := f.inject(ctx, c, r)
		if err != nil || ctx.Err() == nil { // a failure must not prolong the run
			c.count(f.kind)
		}
		if err != nil {
			c.t.Errorf("%s: %v", f.kind, err)
		}

		recoveryErr := c.waitHealthy()
		c.t.Logf("%s; recovered %.1f s after it began", f.kind, time.Since(start).Seconds())
		if recoveryErr != nil {
			c.t.Errorf("%s: %v", f.kind, recoveryErr)
			return
		}

		for _, n := range c.nodes {
			n.expectedExit = ""
		}
		if err := c.pause(ctx, c.profile.nodeGap.pick(r)); err != nil {
			c.t.Error(err)
			return
		}
	}
}

// runBucketFaults injects bucket faults one after another until ctx ends. A fault counts as
// injected only if a request arrived during the fault.
func (c *cluster) runBucketFaults(ctx context.Context, r *rand.Rand) {
	var names []string
	for _, kind := range kinds() {
		if _, ok := bucketFaults()[kind]; ok {
			names = append(names, kind)
		}
	}
	slices.Sort(names) // kinds is partly in map order, which the seed does not control
	for next := shuffledCycle(r, len(names)); ctx.Err() == nil; {
		kind := names[next()]
		c.bucket.set(bucketFaults()[kind])
		wait(ctx, c.profile.bucketFault.pick(r))
		if c.bucket.hits() > 0 {
			c.count(kind)
		}
		c.bucket.set(bucketHealthy)
		wait(ctx, c.profile.bucketGap.pick(r))
	}
}

// runClockFaults moves the wall clocks of one to three nodes by an hour, and back. A fault counts
// if it has lasted its full time.
func (c *cluster) runClockFaults(ctx context.Context, r *rand.Rand) {
	for next := shuffledCycle(r, 2); ctx.Err() == nil; {
		kind, offset := clockAhead, 3600
		if next() == 1 {
			kind, offset = clockBehind, -3600
		}

		some := r.Perm(nodes)[:1+r.IntN(nodes)]
		for _, i := range some {
			if err := c.nodes[i].setClock(offset); err != nil {
				c.t.Error(err)
			}
		}
		wait(ctx, between(r, 10*time.Second, 40*time.Second))

		for _, i := range some {
			if err := c.nodes[i].setClock(0); err != nil {
				c.t.Error(err)
			}
		}

		if ctx.Err() == nil {
			c.count(kind)
		}
		wait(ctx, between(r, 2*time.Second, 15*time.Second))
	}
}

func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
