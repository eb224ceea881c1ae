package broker

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/raftnode"
	"queen/internal/sinkadmin"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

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

		_, err := c.nodes[4].Confirm(t.Context(), sinkadmin.AnswerCopy)
		must(t, err)
		for _, id := range []int{4, 1} {
			requireText(t, bind(id, specOf("other elsewhere queen")), "s3://lake/queen belongs to the original")
			must(t, bind(id, own))
		}
		c.requireSameState("after the answer", 1, 4)
	})
}
