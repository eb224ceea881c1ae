package sim

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/broker/peer"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/pipenet"
	"queen/stages/sinkapi"
)

const nodes = 3

// simulation is three nodes, a network, a bucket, and clients.
type simulation struct {
	t        *testing.T
	seed     uint64
	setup    setup
	net      pipenet.Net
	s3       *fakes3.Server
	machines [nodes]*machine
	history  *history
	lakes    *lakeHistory
	operator *operator

	lastPreview atomic.Pointer[process] // the last node to encode a window of aheadQueue before its intent

	hasSink atomic.Bool // nodes that start now run a sink

	owners  ownershipChecker
	objects objectChecker
	states  stateChecker

	completeness completenessChecker

	intents  intentLog
	ambushes ambushes

	faultLog *journal
	balances []balance // set by check

	countMu sync.Mutex
	counts  map[string]int
}

func newSimulation(t *testing.T, seed uint64, mix []action) *simulation {
	sim := &simulation{t: t, seed: seed, counts: map[string]int{},
		owners: ownershipChecker{writes: map[string][]leaseWrite{}},
		states: stateChecker{digests: map[uint64]stateDigest{}}}
	sim.intents = intentLog{windows: map[windowID][]sinkapi.LakeColumn{}, versions: map[versionID]versionIntent{}}
	sim.objects.listed = map[windowEnd]bool{}
	sim.ambushes = ambushes{sim: sim, interrupted: map[string]time.Time{}}
	sim.completeness = completenessChecker{sim: sim, promises: map[string]promise{}}
	sim.setup = sim.chooseSetup()
	if sim.hasTables() {
		time.Sleep(24*time.Hour - sim.setup.firstOutage - sim.setup.untilMidnight)
	}
	sim.faultLog = newJournal()
	sim.s3 = fakes3.New(fakes3.Options{Secret: secretKey, Proxy: func(r *http.Request) {
		sim.objects.onRequest(sim, r)
		sim.ambushes.onRequest(r)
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
		hook := &diskHook{}
		sim.machines[i] = &machine{
			sim:       sim,
			id:        i + 1,
			disk:      crashdisk.New(),
			wal:       crashwal.New(hook.event),
			hook:      hook,
			settings:  sim.operator.intended,
			log:       newJournal(),
			lifecycle: semaphore.NewWeighted(1),
		}
	}
	return sim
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

// elapsed returns the time on the scale of the journals.
func (sim *simulation) elapsed() time.Duration { return time.Since(sim.faultLog.start) }

func (sim *simulation) count(kind string) { sim.add(kind, 1) }

func (sim *simulation) add(kind string, n int) {
	sim.countMu.Lock()
	defer sim.countMu.Unlock()
	sim.counts[kind] += n
}

func (sim *simulation) fail(format string, args ...any) {
	sim.t.Errorf("seed %d: "+format, append([]any{sim.seed}, args...)...)
}

func memberOf(id int) peer.Member {
	return peer.Member{ID: fmt.Sprint(id), Raft: fmt.Sprintf("node-%d:7400", id), HTTP: fmt.Sprintf("node-%d:6632", id)}
}
