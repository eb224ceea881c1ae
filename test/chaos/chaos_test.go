package chaos

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/test/consumetest"
	"queen/test/harness"
)

// These variables configure a run.
const (
	durationVar = "CHAOS" // how long faults are injected, as a Go duration; default 5m
	// The seed decides which faults are injected, when and on which node, and what the clients
	// send. The default is a random seed.
	seedVar = "CHAOS_SEED"
	keepVar = "CHAOS_KEEP" // a directory for the output of every process
	onlyVar = "CHAOS_ONLY" // a regular expression that selects the faults of nodes by name; default all
)

const (
	defaultDuration   = 5 * time.Minute
	maxExtension      = 15 * time.Minute // extra time to inject each kind of fault
	setupAndAuditTime = 20 * time.Minute // extra time to start, finish the erasures and mirroring, and audit
	drainLimit        = 2 * time.Minute
	// noLeaderLimit is the longest time that the cluster may have no leader. No single fault takes
	// that long to recover from, so a longer time means that the cluster hangs.
	noLeaderLimit = 20 * time.Second
)

// TestChaos injects faults for a while, and then checks that the guarantees of the broker and the
// sink held.
func TestChaos(t *testing.T) {
	duration := durationOf(t, durationVar, defaultDuration)
	if len(nodeFaults()) == 0 {
		t.Fatalf("%s matches no fault", onlyVar)
	}
	if os.Getenv(workVar) == "" {
		if missing := missingTools(); len(missing) > 0 {
			t.Fatalf("not installed: %s", strings.Join(missing, ", "))
		}
		runInNamespaces(t, duration+maxExtension+setupAndAuditTime)
		return
	}

	seed := seedOf(t)
	run := withFailureSummary(t, fmt.Sprintf("%s=%d %s=%s", seedVar, seed, durationVar, duration))
	c := newCluster(run, setUpMounts(t), chaosProfile())
	defer c.saveLogs(run)

	if err := c.configure("{}", consumetest.TrimmedQueue); err != nil { // first, see trimmedDir
		run.Fatal(err)
	}
	// The dedup window is a week, so that a repeated push is still recognized after a clock has
	// jumped by an hour.
	if err := c.createQueues(`{"dedupWindowSeconds":604800}`); err != nil {
		run.Fatal(err)
	}
	if err := c.configure("{}", consumetest.JobsQueue, consumetest.ResultsQueue); err != nil { // see lastingDirs
		run.Fatal(err)
	}
	begun := time.Now()
	old, err := newAged(c)
	if err != nil {
		run.Fatal(err)
	}
	run.Logf("the past days were pushed in %.0f s", time.Since(begun).Seconds())

	load := startLoad(c, seed)
	watchCtx, stopWatching := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { c.monitor.run(watchCtx) })
	fills := newFiller(c, seed)
	fillCtx, stopFills := context.WithCancel(watchCtx)
	defer stopFills()
	watching.Go(func() { fills.run(fillCtx) })
	watching.Go(func() { old.run(fillCtx, seed) })
	c.erasures = newErasures(c, old, seed)
	c.erasures.start(fillCtx)

	c.injectFaults(duration, seed)
	stopFills()
	c.heal()
	load.stop()
	stopWatching()
	watching.Wait()
	c.erasures.finish()

	// Wait again, because a follower applies the last entries a moment after the clients have got
	// their responses.
	if err := c.waitHealthy(); err != nil {
		run.Fatal(err)
	}
	old.audit(run)
	fills.audit(run)
	c.erasures.audit(run)
	c.audit(run, load)
}

func chaosProfile() profile {
	return profile{
		settings: []string{
			"QUEEN_S3_QUEUES", strings.Join(append(mirroredQueues(), agedPrefix+"*", newErasedPrefix+"*"), ","),
			"QUEEN_S3_ICEBERG_COMPACT", "true",
			"QUEEN_S3_MEMORY_MB", "256", // the least that allows a compaction or a fill
		},
		pastDays:      agedDays,
		pushers:       5,
		kvClients:     kvClients,
		pushEvery:     25 * time.Millisecond,
		consumerPause: 200 * time.Millisecond,
		watchEvery:    100 * time.Millisecond,
		nodeGap:       span{500 * time.Millisecond, 3 * time.Second},
		bucketFault:   span{3 * time.Second, 9 * time.Second},
		bucketGap:     span{2 * time.Second, 12 * time.Second},
	}
}

func durationOf(t *testing.T, variable string, unset time.Duration) time.Duration {
	t.Helper()
	text := os.Getenv(variable)
	if text == "" {
		return unset
	}
	duration, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return duration
}

func seedOf(t *testing.T) uint64 {
	t.Helper()
	text := os.Getenv(seedVar)
	if text == "" {
		return rand.Uint64() >> 32
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", seedVar, err)
	}
	return seed
}

// injectFaults injects node, bucket and clock faults concurrently. Each of the three gets its own
// random numbers from the seed. They run for duration, and then for up to maxExtension until every
// kind of fault has been injected. If the node faults stop early, the others stop too.
func (c *cluster) injectFaults(duration time.Duration, seed uint64) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var group sync.WaitGroup
	group.Go(func() {
		wait(ctx, duration)
		for end := time.Now().Add(maxExtension); ctx.Err() == nil && len(c.pendingKinds()) > 0 && time.Now().
			Before(end); {
			wait(ctx, time.Second)
		}
		cancel()
	})
	group.Go(func() { c.runBucketFaults(ctx, rand.New(rand.NewPCG(seed, 2))) })
	group.Go(func() { c.runClockFaults(ctx, rand.New(rand.NewPCG(seed, 3))) })
	c.runNodeFaults(ctx, rand.New(rand.NewPCG(seed, 1)), nodeFaults())
	cancel()
	group.Wait()
}

// heal ends the remaining faults, and waits until the cluster has caught up.
func (c *cluster) heal() {
	c.t.Helper()
	c.bucket.set(bucketHealthy)
	err := c.net.heal()
	for _, n := range c.nodes {
		if err == nil {
			err = n.setClock(0)
		}
	}
	if err == nil {
		err = c.waitHealthy()
	}
	if err != nil {
		c.t.Errorf("the cluster after all faults: %v", err)
	}
}

// load holds all clients.
type load struct {
	pushers []*pusher
	kv      *kvHistory
	kafka   *kafkaLoad
	stats   *loadStats
	stop    func()

	consumers consumetest.Report // set by stop
}

func startLoad(c *cluster, seed uint64) *load {
	l := &load{stats: &loadStats{}, kv: &kvHistory{start: time.Now()}}
	ctx, cancel := context.WithCancel(context.Background())
	var group sync.WaitGroup

	for id := range c.profile.pushers {
		p := &pusher{
			id: id, nodes: c.nodes, http: client(requestTimeout), r: rand.New(rand.NewPCG(seed, 100+uint64(id))),
			stats: l.stats,
		}
		l.pushers = append(l.pushers, p)
		group.Go(func() { p.run(ctx, c.profile.pushEvery) })
	}
	for id := range c.profile.kvClients {
		k := &kvClient{
			id: id, nodes: c.nodes, http: client(requestTimeout), r: rand.New(rand.NewPCG(seed, 200+uint64(id))),
			h:     l.kv,
			stats: l.stats, seen: map[string]int64{},
		}
		group.Go(func() { k.run(ctx) })
	}

	l.kafka = startKafkaGroup(c, seed)
	group.Go(func() { l.kafka.produce(ctx, rand.New(rand.NewPCG(seed, 300))) })
	consumers := startConsumers(c, seed, l.stats)

	l.stop = func() {
		cancel()
		group.Wait()
		l.consumers = consumers.Finish()
	}
	return l
}

// audit checks every guarantee, and prints which faults were injected.
func (c *cluster) audit(t testing.TB, l *load) {
	t.Helper()
	c.auditState(t)
	log := c.auditReplicas(t, pushedPartitions())
	auditLog(l.pushers, c.erasures.withTrimmed(log)).report(t)
	auditKV(t, l.kv)
	maps.Copy(log, c.auditConsumers(t, l.consumers))
	topic := c.auditReplicas(t, kafkaPartitions())
	l.kafka.audit(t, topic)
	maps.Copy(log, topic)

	windows := c.waitMirrored(t, log, drainLimit)
	c.auditTables(t, drainLimit)
	harness.MustBeClean(t, c.lake, c.nodes[0].url) // one node is enough, because all have the same log
	problems, objects := c.bucket.audit()
	problems.report(t)
	t.Logf("the store was sent %d keys", objects)
	c.auditLogs(t)

	w := c.monitor
	for _, kind := range slices.Sorted(slices.Values(kinds())) {
		t.Logf("%4d  %s", c.injected[kind], kind)
	}
	if never := slices.Sorted(slices.Values(c.pendingKinds())); len(never) > 0 {
		t.Errorf("%q were never injected: the run was too short, or they can't be injected here", never)
	}

	s := l.stats
	t.Logf("%d takeovers of queues, %d changes of the leader, %.1f s the longest time without one",
		c.takeovers(), w.leaders, w.longest.Seconds())
	t.Logf("%d pushes acknowledged with %d records, %d given up, %d unknown outcomes, %d rejected; %d windows",
		s.pushes.Load(), s.records.Load(), s.gaveUp.Load(),
		s.unknown.Load(), s.rejected.Load(), windows)
	for _, text := range slices.Sorted(maps.Keys(s.texts)) {
		t.Logf("%4d  %s", s.texts[text], text)
	}
	t.Logf("the log clock is %.0f s ahead of the machine's", clockSkew(log).Seconds())

	if w.longest > noLeaderLimit {
		t.Errorf("there was no leader for %s", w.longest)
	}
	for what, n := range map[string]int64{
		"takeovers": int64(c.takeovers()), "changes of the leader": int64(w.leaders),
		"unknown outcomes": s.unknown.Load(), "windows": windows,
		"pushes": s.pushes.Load(),
	} {
		if n == 0 {
			t.Errorf("no %s: the run proves nothing", what)
		}
	}
}

// clockSkew returns how far the newest timestamp is in the future. Timestamps run ahead if the
// cluster has trusted a node's clock after that clock jumped forward.
func clockSkew(log map[partitionKey][]fetchedRecord) time.Duration {
	newest := time.Time{}
	for _, records := range log {
		if len(records) == 0 {
			continue
		}
		if ts, err := time.Parse(time.RFC3339, records[len(records)-1].TS); err == nil && ts.After(newest) {
			newest = ts
		}
	}
	return time.Until(newest)
}

// saveLogs writes the output of all processes into the requested directory.
func (c *cluster) saveLogs(t testing.TB) {
	dir := os.Getenv(keepVar)
	if dir == "" {
		return
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Error(err)
		return
	}

	for _, n := range c.nodes {
		var all []string
		for i, p := range n.processes() {
			all = append(all, fmt.Sprintf("---- process %d", i+1))
			all = append(all, p.Lines()...)
		}
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprintf("node-%d.log", n.id)),
			[]byte(strings.Join(all, "\n")+"\n"), 0o644); err != nil {
			t.Error(err)
		}
	}
}
