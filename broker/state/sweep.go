package state

import (
	"math"

	"queen/broker/command"
)

// Some commands cause more work than one raft entry may do: a million leases expire together, a
// configure ends a million delays, a commit makes a million lost ranges obsolete, or a renamed sink
// inherits a million ranges. The remaining work is part of the state, and the leader proposes sweep
// commands until the work is done.

// maxSweep is how many cursors, and how many lost ranges, one command visits: about 10 ms each.
const maxSweep = 4096

// sweepLimit returns maxSweep, or no limit if the cluster has no sweep command yet.
func (tx *transaction) sweepLimit() int {
	if tx.s.meta.clusterVersion < command.BoundedWorkVersion {
		return math.MaxInt
	}
	return maxSweep
}

// sweepEffect continues the remaining work. Expired leases need no code here, because every raft
// entry ends some of them.
type sweepEffect struct{}

func (sweepEffect) apply(tx *transaction) (any, error) {
	if err := tx.s.coordinator.Wake(tx.consumers(), maxSweep); err != nil {
		return nil, err
	}
	if err := tx.sweepInheritance(); err != nil {
		return nil, err
	}
	if next := tx.s.losses.nextSweep(); next != nil {
		return nil, tx.sweepLost(next, maxSweep)
	}
	return nil, nil
}

// SweepDue returns a channel for one receiver. It gets a value after every raft entry that leaves
// work for command.KindSweep.
func (s *State) SweepDue() <-chan struct{} { return s.sweepDue }

// DeleteDue returns a channel for one receiver. It gets a value after every raft entry that leaves
// Reader.UnfinishedDeletes.
func (s *State) DeleteDue() <-chan struct{} { return s.deleteDue }

// announceWork runs after each raft entry, under the write lock.
func (s *State) announceWork() {
	for _, q := range s.deleting {
		if !s.deletionWaits(q) {
			signal(s.deleteDue)
			break
		}
	}
	isDue := len(s.losses.sweeps) > 0 || len(s.inheritances) > 0 ||
		s.coordinator.IsWaking() || s.coordinator.HasExpired(s.meta.now, s.meta.ttlNow)
	if isDue && s.meta.clusterVersion >= command.BoundedWorkVersion {
		signal(s.sweepDue)
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
