package raftnode

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
)

func TestElectionIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		followers := c.others(leader)
		outage := c.nodes[followers[0]].Outage()

		c.partition(leader, followers, true)
		select {
		case <-outage:
			t.Error("a follower reports an outage")
		case <-c.nodes[leader].Outage():
		}
		select {
		case <-outage:
			t.Error("a follower reports an outage")
		case <-time.After(outageAfter):
		}
	})
}

func TestOutageOfAFollowerEndsItsCommandsAndLastsUntilItHasALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		id := c.others(c.waitForLeader(c.ids()...))[0]
		follower := c.nodes[id]
		if err := c.push(id, "opens the stream to the leader"); err != nil {
			t.Fatal(err)
		}

		c.partition(id, c.others(id), true)
		start := time.Now()
		_, err := follower.Propose(t.Context(), command.KindPush, []byte("is lost on the way"))
		if !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("got %v", err)
		}

		<-follower.Outage()
		// raft needs up to 3 s to notice that the leader is silent.
		if waited := time.Since(start); waited < outageAfter || waited > outageAfter+3*time.Second {
			t.Errorf("the command and the wait for the outage took %s", waited)
		}

		c.partition(id, c.others(id), false)
		time.Sleep(2 * rpcTimeout)
		select {
		case <-follower.Outage():
			t.Error("the outage continues although there is a leader")
		default:
		}
	})
}
