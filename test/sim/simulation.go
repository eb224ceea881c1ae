package sim

import (
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/sink"
	"queen/internal/testutil/fakes3"
	"queen/stages/typed"
)

const nodes = 3

// simulation is the long scenario: one cluster of three nodes, with many clients and faults.
type simulation struct {
	*world
	setup    setup
	machines [nodes]*machine
	history  *history
	lakes    *lakeHistory
	operator *operator
	link     bucketLink

	lastPreview atomic.Pointer[process] // the last node to encode a window of aheadQueue before its intent

	hasSink atomic.Bool // nodes that start now run a sink

	hasDecimalsAndDates bool // clients add columns of these types, and push dates

	owners  ownershipChecker
	objects objectChecker
	states  stateChecker

	completeness completenessChecker

	intents  intentLog
	ambushes ambushes

	fills     *fills
	erasures  *erasures
	collected sync.Map // the keys that gc has removed, with their bucket

	balances []balance // set by check
}

func newSimulation(t *testing.T, seed uint64, mix []action, withErasures bool) *simulation {
	sim := &simulation{world: newWorld(t, seed),
		owners: ownershipChecker{writes: map[string][]leaseWrite{}},
		states: stateChecker{digests: map[uint64]stateDigest{}}}
	sim.intents = intentLog{windows: map[windowID][]typed.LakeColumn{}, versions: map[versionID]versionIntent{}}
	sim.objects.listed = map[windowEnd]bool{}
	sim.ambushes = ambushes{sim: sim, interrupted: map[string]time.Time{}}
	sim.completeness = completenessChecker{sim: sim, promises: map[string]promise{}}
	sim.link.sim = sim
	sim.fills = newFills(sim)
	sim.erasures = newErasures(sim, withErasures)

	sim.setup = sim.chooseSetup()
	if sim.hasTables() {
		time.Sleep(24*time.Hour - sim.setup.firstOutage - sim.setup.untilMidnight)
	}

	sim.faultLog = newJournal()
	sim.s3 = fakes3.New(fakes3.Options{Secret: secretKey, Proxy: func(r *http.Request) {
		sim.objects.onRequest(sim, r)
		sim.ambushes.onRequest(r)
		sim.erasures.onRequest(r)
	}})
	sim.s3.Script(sim.setup.firstError)

	sim.history = newHistory(sim)
	sim.operator = newOperator(sim, mix)
	sim.lakes = &lakeHistory{
		sim:          sim,
		sink:         sinkName,
		current:      sim.operator.intended.lake(sim),
		queues:       map[string]*queueLake{},
		askedRewinds: map[string]bool{},
	}

	for i := range sim.machines {
		m := sim.newMachine(sim, "node", i+1)
		m.settings = sim.operator.intended
		sim.machines[i] = m
	}
	return sim
}

// sinkOf implements scenario.
func (sim *simulation) sinkOf(proc *process) *config.Sink {
	if !sim.hasSink.Load() || proc.settings.sinkOff {
		return nil
	}
	cfg := proc.sinkConfig(sim.hasTables())
	cfg.AutoColumns = sim.hasAutomaticColumns()
	cfg.IcebergSnapshotAge = sim.setup.snapshotAges[proc.machine.id-1]
	cfg.Start = sim.setup.start
	cfg.LeaseTTL = sim.setup.leaseTTL
	if sim.erasures.enabled && sim.seed%3 == 0 {
		cfg.Layout = "per-partition"
	}
	if sim.link.slow {
		cfg.MultipartThreshold = maxRequestBytes
	}
	return cfg
}

// instrument implements scenario.
func (sim *simulation) instrument(proc *process, o *sink.Options) {
	o.Log = previewLog{Log: o.Log, sim: sim, proc: proc}
	o.Binder = faultyBinder{Binder: o.Binder, sim: sim, proc: proc}
}

// hasTables reports whether the sinks write Parquet and publish Iceberg tables. Tables need a
// readable bucket, and with an even seed the bucket appears empty (see resetBucket).
func (sim *simulation) hasTables() bool { return sim.seed%2 == 1 }

// anyNode returns the process of a random node, or nil if that node is not serving. The seed does
// not fix the choice.
func (sim *simulation) anyNode() *process {
	proc := sim.machines[rand.IntN(nodes)].running()
	if proc == nil || !proc.ready.Load() {
		return nil
	}
	return proc
}

// newestNode returns the running node that has applied the most, or nil.
func (sim *simulation) newestNode() (newest *process) {
	for _, m := range sim.machines {
		proc := m.running()
		if proc == nil || proc.poweredOff.Load() {
			continue
		}
		if newest == nil || proc.broker.State().Applied() > newest.broker.State().Applied() {
			newest = proc
		}
	}
	return newest
}
