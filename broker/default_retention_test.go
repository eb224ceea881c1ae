package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// defaultsCluster is a new cluster of three nodes whose settings have a default retention.
type defaultsCluster struct {
	*testCluster
	seconds map[int]int64 // by node, for its next start
}

func startDefaultsCluster(t *testing.T, seconds map[int]int64) defaultsCluster {
	c := defaultsCluster{testCluster: newCluster(t, 3), seconds: seconds}
	c.configure = func(id int, opts *Options) { opts.DefaultRetention.Seconds = seconds[id] }
	for id := 1; id <= 3; id++ {
		c.start(id, false)
	}
	c.waitReady(1, 2, 3)
	return c
}

// restartWith restarts a node with another default, and does what a node does before it serves.
func (c defaultsCluster) restartWith(id int, seconds int64) {
	c.t.Helper()
	c.stop(id)
	c.seconds[id] = seconds
	c.start(id, false)
	c.waitReady(id)
	must(c.t, c.nodes[id].SyncDefaultRetention(c.t.Context()))
}

// requireNewQueueGets creates a queue with a push through a node, and checks its retentionSeconds.
func (c defaultsCluster) requireNewQueueGets(id int, queue string, want int64) {
	c.t.Helper()
	mustPush(c.t, c.nodes[id], queue, "p", 0, 1)
	must(c.t, c.nodes[id].CatchUp(c.t.Context()))
	must(c.t, c.nodes[id].State().Read(func(r *state.Reader) error {
		meta, found := r.Queue(record.DefaultTenant, queue)
		if got := meta.Int(command.OptRetentionSeconds); !found || got != want {
			c.t.Errorf("queue %q has retentionSeconds=%d, want %d", queue, got, want)
		}
		return nil
	}))
}

func TestDefaultRetentionInANewCluster(t *testing.T) {
	for name, seconds := range map[string]map[int]int64{
		"all agree":                    {1: 600, 2: 600, 3: 600},
		"the first to serve differs":   {1: 600, 2: 600, 3: 10},
		"the first to serve has none":  {1: 600, 2: 600},
		"only the first has a default": {3: 10},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startDefaultsCluster(t, seconds)
				defer c.stopAll()
				must(t, c.nodes[3].SyncDefaultRetention(t.Context()))
				c.requireNewQueueGets(3, "first", seconds[1])
			})
		})
	}
}

func TestDefaultRetentionNeedsAMajorityOfTheVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startDefaultsCluster(t, map[int]int64{1: 600, 2: 600, 3: 600, 4: 10})
		defer c.stopAll()
		must(t, c.nodes[1].SyncDefaultRetention(t.Context()))

		c.restartWith(3, 10)
		c.requireNewQueueGets(3, "one-odd-node", 600)

		c.stop(1)
		c.restartWith(3, 10)
		c.requireNewQueueGets(3, "one-odd-node-and-one-down", 600)
		c.start(1, false)
		c.waitReady(1)

		c.start(4, true)
		must(t, c.nodes[4].SyncDefaultRetention(t.Context()))
		c.changeMembers(1, raftnode.Change{
			Op: raftnode.OpAdd, IDs: []int{4}, Raft: testMember(4).Raft, HTTP: testMember(4).HTTP,
		})
		c.waitReady(4)
		must(t, c.nodes[4].SyncDefaultRetention(t.Context()))
		time.Sleep(2 * defaultRetentionInterval)
		c.requireNewQueueGets(4, "an-odd-learner-too", 600)

		c.restartWith(2, 10)
		c.requireNewQueueGets(2, "two-of-three", 10)
	})
}

func TestDefaultRetentionFollowsAMajorityThatNoStartHasSeen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startDefaultsCluster(t, map[int]int64{3: 600})
		defer c.stopAll()
		c.isolate(3, true)
		c.restartWith(2, 600)
		c.requireNewQueueGets(2, "cut-off", 0)

		c.isolate(3, false)
		time.Sleep(2 * defaultRetentionInterval)
		c.requireNewQueueGets(2, "connected", 600)
	})
}

func TestShorterWaitForASinkNeedsAMajorityOfTheVoters(t *testing.T) {
	const short, usual, long = record.Micros(67e6), record.Micros(665e6), record.Micros(7265e6)
	synctest.Test(t, func(t *testing.T) {
		waits := map[int]record.Micros{1: usual, 2: usual, 3: short}
		c := newCluster(t, 3)
		c.configure = func(id int, opts *Options) {
			if waits[id] > 0 {
				opts.SinkWait = raftnode.SinkWait{Sink: "lake", Wait: waits[id]}
			}
		}
		for id := 1; id <= 3; id++ {
			c.start(id, false)
		}
		defer c.stopAll()
		c.waitReady(1, 2, 3)

		restart := func(id int, wait record.Micros) {
			c.stop(id)
			waits[id] = wait
			c.start(id, false)
			c.waitReady(id)
		}

		requireBinding := func(step string, id int, want record.Micros) {
			t.Helper()
			spec := sinkapi.SinkSpec{Name: "lake", Endpoint: "http://s3", Lake: "s3://b/p", All: true, Wait: waits[id]}
			must(t, c.nodes[id].RegisterSink(t.Context(), record.DefaultTenant, spec))
			binding, err := c.nodes[id].Binder(record.DefaultTenant).Bind(t.Context(),
				sinkstate.BindRequest{Spec: spec, Instance: "node", TTL: time.Minute, Starting: true})
			if err != nil || binding.Wait != want {
				t.Fatalf("%s: retention waits for %d µs, want %d: %v", step, binding.Wait, want, err)
			}
		}

		requireBinding("the odd node registers first", 3, usual)
		c.stop(1)
		restart(3, short)
		requireBinding("one voter is down", 3, usual)

		waits[1] = 0
		c.start(1, false)
		c.waitReady(1)
		requireBinding("one voter has no sink", 3, usual)

		restart(1, short)
		requireBinding("two of three", 1, short)
		restart(2, long)
		requireBinding("one node needs a longer wait", 2, long)
	})
}
