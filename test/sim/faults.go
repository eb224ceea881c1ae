package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"queen/broker/raftnode"
	"queen/internal/testutil/fakes3"
)

// fault is a kind of injectable fault.
type fault struct {
	name   string
	inject func(sim *simulation, ctx context.Context, m *machine)
}

// faults lists every kind of fault.
var faults = append(aheadFaults(), []fault{
	{name: "crash", inject: func(sim *simulation, _ context.Context, m *machine) {
		m.withLifecycleLock(func() {
			m.crash([]int{0, 100, 50, 0}[sim.randInt(4)])
			time.Sleep(sim.randDuration(0, 8*time.Second))
			m.start()
		})
	}},
	{name: "stop", inject: func(sim *simulation, _ context.Context, m *machine) {
		m.restart(sim.randInt(2) == 0, 0, 20*time.Second)
	}},
	// long enough for the log to be truncated
	{name: "away", inject: func(sim *simulation, _ context.Context, m *machine) {
		m.restart(true, 20*time.Second, 60*time.Second)
		sim.count("long downtime")
	}},
	{name: "partition", inject: func(sim *simulation, _ context.Context, m *machine) {
		sim.partition(m.id, sim.randInt(2) == 0, sim.randDuration(500*time.Millisecond, 12*time.Second))
	}},
	{name: "clock", inject: func(sim *simulation, _ context.Context, m *machine) {
		m.setClockOffset([]time.Duration{time.Hour, -time.Hour, 9 * time.Second, -9 * time.Second, 0}[sim.randInt(5)])
	}},
	// A stall may outlast the lease TTL, so that other nodes take over the queues.
	{name: "stall", inject: func(sim *simulation, _ context.Context, m *machine) {
		if proc := m.running(); proc != nil {
			proc.stall(sim.randDuration(2*time.Second, 9*time.Second))
		}
	}},
	{name: "bucket", inject: func(sim *simulation, _ context.Context, _ *machine) {
		sim.injectBucketFault(sim.randDuration(500*time.Millisecond, 15*time.Second))
	}},
	{name: "deaf", inject: func(sim *simulation, _ context.Context, _ *machine) {
		sim.s3.SetBlackhole(true)
		time.Sleep(sim.randDuration(500*time.Millisecond, 10*time.Second))
		sim.s3.SetBlackhole(false)
		sim.count("bucket unresponsive")
	}},
	{name: "blackout", inject: func(sim *simulation, _ context.Context, _ *machine) {
		sim.blackout()
		sim.count("power loss everywhere")
	}},
	{name: "outage", inject: func(sim *simulation, _ context.Context, _ *machine) {
		sim.outage(fakes3.Rule{Status: 503, Code: "SlowDown"})
	}},
	// Data objects are stored, but manifest uploads fail.
	{name: "manifests", inject: func(sim *simulation, _ context.Context, _ *machine) {
		sim.outage(fakes3.Rule{Op: "put", Key: "*.json", Status: 503, Code: "SlowDown"})
	}},
	// One kind of a table's files is stored without a response, or late, while a sink stalls.
	{name: "tables", inject: func(sim *simulation, _ context.Context, m *machine) {
		rule := fakes3.Rule{Op: "put", Disconnect: fakes3.BeforeResponse}
		if sim.randInt(2) == 0 {
			rule = fakes3.Rule{Op: "put", Delay: 8 * time.Second, SkipEvery: 2}
		}
		rule.Key = []string{"m-*.avro", "snap-*.avro", "v*.metadata.json", "version-hint.text"}[sim.randInt(4)]
		sim.s3.Script(rule)
		time.Sleep(sim.randDuration(time.Second, 5*time.Second))
		if proc := m.running(); proc != nil {
			proc.stall(sim.randDuration(4*time.Second, 9*time.Second))
		}
		sim.resetBucket()
	}},
	{name: "voters", inject: func(sim *simulation, ctx context.Context, m *machine) {
		rest := slices.DeleteFunc([]int{1, 2, 3}, func(id int) bool { return id == m.id })
		sim.changeVoters(ctx, rest)
		time.Sleep(sim.randDuration(time.Second, 15*time.Second))
		sim.changeVoters(ctx, []int{1, 2, 3})
	}},
}...)

// defaultFaultMix weights the kinds by repetition. Outages are rare because they take up much of a
// run.
const defaultFaultMix = "crash,crash,crash,crash,crash,crash,stop,stop,stop,away,away,away," +
	"partition,partition,partition,clock,clock,clock,stall,stall,stall,bucket,bucket,bucket," +
	"deaf,deaf,deaf,blackout,blackout,blackout,outage,manifests,voters,voters,voters," +
	"ahead-retention,ahead-delete,ahead-lease"

// parseFaultMix parses a comma-separated list of kinds. A kind listed twice is twice as likely.
func parseFaultMix(list string) (chosen []fault, err error) {
	for name := range strings.SplitSeq(list, ",") {
		i := slices.IndexFunc(faults, func(f fault) bool { return f.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown fault kind %q", name)
		}
		chosen = append(chosen, faults[i])
	}
	return chosen, nil
}

// injectFaults injects one fault at a time until ctx ends, then resets the bucket and the clocks.
func (sim *simulation) injectFaults(ctx context.Context, chosen []fault) {
	for ctx.Err() == nil {
		time.Sleep(sim.randDuration(100*time.Millisecond, 4*time.Second))
		m := sim.machines[sim.randInt(nodes)]
		chosen[sim.randInt(len(chosen))].inject(sim, ctx, m)
	}
	sim.resetBucket()
	for _, m := range sim.machines {
		m.setClockOffset(0)
	}
}

// outage breaks the bucket for longer than retention waits for a sink: a minute and two windows, on
// top of the retention time.
func (sim *simulation) outage(rule fakes3.Rule) {
	sim.s3.Script(rule)
	time.Sleep(sim.randDuration(60*time.Second, 110*time.Second))
	sim.resetBucket()
	sim.count("long bucket outage")
}

// blackout cuts the power of all nodes in quick succession, then restarts them.
func (sim *simulation) blackout() {
	for _, m := range sim.machines {
		m.lockLifecycle()
		m.crash(0)
	}
	for _, m := range sim.machines {
		m.start()
		m.lifecycle.Release(1)
	}
}

// changeVoters asks a random node to make ids the voters and the others learners. The change may be
// rejected or have an unknown outcome.
func (sim *simulation) changeVoters(ctx context.Context, ids []int) {
	proc := sim.machines[sim.randInt(nodes)].running()
	if proc == nil || !proc.ready.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	change := raftnode.Change{Op: raftnode.OpVoters, IDs: ids, Force: true}
	if _, err := proc.broker.Node().ChangeMembership(ctx, change); err == nil {
		sim.count(fmt.Sprintf("voters are %d of the nodes", len(ids)))
	} else {
		sim.count("voter change rejected or outcome unknown")
	}
}

// partition cuts a node off from the others.
func (sim *simulation) partition(id int, oneWay bool, duration time.Duration) {
	set := func(cut bool) {
		for other := 1; other <= nodes; other++ {
			if other == id {
				continue
			}
			sim.net.Cut(memberOf(id).Raft, memberOf(other).Raft, cut)
			if !oneWay {
				sim.net.Cut(memberOf(other).Raft, memberOf(id).Raft, cut)
			}
		}
	}
	set(true)
	time.Sleep(duration)
	set(false)
	if oneWay {
		sim.count("partition one way")
	} else {
		sim.count("partition")
	}
}

// injectBucketFault makes some requests fail for a while.
func (sim *simulation) injectBucketFault(duration time.Duration) {
	rules := []fakes3.Rule{
		{Op: "put", Disconnect: fakes3.MidBody},
		{Op: "put", Disconnect: fakes3.BeforeResponse},
		{Op: "put", Status: 503, Code: "SlowDown", SkipEvery: 4},
		{Op: "put", Status: 500, Code: "InternalError", Apply: true, SkipEvery: 2},
		{Op: "put", Delay: 4 * time.Second},
		{Op: "put", Disconnect: fakes3.BeforeResponse, SkipEvery: 2},
	}
	sim.s3.Script(rules[sim.randInt(len(rules))])
	time.Sleep(duration)
	sim.resetBucket()
	sim.count("bucket fault")
}

// resetBucket ends the faults of the bucket. With an even seed, the sinks never see what it holds:
// exactly-once delivery must not depend on reads or listings, and the check of the lake's history
// would otherwise stop a broken sink before the audit can see the damage.
func (sim *simulation) resetBucket() {
	sim.s3.ClearRules()
	if sim.seed%2 == 0 {
		sim.s3.Script(fakes3.Rule{Op: "list", Status: 200, Body: "<ListBucketResult/>"},
			fakes3.Rule{Op: "get", Status: 404, Code: "NoSuchKey"})
	}
}
