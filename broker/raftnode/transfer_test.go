package raftnode

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestStoppingLeaderFailsNoCommandOfFollowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)

		var clients sync.WaitGroup
		for _, id := range c.others(leader) {
			for i := range 50 {
				clients.Go(func() {
					time.Sleep(time.Duration(i%10) * time.Millisecond)
					if err := c.push(id, fmt.Sprint(id, "-", i)); err != nil {
						t.Errorf("node %s: %v", id, err)
					}
				})
			}
		}

		time.Sleep(5 * time.Millisecond)
		if err := c.nodes[leader].Close(); err != nil {
			t.Error(err)
		}
		clients.Wait()
	})
}

func TestCommandsDoNotWaitOnceTheQuorumIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		for _, id := range c.others(leader) {
			c.stop(id)
		}
		time.Sleep(2 * leaderWait)
		start := time.Now()
		if err := c.push(leader, "x"); !errors.Is(err, ErrNoLeader) || time.Since(start) > 0 {
			t.Errorf("got %v after %s", err, time.Since(start))
		}
	})
}
