package broker

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

func (c *testCluster) requireVoters(id int, want ...int) {
	c.t.Helper()
	if got := c.nodes[id].Node().Membership().Voters; !slices.Equal(got, want) {
		c.t.Fatalf("node %d has the voters %v, want %v", id, got, want)
	}
}

// Node 1 is recovered as a cluster of its own. Then nodes 2 and 3 come back, and elect a leader
// with a longer log and a higher term. That leader must not affect node 1.
func TestOldMajorityCannotReachRecoveredNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		c.pushRange(0, 3)
		time.Sleep(time.Second)

		c.stopAll()
		c.configure = func(id int, opts *Options) { opts.ForceRecover = id == 1 }
		c.start(1, false)
		c.pushRange(3, 1)

		for round := range uint64(3) {
			c.start(2, false)
			c.start(3, false)
			c.push(2, "old", 100+round, 1, 10)
			time.Sleep(time.Second)
			c.stop(2)
			c.stop(3)
		}

		c.requireVoters(1, 1)
		c.pushRange(4, 1)
		c.waitSameAppends(5, 1)
	})
}

// ForceRecover acts only if the previous start did not have it. Node 1 first starts with the option
// on an empty disk, as after a disk replacement. A restart that still has the option must not
// recover the node.
func TestForceRecoverActsOnlyWhenNewlySet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		force := true
		c.configure = func(id int, opts *Options) { opts.ForceRecover = force && id == 1 }
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		c.pushRange(0, 3)

		for _, force = range []bool{true, false} {
			c.stopAll()
			c.start(1, false)
			c.requireVoters(1, 1, 2, 3)
		}

		c.stop(1)
		force = true
		c.start(1, false)
		c.requireVoters(1, 1)
		c.waitSameAppends(3, 1)
	})
}

func TestPowerLossDuringRecoveryLosesNothing(t *testing.T) {
	t.Parallel()
	c := newCrashRecorder(testSeed(t))
	c.captureEveryWrite(false)
	opts := memoryOptions(errorfs.Wrap(c.disk, c), c.wal, func(err error) { t.Error("fatal:", err) })
	b := startBroker(t, opts)
	must(t, pushAndRecord(t.Context(), b, c, 0, 12))
	must(t, b.Close())

	// pebble is about to open, and cannot survive losing only a part of its unsynced files.
	c.allOrNothing = func() bool { return true }
	c.captureEveryWrite(true)
	opts.ForceRecover = true
	b = startBroker(t, opts)
	c.captureEveryWrite(false)
	if _, recovered := b.State().RecoveryID(); !recovered {
		t.Error("there was no recovery")
	}

	must(t, b.Close())
	c.verifyImages(t, 60)
}

// Node 4 joins the recovered cluster from a snapshot, and takes the answer as a follower.
func TestRecoveredClusterIsUnconfirmedOnEveryNodeUntilItIsAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		defer c.stopAll()
		c.waitReady(1, 2, 3)
		original, own := specOf("default e queen"), specOf("default e drill")
		must(t, c.nodes[1].RegisterSink(t.Context(), record.DefaultTenant, original))

		c.stopAll()
		c.configure = func(id int, opts *Options) { opts.ForceRecover = id == 1 }
		c.start(1, false)
		c.stop(1)
		c.start(1, false)
		c.waitReady(1)

		c.start(4, true)
		c.changeMembers(1, raftnode.Change{
			Op: raftnode.OpAdd, IDs: []int{4}, Raft: testMember(4).Raft, HTTP: testMember(4).HTTP,
		})
		c.installSnapshot(4, true)

		bind := func(id int, spec sinkapi.SinkSpec) error {
			req := sinkstate.BindRequest{Spec: spec, Instance: "node", TTL: time.Minute, Starting: true}
			_, err := c.nodes[id].Binder(record.DefaultTenant).Bind(t.Context(), req)
			return err
		}
		for _, id := range []int{1, 4} {
			if err := bind(id, original); !errors.Is(err, sinkstate.ErrUnconfirmed) {
				t.Errorf("the sink of node %d may run: %v", id, err)
			}
		}

		_, err := c.nodes[4].Confirm(t.Context(), protocol.AnswerCopy)
		must(t, err)
		for _, id := range []int{4, 1} {
			requireText(t, bind(id, specOf("other elsewhere queen")), "s3://lake/queen belongs to the original")
			must(t, bind(id, own))
		}
		c.requireSameState("after the answer", 1, 4)
	})
}

func TestAnswerCanBeRepeatedIfTheLeaderStepsDownMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1)
		defer c.stopAll()
		c.waitReady(1)
		must(t, c.nodes[1].RegisterSink(t.Context(), record.DefaultTenant, specOf("default e queen")))
		c.stop(1)
		c.configure = func(id int, opts *Options) { opts.ForceRecover = id == 1 }
		c.start(1, false)
		c.waitReady(1)

		c.start(2, true)
		c.changeMembers(1, raftnode.Change{
			Op: raftnode.OpAdd, IDs: []int{2}, Raft: testMember(2).Raft, HTTP: testMember(2).HTTP,
		})
		c.installSnapshot(2, true)
		time.Sleep(2 * time.Second)
		c.changeMembers(1, raftnode.Change{Op: raftnode.OpPromote, IDs: []int{2}})

		c.isolate(1, true)
		_, err := c.nodes[1].Confirm(t.Context(), protocol.AnswerOriginalStopped)
		if !errors.Is(err, sinkapi.ErrOutcomeUnknown) {
			t.Fatalf("a leader without a majority: %v", err)
		}

		// Node 1 has the longer log, so it wins the election, and commits the first answer.
		c.isolate(1, false)
		c.leader()
		resp, err := c.nodes[2].Confirm(t.Context(), protocol.AnswerOriginalStopped)
		if err != nil || !resp.Repeated || c.nodes[2].State().Recovery().Unconfirmed() {
			t.Errorf("the second answer: %+v, %v", resp, err)
		}
	})
}
