package sim

import (
	"fmt"
	"math/rand/v2"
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
)

const nodes = 3

// simulation is three nodes, a network, a bucket, and clients.
type simulation struct {
	t        *testing.T
	seed     uint64
	net      pipenet.Net
	s3       *fakes3.Server
	machines [nodes]*machine
	history  *history

	lastPreview atomic.Pointer[process] // the node that last encoded a window of aheadQueue ahead

	owners ownershipChecker
	states stateChecker

	rngMu sync.Mutex
	rng   *rand.Rand // every choice of a fault

	countMu sync.Mutex
	counts  map[string]int
}

func newSimulation(t *testing.T, seed uint64) *simulation {
	sim := &simulation{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 7)), counts: map[string]int{},
		owners: ownershipChecker{writes: map[string][]leaseWrite{}},
		states: stateChecker{digests: map[uint64]stateDigest{}}}
	sim.s3 = fakes3.New(fakes3.Options{Bucket: "lake", Secret: secret})
	sim.resetBucket()
	sim.history = newHistory(sim)
	for i := range sim.machines {
		hook := &diskHook{}
		sim.machines[i] = &machine{
			sim:       sim,
			id:        i + 1,
			disk:      crashdisk.New(),
			wal:       crashwal.New(hook.event),
			hook:      hook,
			lifecycle: semaphore.NewWeighted(1),
		}
	}
	return sim
}

// hasTables reports whether the sinks write Parquet and publish Iceberg tables. That needs a bucket
// that can be read, which only odd seeds have.
func (sim *simulation) hasTables() bool { return sim.seed%2 == 1 }

// newRand returns the random source of one fault.
func (sim *simulation) newRand() *rand.Rand {
	return rand.New(rand.NewPCG(sim.seed, uint64(sim.randInt(1<<30))))
}

// randInt returns a number from 0 to n-1.
func (sim *simulation) randInt(n int) int {
	sim.rngMu.Lock()
	defer sim.rngMu.Unlock()
	return sim.rng.IntN(n)
}

// randDuration returns a duration from a to b.
func (sim *simulation) randDuration(a, b time.Duration) time.Duration {
	return a + time.Duration(sim.randInt(int((b-a)/time.Millisecond)+1))*time.Millisecond
}

func (sim *simulation) count(kind string) {
	sim.countMu.Lock()
	defer sim.countMu.Unlock()
	sim.counts[kind]++
}

func (sim *simulation) fail(format string, args ...any) {
	sim.t.Errorf("seed %d: "+format, append([]any{sim.seed}, args...)...)
}

func memberOf(id int) peer.Member {
	return peer.Member{ID: fmt.Sprint(id), Raft: fmt.Sprintf("node-%d:7400", id), HTTP: fmt.Sprintf("node-%d:6632", id)}
}
