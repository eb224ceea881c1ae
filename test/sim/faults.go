package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/broker/raftnode"
	"queen/internal/testutil/fakes3"
)

// fault is a kind of injectable fault.
type fault struct {
	name       string
	usesBucket bool // the fault changes how the bucket responds
	inject     func(in injection)
}

// injection is one occurrence of a fault. Each injection has its own random generator, so its
// choices do not depend on how many random numbers an earlier fault has used.
type injection struct {
	sim     *simulation
	machine *machine // the target, if the fault has one
	rand    generator
}

// notef adds a detail of the fault to the fault log.
func (in injection) notef(format string, args ...any) { in.sim.faultLog.printf("  "+format, args...) }

// faults lists every kind of fault.
var faults = append(aheadFaults(), []fault{
	{name: "crash", inject: func(in injection) {
		percent := pick(in.rand, 0, 100, 50, 0)
		downtime := in.rand.duration(0, 8*time.Second)
		in.notef("node %d, for %s, %d %% of unsynced data kept", in.machine.id, downtime, percent)
		in.machine.withLifecycleLock(func() {
			in.machine.crash(in.rand.split(), percent)
			time.Sleep(downtime)
			in.machine.start()
		})
	}},
	{name: "stop", inject: func(in injection) {
		in.restart(in.rand.oneIn(2), in.rand.duration(0, 20*time.Second))
	}},
	// The node stays down until the others have truncated their raft logs.
	{name: "away", inject: func(in injection) {
		in.restart(true, in.rand.duration(20*time.Second, 60*time.Second))
		in.sim.count("long downtime")
	}},
	{name: "partition", inject: func(in injection) {
		oneWay := in.rand.oneIn(2)
		in.notef("node %d, one way: %t", in.machine.id, oneWay)
		in.machine.partition(oneWay, in.rand.duration(500*time.Millisecond, 12*time.Second))
	}},
	{name: "clock", inject: func(in injection) {
		offset := pick(in.rand, time.Hour, -time.Hour, 9*time.Second, -9*time.Second, 0)
		in.notef("node %d, offset %s", in.machine.id, offset)
		in.machine.setClockOffset(offset)
	}},
	// A stall may outlast the lease TTL, so that other nodes take over the queues.
	{name: "stall", inject: func(in injection) {
		in.stall(in.rand.duration(2*time.Second, 9*time.Second))
	}},
	{name: "bucket", usesBucket: true, inject: injection.failSomeRequests},
	{name: "deaf", usesBucket: true, inject: func(in injection) {
		in.sim.s3.SetBlackhole(true)
		time.Sleep(in.rand.duration(500*time.Millisecond, 10*time.Second))
		in.sim.s3.SetBlackhole(false)
		in.sim.count("bucket unresponsive")
	}},
	{name: "blackout", inject: injection.blackout},
	{name: "outage", usesBucket: true, inject: func(in injection) {
		in.outage(fakes3.Rule{Status: 503, Code: "SlowDown"})
	}},
	// Data objects are stored, but manifest uploads fail.
	{name: "manifests", usesBucket: true, inject: func(in injection) {
		in.outage(fakes3.Rule{Op: "put", Key: "*.json", Status: 503, Code: "SlowDown"})
	}},
	// The uploads of one kind of Iceberg file are delayed or get no response, and then a sink
	// stalls.
	{name: "tables", usesBucket: true, inject: func(in injection) {
		rule := pick(in.rand,
			fakes3.Rule{Op: "put", Disconnect: fakes3.BeforeResponse},
			fakes3.Rule{Op: "put", Delay: 8 * time.Second, SkipEvery: 2})
		rule.Key = pick(in.rand, "m-*.avro", "snap-*.avro", "v*.metadata.json", "version-hint.text")
		in.script(rule)
		time.Sleep(in.rand.duration(time.Second, 5*time.Second))
		in.stall(in.rand.duration(4*time.Second, 9*time.Second))
		in.sim.resetBucket()
	}},
	{name: "voters", inject: func(in injection) {
		in.changeVoters(slices.DeleteFunc([]int{1, 2, 3}, func(id int) bool { return id == in.machine.id }))
		time.Sleep(in.rand.duration(time.Second, 15*time.Second))
		in.changeVoters([]int{1, 2, 3})
	}},
}...)

// defaultFaultMix lists each kind of fault several times to make it more likely. Outages are rare
// because they take up much of a run.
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

// injectFaults injects one fault at a time until ctx ends.
func (sim *simulation) injectFaults(ctx context.Context, s stream, chosen []fault) {
	for n := 0; ctx.Err() == nil && len(chosen) > 0; n++ {
		g := sim.newGenerator(s, n)
		time.Sleep(g.duration(100*time.Millisecond, 4*time.Second))
		f := pick(g, chosen...)
		sim.faultLog.printf("%s", f.name)
		f.inject(injection{sim: sim, machine: pick(g, sim.machines[:]...), rand: g})
		sim.faultLog.printf("  ended")
	}
}

// runFaults runs in two phases. During the bucket's first outage, it injects only the faults that
// do not involve the bucket. Then it injects all chosen faults until ctx ends, and finally resets
// the clocks.
func (sim *simulation) runFaults(ctx context.Context, chosen []fault) {
	if sim.hasTables() {
		sim.ambushes.lay()
	}
	outage, cancel := context.WithTimeout(ctx, sim.setup.firstOutage)
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(chosen), func(f fault) bool { return f.usesBucket })
	var early sync.WaitGroup
	early.Go(func() { sim.injectFaults(outage, earlyFaultStream, others) })
	<-outage.Done()
	sim.resetBucket()
	sim.faultLog.printf("the bucket works for the first time")
	early.Wait()

	sim.injectFaults(ctx, faultStream, chosen)
	sim.ambushes.stop()
	for _, m := range sim.machines {
		m.setClockOffset(0)
	}
}

// restart stops the node, and starts it after a while.
func (in injection) restart(drain bool, downtime time.Duration) {
	in.notef("node %d, for %s, drain: %t", in.machine.id, downtime, drain)
	in.machine.withLifecycleLock(func() {
		in.machine.stop(drain)
		time.Sleep(downtime)
		in.machine.start()
	})
}

// stall stalls the node's sink, if the node is running.
func (in injection) stall(duration time.Duration) {
	in.notef("the sink of node %d stalls for %s", in.machine.id, duration)
	if proc := in.machine.running(); proc != nil {
		proc.stall(duration)
	}
}

// script adds a rule to the bucket.
func (in injection) script(r fakes3.Rule) {
	in.notef("op=%q key=%q status=%d apply=%t disconnect=%v delay=%s skipEvery=%d",
		r.Op, r.Key, r.Status, r.Apply, r.Disconnect, r.Delay, r.SkipEvery)
	in.sim.s3.Script(r)
}

// outage breaks the bucket for 60 to 110 s. That is often longer than a limit waits for a sink,
// which is a minute and two windows after a record has expired.
func (in injection) outage(rule fakes3.Rule) {
	in.script(rule)
	time.Sleep(in.rand.duration(60*time.Second, 110*time.Second))
	in.sim.resetBucket()
	in.sim.count("long bucket outage")
}

// blackout cuts the power of all nodes in quick succession, then restarts them.
func (in injection) blackout() {
	for _, m := range in.sim.machines {
		m.lockLifecycle()
		m.crash(in.rand.split(), 0)
	}
	for _, m := range in.sim.machines {
		m.start()
		m.lifecycle.Release(1)
	}
	in.sim.count("power loss everywhere")
}

// changeVoters asks a random node to make ids the voters and the others learners. The change may be
// rejected or have an unknown outcome.
func (in injection) changeVoters(ids []int) {
	m := pick(in.rand, in.sim.machines[:]...)
	in.notef("%v, requested from node %d", ids, m.id)
	proc := m.running()
	if proc == nil || !proc.ready.Load() {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	change := raftnode.Change{Op: raftnode.OpVoters, IDs: ids, Force: true}
	if _, err := proc.broker.Node().ChangeMembership(ctx, change); err == nil {
		in.sim.count(fmt.Sprintf("voters are %d of the nodes", len(ids)))
	} else {
		in.sim.count("voter change rejected or outcome unknown")
	}
}

// failSomeRequests makes some requests to the bucket fail for a while.
func (in injection) failSomeRequests() {
	rules := []fakes3.Rule{
		{Op: "put", Disconnect: fakes3.MidBody},
		{Op: "put", Disconnect: fakes3.BeforeResponse},
		{Op: "put", Status: 503, Code: "SlowDown", SkipEvery: 4},
		{Op: "put", Status: 500, Code: "InternalError", Apply: true, SkipEvery: 2},
		{Op: "put", Delay: 4 * time.Second},
		{Op: "put", Disconnect: fakes3.BeforeResponse, SkipEvery: 2},
	}
	in.script(pick(in.rand, rules...))
	time.Sleep(in.rand.duration(500*time.Millisecond, 15*time.Second))
	in.sim.resetBucket()
	in.sim.count("bucket fault")
}

// resetBucket ends the faults of the bucket. With an even seed, the bucket then still appears empty
// to the sinks. That has two purposes. It checks that exactly-once delivery does not depend on
// reads or listings. It also disables the sink's check of the lake's history, which would stop a
// broken sink before the audit could see the damage. Only a queue that is mirrored again and an
// erasure need to read the bucket.
func (sim *simulation) resetBucket() {
	sim.s3.ClearRules()
	if sim.bucketAppearsEmpty() {
		const empty = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
		sim.s3.Script(fakes3.Rule{Op: "list", Status: 200, Body: empty},
			fakes3.Rule{Op: "get", Status: 404, Code: "NoSuchKey"})
	}
}

func (sim *simulation) bucketAppearsEmpty() bool {
	return sim.seed%2 == 0 && !sim.operator.plans(moveAgain, mirrorAgain) && !sim.erasures.enabled
}
