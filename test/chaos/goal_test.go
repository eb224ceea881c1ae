package chaos

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"queen/test/harness"
)

// Whatever happens to one node, clients of the other two can push again within goalLimit, the status
// names the node and a remedy, and the lake keeps advancing.
const (
	goalLimit = 30 * time.Second
	// On a slow leader a window takes 30 s, and the faults of the bucket go on meanwhile.
	lakeLimit = 2 * time.Minute
	// minSickTime keeps a fault in place for longer than a node counts as caught up, which is 10 s.
	minSickTime = 15 * time.Second
	probeQueue  = "probe" // not mirrored, and not audited
)

// sickNode is a node with a fault, and a client for each of the other two nodes.
type sickNode struct {
	*node
	c          *cluster
	busyQueues []string // the mirrored queues that get records during the fault
	stopProbes func()
	renewFault func() error // injects the fault again if it has ended by itself; may be nil

	mu         sync.Mutex
	lastSent   map[int]time.Time // by node: when the last acknowledged push was sent
	lastAck    map[int]time.Time
	longestGap time.Duration // between two acknowledgements of the same node
}

// watchSickNode starts the clients. Call it just before the fault begins.
func watchSickNode(c *cluster, n *node) *sickNode {
	s := &sickNode{node: n, c: c, lastSent: map[int]time.Time{}, lastAck: map[int]time.Time{}}
	s.busyQueues = append(queues(), kafkaTopic)
	ctx, cancel := context.WithCancel(context.Background())
	var probes sync.WaitGroup
	for _, other := range c.others(n) {
		s.lastAck[other.id] = time.Now()
	}
	for _, other := range c.others(n) {
		probes.Go(func() { s.probe(ctx, other) })
	}
	s.stopProbes = func() {
		cancel()
		probes.Wait()
	}
	return s
}

// probe pushes to one node until ctx ends.
func (s *sickNode) probe(ctx context.Context, to *node) {
	httpClient := client(pushTimeout)
	// The push needs several packets, even when it is compressed.
	payload := `"`
	for len(payload) < 4096 {
		payload += rand.Text()
	}
	body := harness.PushBody([]harness.Item{{Queue: probeQueue, Partition: "p", Payload: payload + `"`}})

	for ; ctx.Err() == nil; wait(ctx, 200*time.Millisecond) {
		sent := time.Now()
		if status, _, err := post(httpClient, to.url+"/api/v1/push", body); err != nil || status != http.StatusCreated {
			continue
		}

		s.mu.Lock()
		s.longestGap = max(s.longestGap, time.Since(s.lastAck[to.id]))
		s.lastSent[to.id] = sent
		s.lastAck[to.id] = time.Now()
		s.mu.Unlock()
	}
}

// stop ends the clients, and returns an error if a client could not push for goalLimit.
func (s *sickNode) stop() error {
	s.stopProbes()
	for _, at := range s.lastAck {
		s.longestGap = max(s.longestGap, time.Since(at))
	}
	s.t.Logf("  node %d: clients of the others waited at most %.1f s", s.id, s.longestGap.Seconds())
	if s.longestGap > goalLimit {
		return fmt.Errorf("a client of a node other than %d could not push for %s", s.id, s.longestGap)
	}
	return nil
}

// checkGoal checks the goal for a fault that has just begun. The status must give one of the causes.
func (s *sickNode) checkGoal(causes ...string) error {
	start := time.Now()
	err := poll(goalLimit, func() error { return s.checkStatus(causes...) })
	if err != nil {
		return errors.Join(err, s.checkProgress())
	}
	s.t.Logf("  node %d: in the status after %.1f s", s.id, time.Since(start).Seconds())
	<-time.After(minSickTime - time.Since(start))
	if err := s.checkProgress(); err != nil {
		return err
	}
	return poll(goalLimit, func() error { return s.checkStatus(causes...) }) // the status must not forget
}

// checkStatus checks that both other nodes name the sick node, with one of the causes and a remedy.
func (s *sickNode) checkStatus(causes ...string) error {
	type problem struct {
		Cause, Advice string
		Nodes         []int
	}
	if s.renewFault != nil {
		if err := s.renewFault(); err != nil {
			return err
		}
	}
	for _, other := range s.c.others(s.node) {
		var status struct{ Problems []problem }
		if _, err := other.get(s.c.clients.slow, "/api/v1/console/overview", &status); err != nil {
			return fmt.Errorf("the status of node %d: %w", other.id, err)
		}
		if !slices.ContainsFunc(status.Problems, func(p problem) bool {
			return slices.Contains(causes, p.Cause) && slices.Equal(p.Nodes, []int{s.id}) && p.Advice != ""
		}) {
			return fmt.Errorf("the status of node %d does not name node %d for one of %q: %.40v",
				other.id, s.id, causes, status.Problems)
		}
	}
	return nil
}

// checkProgress waits until both other nodes have acknowledged a new push, and every queue has
// committed two more windows. The first window may have been uploaded before the fault.
func (s *sickNode) checkProgress() error {
	start := time.Now()
	others := s.c.others(s.node)
	err := poll(goalLimit, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, other := range others {
			if s.lastSent[other.id].Before(start) {
				return fmt.Errorf("node %d acknowledges no push while node %d is sick", other.id, s.id)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	var first []commitPointer
	err = poll(lakeLimit, func() error {
		now, err := s.c.commitPointers(others[0], s.busyQueues...)
		if err != nil {
			return err
		}
		if first == nil {
			first = now
		}

		var errs []error
		for i, queue := range s.busyQueues {
			if now[i].K < first[i].K+2 {
				errs = append(errs, fmt.Errorf("%s went from window %d to %d", queue, first[i].K, now[i].K))
			}
		}
		return errors.Join(errs...)
	})
	if err != nil {
		return fmt.Errorf("the lake stands still while node %d is sick: %w\n%s", s.id, err, s.c.describeSinks())
	}

	s.t.Logf("  node %d: every queue had two more windows after %.1f s", s.id, time.Since(start).Seconds())
	return nil
}

// poll calls check until it returns nil. After limit, poll returns the last error.
func poll(limit time.Duration, check func() error) error {
	for deadline := time.Now().Add(limit); ; <-time.After(250 * time.Millisecond) {
		err := check()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("after %s: %w", limit, err)
		}
	}
}
