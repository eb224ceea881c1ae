package sim

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// stateChecker records a digest of the replicated state at each raft index. The digest must be the
// same on every node and across restarts, whether the state was built from the log or from a
// snapshot.
type stateChecker struct {
	mu      sync.Mutex
	digests map[uint64]stateDigest
}

type stateDigest struct {
	sum  [sha256.Size]byte
	node int
}

// watch polls all nodes until ctx ends. All nodes apply a raft entry at the same simulated instant,
// so most samples have the same raft index and can be compared.
func (s *stateChecker) watch(ctx context.Context, sim *simulation) {
	for ctx.Err() == nil {
		for _, m := range sim.machines {
			if proc := m.running(); proc != nil && !proc.poweredOff.Load() {
				s.compare(sim, proc)
			}
		}
		time.Sleep(time.Second)
	}
}

// compare compares a node's state with the digest that was recorded earlier for the same raft
// index. It skips a node that is stopping.
func (s *stateChecker) compare(sim *simulation, proc *process) {
	hash := sha256.New()
	var lengths [8]byte
	applied, err := proc.broker.State().ScanReplicated(func(key, value []byte) {
		binary.BigEndian.PutUint32(lengths[:], uint32(len(key)))
		binary.BigEndian.PutUint32(lengths[4:], uint32(len(value)))
		hash.Write(lengths[:])
		hash.Write(key)
		hash.Write(value)
	})
	if err != nil {
		return
	}

	now := stateDigest{sum: [sha256.Size]byte(hash.Sum(nil)), node: proc.machine.id}
	s.mu.Lock()
	defer s.mu.Unlock()
	prev, ok := s.digests[applied]
	if !ok {
		s.digests[applied] = now
		return
	}

	sim.count("states compared")
	if prev.sum != now.sum {
		sim.fail("the states of nodes %d and %d differ at entry %d", prev.node, now.node, applied)
	}
}

// checkFinalStates compares the full state of all nodes once they are at the same index.
func (sim *simulation) checkFinalStates() {
	var text [nodes][]string
	var applied [nodes]uint64
	for range 1000 {
		for i, m := range sim.machines {
			text[i] = nil
			var err error
			if applied[i], err = m.running().broker.State().ScanReplicated(func(key, value []byte) {
				text[i] = append(text[i], fmt.Sprintf("%c %x = %x", key[0], key[1:], value))
			}); err != nil {
				sim.fail("node %d: %v", m.id, err)
				return
			}
		}

		if slices.Max(applied[:]) == slices.Min(applied[:]) {
			break
		}
		time.Sleep(7 * time.Millisecond)
	}

	if len(text[0]) < 20 || slices.Max(applied[:]) != slices.Min(applied[:]) {
		sim.fail("cannot compare states: applied indexes %v, %d entries", applied, len(text[0]))
	}
	for i := 1; i < nodes; i++ {
		if !slices.Equal(text[0], text[i]) {
			sim.fail("the states of nodes 1 and %d differ at entry %d:\n%s",
				i+1, applied[0], firstDifference(strings.Join(text[0], "\n"), strings.Join(text[i], "\n")))
		}
	}
	sim.count("final states compared")
}
