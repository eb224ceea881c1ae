package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"syscall"
	"time"
)

// fault is a kind of fault. inject applies the fault once, and then heals it. If ctx ends, inject
// heals the fault early. If the fault may make a node exit, inject sets the node's expectedExit. An
// error means that the cluster did something forbidden, or that the fault could not be injected.
type fault struct {
	kind   string
	inject func(ctx context.Context, c *cluster, r *rand.Rand) error
}

// nodeFaults returns the faults of nodes, their disks and their network. They are injected one at a
// time, because writes need two of three nodes. CHAOS_ONLY selects some of them.
func nodeFaults() []fault {
	only := regexp.MustCompile(os.Getenv(onlyVar))
	return slices.DeleteFunc(append(briefFaults(), sickNodeFaults()...), func(f fault) bool {
		return !only.MatchString(f.kind)
	})
}

// briefFaults returns the faults that end after some seconds, whatever the cluster does.
func briefFaults() []fault {
	return []fault{
		{"kill -9 of the leader", killNode(func(c *cluster, _ *rand.Rand) (*node, error) { return c.leader() })},
		{"kill -9 of a follower", killNode((*cluster).follower)},
		{"kill -9 of an owner", killNode((*cluster).owner)},
		{"kill -9 of an owner at a write of an erasure", killErasingOwner},
		{"SIGTERM and start", terminateNode},
		{"SIGSTOP of the leader past the lease", pauseNode(func(c *cluster, _ *rand.Rand) (*node, error) {
			return c.leader()
		})},
		{"SIGSTOP of an owner past the lease", pauseNode((*cluster).owner)},
		{"partition of a node, both ways", isolateNode((*cluster).follower)},
		{"partition of the leader while it serves", isolateNode(func(c *cluster, _ *rand.Rand) (*node, error) {
			return c.leader()
		})},
		{"partition one way", oneWay},
		{"partition between leader and follower", partitionLeaderFromFollower},
		{"slow fsync", slowSync},
		{"failing fsync", failingSync},
		{"full disk", fullDisk},
	}
}

type nodePicker func(*cluster, *rand.Rand) (*node, error)

func between(r *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(r.Int64N(int64(high-low)))
}

func killNode(pick nodePicker) func(context.Context, *cluster, *rand.Rand) error {
	return func(ctx context.Context, c *cluster, r *rand.Rand) error {
		n, err := pick(c, r)
		if err != nil {
			return err
		}

		n.expectedExit = "kill -9"
		n.kill()

		down := time.Duration(0)
		// Half of the time, keep the node down for a while, so that its sink leases may expire.
		if r.IntN(2) == 0 {
			down = between(r, time.Second, leaseTTL+2*time.Second)
		}
		select {
		case <-time.After(down):
		case <-ctx.Done():
		}
		n.start()
		return nil
	}
}

func terminateNode(ctx context.Context, c *cluster, r *rand.Rand) error {
	n := c.nodes[r.IntN(nodes)]
	n.expectedExit = "SIGTERM"
	err := n.stop()
	if err != nil {
		n.kill()
	}
	select {
	case <-time.After(between(r, 0, 2*time.Second)):
	case <-ctx.Done():
	}
	n.start()
	return err
}

func pauseNode(pick nodePicker) func(context.Context, *cluster, *rand.Rand) error {
	return func(ctx context.Context, c *cluster, r *rand.Rand) error {
		n, err := pick(c, r)
		if err != nil {
			return err
		}
		n.process().Signal(syscall.SIGSTOP)
		err = c.pause(ctx, between(r, leaseTTL+500*time.Millisecond, 2*leaseTTL+time.Second))
		n.process().Signal(syscall.SIGCONT)
		return err
	}
}

// partitionPairs cuts the connections between pairs of nodes for a while.
func partitionPairs(ctx context.Context, c *cluster, r *rand.Rand, pairs [][2]*node) error {
	var errs []error
	for _, p := range pairs {
		errs = append(errs, c.net.block(p[0].id, p[1].id))
	}
	errs = append(errs, c.pause(ctx, between(r, 3*time.Second, 8*time.Second)), c.net.heal())
	return errors.Join(errs...)
}

func isolateNode(pick nodePicker) func(context.Context, *cluster, *rand.Rand) error {
	return func(ctx context.Context, c *cluster, r *rand.Rand) error {
		n, err := pick(c, r)
		if err != nil {
			return err
		}
		var pairs [][2]*node
		for _, o := range c.others(n) {
			pairs = append(pairs, [2]*node{n, o}, [2]*node{o, n})
		}
		return partitionPairs(ctx, c, r, pairs)
	}
}

// oneWay lets a node send but not receive, or receive but not send.
func oneWay(ctx context.Context, c *cluster, r *rand.Rand) error {
	n, err := c.leader()
	if err == nil && r.IntN(2) == 0 {
		n, err = c.follower(r)
	}
	if err != nil {
		return err
	}
	dropInbound := r.IntN(2) == 0
	var pairs [][2]*node
	for _, o := range c.others(n) {
		if dropInbound {
			pairs = append(pairs, [2]*node{o, n})
		} else {
			pairs = append(pairs, [2]*node{n, o})
		}
	}
	return partitionPairs(ctx, c, r, pairs)
}

// partitionLeaderFromFollower cuts the connection between the leader and one follower. The third
// node reaches both.
func partitionLeaderFromFollower(ctx context.Context, c *cluster, r *rand.Rand) error {
	l, err := c.leader()
	if err != nil {
		return err
	}
	f := c.others(l)[r.IntN(nodes-1)]
	return partitionPairs(ctx, c, r, [][2]*node{{l, f}, {f, l}})
}

func slowSync(ctx context.Context, c *cluster, r *rand.Rand) error {
	n := c.nodes[r.IntN(nodes)]
	t := c.trace(n, fmt.Sprintf("delay_enter=%d", between(r, 50*time.Millisecond, 400*time.Millisecond).Microseconds()))
	err := c.pause(ctx, between(r, 4*time.Second, 8*time.Second))
	return errors.Join(err, t.detach())
}

// failingSync makes a node's fsync fail, and then restarts the node. The node must exit instead of
// retrying, because a second fsync could report success although the data is lost.
func failingSync(_ context.Context, c *cluster, r *rand.Rand) error {
	n := c.nodes[r.IntN(nodes)]
	n.expectedExit = "fsync fails"
	t := c.trace(n, "error=EIO")
	code, err := n.process().Wait(30 * time.Second)
	switch {
	case err != nil:
		err = fmt.Errorf("node %d keeps running while every fsync fails: %w", n.id, err)
		n.kill()
	case code != 1:
		err = fmt.Errorf("node %d ended with exit code %d after a failed fsync, want 1\n%s",
			n.id, code, n.lastLines(15))
	}
	t.p.Kill()
	n.start()
	return err
}

// fullDisk fills the small disk in one of two ways. If almost nothing is left, the node may exit,
// and cannot start until space is freed. If 64 to 192 MiB are left, which is less than the node's
// reserve, the node must keep running and reject pushes.
func fullDisk(ctx context.Context, c *cluster, r *rand.Rand) error {
	n := c.nodes[smallDiskNode-1]
	left := r.Int64N(256 << 10)
	if r.IntN(2) == 0 {
		left = 64<<20 + r.Int64N(128<<20)
	} else {
		n.expectedExit = "disk full"
	}
	if err := n.disk.fill(left); err != nil {
		return err
	}

	noticed, earliestEnd := false, time.Now().Add(between(r, 4*time.Second, 8*time.Second))
	var err error
	for limit := time.Now().Add(30 * time.Second); err == nil && ctx.Err() == nil && time.Now().Before(limit) &&
		(!noticed || time.Now().Before(earliestEnd)); {
		h, healthErr := n.health(c.clients.quick)
		noticed = noticed || n.exited() || (healthErr == nil && !h.Raft.StorageReady)
		err = c.pause(ctx, 100*time.Millisecond)
	}

	if err = errors.Join(err, n.disk.free()); err == nil && !noticed && ctx.Err() == nil {
		err = fmt.Errorf("node %d did not notice for 30 s that its disk has %d bytes left", n.id, left)
	}
	return err
}
