package sim

import (
	"slices"
	"time"

	"queen/internal/testutil/fakes3"
)

// faultTime is how long a run goes on after the first outage of the bucket.
const faultTime = 150 * time.Second

// secondDay is the day after the one on which simulated time begins. A run with tables crosses
// midnight, so that the first day is compacted.
const secondDay = "2000-01-02"

// setup is how a run begins. It depends only on the seed.
type setup struct {
	start   string // QUEEN_S3_START
	backlog bool   // the queues have records before the sink is configured

	leaseTTL time.Duration

	// The bucket fails from the beginning, so the sinks cannot even probe it.
	firstError  fakes3.Rule
	firstOutage time.Duration // counted from the start of the clients

	untilMidnight time.Duration // counted from the end of the first outage
	// Each node has its own snapshot age, so a table's age changes with its owner.
	snapshotAges [nodes]time.Duration
}

func (sim *simulation) chooseSetup() setup {
	g := sim.newGenerator(setupStream, 0)
	s := setup{
		// Odd seeds have Iceberg tables. Dividing by 2 makes four consecutive seeds cover both
		// start modes, with and without tables.
		start:    []string{"earliest", "latest"}[sim.seed/2%2],
		backlog:  g.oneIn(2),
		leaseTTL: 3 * time.Second,
		firstError: pick(g,
			fakes3.Rule{Status: 403, Code: "SignatureDoesNotMatch"},
			fakes3.Rule{Status: 404, Code: "NoSuchBucket"},
			fakes3.Rule{Status: 503, Code: "SlowDown"},
			fakes3.Rule{Disconnect: fakes3.BeforeResponse}),
		// A limit waits about 70 s for a sink: a minute and two windows.
		firstOutage: pick(g, g.duration(time.Second, 30*time.Second), g.duration(85*time.Second, 110*time.Second)),

		untilMidnight: g.duration(25*time.Second, 60*time.Second),
	}
	for i := range s.snapshotAges {
		s.snapshotAges[i] = pick(g, 0, 20*time.Second, time.Minute, 24*time.Hour)
	}
	if g.oneIn(4) { // the probe succeeds, so the queues get intents and objects, but no commit
		s.firstError = fakes3.Rule{Op: "put", Key: "*.json", Status: 403, Code: "AccessDenied"}
	}
	return s
}

// startCluster starts the nodes and creates the queues of the clients. When it returns, the sink is
// registered, and must mirror every record that is pushed from then on.
func (sim *simulation) startCluster() {
	s := sim.setup
	sim.faultLog.printf("start=%s backlog=%t tables=%t; the bucket fails for %s with status %d",
		s.start, s.backlog, sim.hasTables(), s.firstOutage, s.firstError.Status)

	sim.hasSink.Store(!s.backlog)
	if o := sim.operator; o.atFirstStart {
		o.makeMistake(o.plan[0], func(m *machine, s settings) { m.settings = s })
	}
	for _, m := range sim.machines {
		m.start()
	}

	sim.waitUntilReady()
	sim.history.configureQueues()
	if s.backlog {
		sim.addSinkAfterBacklog()
	}
}

// addSinkAfterBacklog pushes to each queue, and then restarts the nodes one by one with a sink.
func (sim *simulation) addSinkAfterBacklog() {
	g := sim.newGenerator(setupStream, 1)
	for n := range queues {
		const firstBatch = 1_000_000 * queues // higher than any client's batch number
		sim.history.pushUntilAcked(sim.newBatch(g, 0, firstBatch+n))
	}
	if sim.setup.start == "latest" {
		sim.history.skipAcknowledged()
	}

	sim.hasSink.Store(true)
	for _, m := range sim.machines {
		m.withLifecycleLock(func() {
			m.stop(true)
			m.start()
		})
		sim.waitUntilReady()
	}
}

// waitUntilReady waits until all nodes serve requests.
func (sim *simulation) waitUntilReady() {
	notReady := func(m *machine) bool {
		proc := m.running()
		return !m.settings.absent && (proc == nil || !proc.ready.Load())
	}
	for range 600 {
		if !slices.ContainsFunc(sim.machines[:], notReady) {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	sim.fail("the nodes were not ready within a minute")
}
