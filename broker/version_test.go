package broker

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode"
)

func TestClusterVersionWaitsForEveryMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		c.configure = func(_ int, opts *Options) { opts.UpgradeInterval = time.Second }
		c.start(1, false)
		c.start(2, false)
		c.waitReady(1, 2)
		time.Sleep(3 * time.Second)
		newCommand := command.AppendUpgrade(nil, command.MaxClusterVersion)
		for id, b := range c.nodes {
			_, err := b.Propose(t.Context(), command.KindUpgrade, newCommand)
			if !errors.Is(err, raftnode.ErrUnknownCommand) {
				t.Errorf("node %d proposed a new kind of command while a member is down: %v", id, err)
			}
		}

		c.start(3, false)
		c.waitReady(3)
		time.Sleep(command.MaxClusterVersion * 2 * time.Second)
		c.propose(3, command.KindUpgrade, newCommand)
		c.requireSameState("upgraded", 1, 2, 3)
		c.stopAll()
		c.start(1, false)
		if got := c.nodes[1].State().ClusterVersion(); got != command.MaxClusterVersion {
			t.Errorf("cluster version %d after a restart, want %d", got, command.MaxClusterVersion)
		}
	})
}
