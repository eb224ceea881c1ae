package broker

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/raftnode/raftlog"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/rounds"
)

// Nodes 1 and 2 return to old copies of their disks. The restarts decide which history has the higher
// terms, and so whether node 3 follows or leads. Without any, both histories have the same term.
func TestNodeStopsIfTheLeaderHasAnotherHistory(t *testing.T) {
	rounds.Slow(t)
	for _, truncated := range []bool{false, true} {
		for _, restarts := range [][2]int{{0, 3}, {3, 0}, {0, 0}}[:rounds.Of(3, 2)] {
			t.Run(fmt.Sprintf("truncated=%v, restarts=%d", truncated, restarts), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testRollback(t, truncated, restarts[0], restarts[1]) })
			})
		}
	}
}

func testRollback(t *testing.T, truncated bool, restartsBefore, restartsAfter int) {
	c := startCluster(t, 3)
	defer c.stopAll()

	restart := func(ids ...int) {
		c.stopAll()
		for _, id := range ids {
			c.start(id, false)
		}
		c.waitReady(ids...)
	}

	c.waitReady(1, 2, 3)
	c.pushRange(0, 5)
	c.waitSameAppends(5, 1, 2, 3)
	c.stopAll()

	disks, wals := map[int]*crashdisk.FS{}, map[int]*crashwal.FS{}
	for id := 1; id <= 2; id++ {
		random := rand.New(rand.NewPCG(1, 1))
		disks[id] = c.disks[id].CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: random})
		wals[id] = c.wals[id].CrashClone(100, random, nil)
	}

	restart(1, 2, 3)
	c.pushRange(5, 100)
	for range restartsBefore {
		restart(1, 2, 3)
	}
	c.waitSameAppends(105, 1, 2, 3)
	if truncated {
		must(t, c.nodes[3].takeSnapshot())
	}
	c.stopAll()

	var fatal firstError
	var stopped atomic.Int64
	c.configure = func(id int, opts *Options) {
		opts.Fatal = func(err error) {
			fatal.set(err)
			stopped.Store(int64(id))
		}
	}

	for id := 1; id <= 2; id++ {
		c.disks[id], c.wals[id] = disks[id], wals[id]
	}
	for range 1 + restartsAfter {
		restart(1, 2)
	}
	c.pushRange(1000, 1)
	c.waitSameAppends(6, 1, 2)

	c.start(3, false)
	for range 30 {
		time.Sleep(time.Second)
		for len(c.restarts) > 0 {
			id := <-c.restarts
			if c.nodes[id].Status().Suspended != "" {
				t.Fatalf("node %d has accepted a snapshot", id)
			}
			c.stop(id)
			c.start(id, false)
		}
	}

	if err := fatal.get(); !errors.Is(err, raftlog.ErrDiverged) {
		for id := 1; id <= 3; id++ {
			t.Logf("node %d: %+v", id, c.nodes[id].Status())
		}
		t.Fatalf("the first node has stopped with %v", err)
	}

	c.stop(2)
	for _, id := range []int{1, 3} {
		if _, err := push(t.Context(), c.nodes[id], "orders", "p", 1<<20, 1, 10); err == nil {
			t.Errorf("node %d has acknowledged a push that is on one disk", id)
		}
	}
	if c.nodes[1].Status().Suspended == "" {
		c.waitSameAppends(6, 1)
	}
	c.waitSameAppends(105, 3)

	// A node that has stopped starts again only for a recovery.
	c.stopAll()
	id := int(stopped.Load())
	b, err := New(c.options(id, false))
	must(t, err)
	if err := b.Open(t.Context()); !errors.Is(err, raftlog.ErrDiverged) {
		t.Errorf("node %d starts again: %v", id, errors.Join(err, b.Close()))
	}

	c.configure = func(_ int, opts *Options) { opts.ForceRecover = true }
	restart(id)
	c.waitSameAppends(map[int]int{1: 6, 2: 6, 3: 105}[id], id)
}
