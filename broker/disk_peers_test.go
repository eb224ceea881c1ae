package broker

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/datadir/diskspace"
	"queen/broker/raftnode"
	"queen/stages/record"
)

// spaceCluster is a cluster of three nodes that report whatever free space a test sets.
type spaceCluster struct {
	*testCluster
	space  map[int]*reportingFS
	logs   map[int]*lockedBuffer
	pushed uint64
}

func startSpaceCluster(t *testing.T) *spaceCluster {
	c := &spaceCluster{testCluster: newCluster(t, 3), space: map[int]*reportingFS{}, logs: map[int]*lockedBuffer{}}
	c.configure = func(id int, opts *Options) {
		if c.space[id] == nil {
			c.space[id] = &reportingFS{FS: opts.FS}
			c.space[id].free.Store(roomyDisk)
			c.logs[id] = &lockedBuffer{}
		}
		opts.FS = c.space[id]
		opts.DiskReserve = testReserve
		opts.Log = zerolog.New(c.logs[id])
	}
	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	c.waitReady(1, 2, 3)
	return c
}

// roles returns the IDs of the leader and of its two followers. The tests give the follower "small"
// a small disk.
func (c *spaceCluster) roles() (leader, follower, small int) {
	leader, err := strconv.Atoi(c.nodes[1].Status().Leader)
	must(c.t, err)
	return leader, leader%3 + 1, (leader+1)%3 + 1
}

// setFree sets the free space of a node, and waits until the other nodes know it.
func (c *spaceCluster) setFree(id int, bytes uint64) {
	c.space[id].free.Store(bytes)
	time.Sleep(2 * diskspace.PollInterval)
}

func (c *spaceCluster) tryPush(via, size int) error {
	c.pushed++
	_, err := push(c.t.Context(), c.nodes[via], "orders", "p", c.pushed, 1, size)
	return err
}

func (c *spaceCluster) requireFull(err error, node int) {
	c.t.Helper()
	full, ok := errors.AsType[*raftnode.DiskFullError](err)
	if !ok || full.Node != strconv.Itoa(node) {
		c.t.Fatalf("want a full disk on node %d, got error %v", node, err)
	}
}

func TestFullFollowerStopsPushesButNotDeletes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		leader, follower, small := c.roles()
		must(t, c.tryPush(leader, 10))

		// The other follower gets no space reports from the small node. So the leader has to reject
		// the pushes that this follower forwards.
		c.net.Cut(testMember(follower).Raft, testMember(small).Raft, true)
		c.setFree(small, testReserve-1)
		for via := 1; via <= 3; via++ {
			c.requireFull(c.tryPush(via, 10), small)
		}
		if log := c.logs[leader].String(); !strings.Contains(log, `"level":"error","node":"`+strconv.Itoa(small)) {
			t.Errorf("the leader's log does not name node %d:\n%s", small, log)
		}

		tenant := record.DefaultTenant
		create := &command.Configure{Tenant: tenant, Queue: "new"}
		_, err := c.nodes[leader].Propose(t.Context(), command.KindConfigure, create.Append(nil))
		c.requireFull(err, small)

		c.propose(follower, command.KindDelete, command.Delete{Tenant: tenant, Queue: "orders"}.Append(nil))
		c.setFree(small, roomyDisk)
		must(t, c.tryPush(follower, 10))
	})
}

func TestNewLeaderKnowsOfAFullFollowerAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		leader, follower, small := c.roles()
		c.setFree(small, testReserve-1)
		c.stop(leader) // hands over the leadership
		c.requireFull(c.tryPush(follower, 10), small)
	})
}

func TestUnreachableFollowerDoesNotBlockPushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		leader, _, small := c.roles()
		c.setFree(small, testReserve-1)
		c.requireFull(c.tryPush(leader, 10), small)
		c.isolate(small, true)
		time.Sleep((diskspace.MaxMissedPolls + 2) * diskspace.PollInterval)
		must(t, c.tryPush(leader, 10))
	})
}

func TestEntriesThatAFollowerLacksCountAgainstItsRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		leader, follower, small := c.roles()
		c.setFree(small, testReserve+50<<10)
		// The small node gets no more entries, but still reports its room to the follower.
		c.net.Cut(testMember(leader).Raft, testMember(small).Raft, true)
		for range 3 { // each push takes 20 KiB: 10 in the raft log and 10 in a segment
			must(t, c.tryPush(follower, 10<<10))
		}
		c.requireFull(c.tryPush(follower, 10), small)

		c.net.Cut(testMember(leader).Raft, testMember(small).Raft, false)
		time.Sleep(15 * time.Second) // raft's longest pause between attempts is about 10 s
		must(t, c.tryPush(follower, 10))
	})
}

func TestSnapshotThatDoesNotFitIsRefusedAndBlocksNoPushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		c.makeNode3Lag()
		c.space[3].free.Store(2 << 10)
		c.start(3, false)
		c.restartOnRequest(3, false)
		time.Sleep(20 * time.Second)
		if why := c.nodes[3].Status().Suspended; len(c.restarts) > 0 || !strings.Contains(why, "no space left") {
			t.Fatalf("node 3 has stored a snapshot that is larger than its free space, or says %q", why)
		}
		_, err := push(t.Context(), c.nodes[1], "other", "p", 0, 1, 10)
		must(t, err)
		c.space[3].free.Store(roomyDisk)
		c.catchUpNode3("with a larger disk")
	})
}

func TestNodeThatReturnsAfterTheLogWasTruncatedDelaysNoPush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSpaceCluster(t)
		defer c.stopAll()
		c.makeNode3Lag()
		c.space[3].free.Store(testReserve + 1<<10) // less room than the missed entries need
		c.start(3, false)
		for range 20 {
			time.Sleep(diskspace.PollInterval / 2)
			start := time.Now()
			_, err := push(t.Context(), c.nodes[1], "other", "p", 0, 1, 10)
			if waited := time.Since(start); err != nil || waited >= diskspace.PollInterval {
				t.Fatalf("a push took %s: %v", waited, err)
			}
		}
	})
}
