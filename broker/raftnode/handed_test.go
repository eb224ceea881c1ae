package raftnode

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/sinkapi"
)

// TestForwardToHungLeaderEndsAtElection checks a command that was forwarded to a leader that no
// longer answers. The caller is told that the outcome is unclear as soon as there is a new leader,
// not at its deadline. The next command succeeds.
func TestForwardToHungLeaderEndsAtElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		others := c.others(leader)
		for _, id := range c.ids() { // so that the streams are open
			if err := c.push(id, "before, from "+id); err != nil {
				t.Fatal(err)
			}
		}
		c.partition(leader, others, true)
		results := make(chan error, len(others))
		start := time.Now()
		for _, id := range others {
			go func() { results <- c.push(id, "at a node that stands still, from "+id) }()
		}
		for range others {
			if err := <-results; !errors.Is(err, sinkapi.ErrOutcomeUnknown) || time.Since(start) > 4*time.Second {
				t.Errorf("answered after %s: %v", time.Since(start), err)
			}
		}
		now := c.waitForLeader(others...)
		if err := c.push(now, "after"); err != nil {
			t.Error(err)
		}
		c.partition(leader, others, false)
		time.Sleep(2 * rpcTimeout)
		for _, id := range c.ids() {
			if err := c.push(id, "well again, from "+id); err != nil {
				t.Errorf("node %s: %v", id, err)
			}
		}
	})
}
