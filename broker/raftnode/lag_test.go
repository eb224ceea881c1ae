package raftnode

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// TestWipedNodeIsReportedAsLagging checks that the leader reports the true lag of a node that had
// everything and comes back with an empty, slow disk.
func TestWipedNodeIsReportedAsLagging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		for i := range 50 {
			if err := c.push(leader, fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
		}
		lost := c.others(leader)[0]
		time.Sleep(time.Second)
		c.stop(lost)
		c.stores[lost], c.states[lost] = newMemStore(), &fakeState{}
		release := c.stores[lost].blockWrites()
		c.start(lost, false)
		time.Sleep(5 * time.Second)
		if m, ok := findMember(c.nodes[leader].Membership(), int(lost[0]-'0')); !ok || !*m.Live || *m.Lag < 40 {
			t.Errorf("node %s has entry %d, live: %v, it lacks %d: it has lost its disk, and lacks more than 40",
				lost, *m.Matched, *m.Live, *m.Lag)
		}
		release()
		time.Sleep(15 * time.Second)
		if m, _ := findMember(c.nodes[leader].Membership(), int(lost[0]-'0')); *m.Lag > 2 {
			t.Errorf("it lacks %d entries after a while", *m.Lag)
		}
	})
}
