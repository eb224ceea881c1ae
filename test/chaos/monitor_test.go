package chaos

import (
	"context"
	"sync"
	"time"
)

// monitor watches the nodes during the whole run, to learn which node leads and which node owns
// each queue.
type monitor struct {
	c *cluster

	mu           sync.Mutex
	lastLeaderAt time.Time     // when there was last a leader
	longest      time.Duration // longest time without a leader
	leaders      int           // how often another node became the leader
	leader       int
	owners       map[string]int // queue -> node

}

func newMonitor(c *cluster) *monitor {
	return &monitor{c: c, owners: map[string]int{}}
}

// run observes the nodes until ctx ends.
func (w *monitor) run(ctx context.Context) {
	w.mu.Lock()
	w.lastLeaderAt = time.Now() // the set-up before this is no time without a leader
	w.mu.Unlock()

	var group sync.WaitGroup
	defer group.Wait()
	for _, n := range w.c.nodes {
		group.Go(func() { w.follow(ctx, n) })
	}
	for ctx.Err() == nil {
		w.mu.Lock()
		w.longest = max(w.longest, time.Since(w.lastLeaderAt))
		w.mu.Unlock()
		wait(ctx, 50*time.Millisecond)
	}
}

// follow observes one node.
func (w *monitor) follow(ctx context.Context, n *node) {
	httpClient := client(400 * time.Millisecond)
	for i := 0; ctx.Err() == nil; i++ {
		if h, err := n.health(httpClient); err == nil && h.isLeader() {
			w.observeLeader(n.id)
		}
		if i%3 == 0 {
			if statuses, err := n.queueStatuses(httpClient); err == nil {
				w.observeQueues(n.id, statuses)
			}
		}
		wait(ctx, w.c.profile.watchEvery)
	}
}

func (w *monitor) observeLeader(id int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.longest, w.lastLeaderAt = max(w.longest, time.Since(w.lastLeaderAt)), time.Now()
	if w.leader != id {
		w.leader = id
		w.leaders++
	}
}

// leaderChanges returns how often the leader has changed so far.
func (w *monitor) leaderChanges() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.leaders-1, 0)
}

func (w *monitor) observeQueues(id int, statuses []queueStatus) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range statuses {
		if r.OwnedHere {
			w.owners[r.Name] = id
		}
	}
}

// takeovers returns how often a node took a queue that another node, or an earlier process, had
// owned.
func (c *cluster) takeovers() int {
	count := -len(mirroredQueues()) - len(agedQueues())
	if c.erasures != nil {
		count -= int(c.erasures.newQueues.Load())
	}
	for _, n := range c.nodes {
		for _, p := range n.processes() {
			count += p.Count(" this node owns the queue ")
		}
	}
	return count
}

// owns returns the number of queues that the node owned when it was last seen.
func (w *monitor) owns(id int) (count int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, owner := range w.owners {
		if owner == id {
			count++
		}
	}
	return count
}
