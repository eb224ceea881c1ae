package raftnode

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/sinkapi"
)

// TestALeaderThatStandsStill checks a command that was forwarded to a leader that no longer
// answers. The caller is told that the outcome is unclear as soon as there is a new leader, not at
// its deadline. The next command succeeds.
func TestALeaderThatStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.leader(c.ids()...)
		others := c.others(leader)
		for _, id := range c.ids() { // so that the streams are open
			if err := c.push(id, "before, from "+id); err != nil {
				t.Fatal(err)
			}
		}
		c.cut(leader, others, true)
		answers := make(chan error, len(others))
		began := time.Now()
		for _, id := range others {
			go func() { answers <- c.push(id, "at a node that stands still, from "+id) }()
		}
		for range others {
			if err := <-answers; !errors.Is(err, sinkapi.ErrOutcomeUnknown) || time.Since(began) > 4*time.Second {
				t.Errorf("answered after %s: %v", time.Since(began), err)
			}
		}
		now := c.leader(others...)
		if err := c.push(now, "after"); err != nil {
			t.Error(err)
		}
		c.cut(leader, others, false)
		time.Sleep(2 * callTimeout)
		for _, id := range c.ids() {
			if err := c.push(id, "well again, from "+id); err != nil {
				t.Errorf("node %s: %v", id, err)
			}
		}
	})
}
