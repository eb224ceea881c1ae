package state

// Some commands cause more work than one raft entry may do. For example:
//   - A million consumer leases expire together.
//   - A configure command ends a million delivery delays.
//   - A sink commits a window that reports a million lost ranges of offsets (lost.go).
//   - A copy of a cluster removes the sinks of the original (sink_removal.go).
//
// The remaining work is part of the state, and the leader proposes sweep commands until the work is
// done.

// maxSweep limits the work of one command to this many consumer cursors and this many lost ranges.
// Each of the two takes about 10 ms.
const maxSweep = 4096

// sweepEffect continues the remaining work. Expired consumer leases need no code here, because
// every raft entry ends some of them.
type sweepEffect struct{}

func (sweepEffect) apply(tx *transaction) (any, error) {
	if err := tx.s.coordinator.Wake(tx.consumers(), maxSweep); err != nil {
		return nil, err
	}
	if err := tx.continueSinkRemoval(); err != nil {
		return nil, err
	}
	if next := tx.s.losses.nextSweep(); next != nil {
		return nil, tx.sweepLost(next, maxSweep)
	}
	return nil, nil
}

// SweepDue returns a channel that gets a value after a raft entry, if work remains for a sweep
// command. Only one goroutine may receive from the channel.
func (s *State) SweepDue() <-chan struct{} { return s.sweepDue }

// DeleteDue returns a channel that gets a value after a raft entry, if Reader.UnfinishedDeletes is
// not empty. Only one goroutine may receive from the channel.
func (s *State) DeleteDue() <-chan struct{} { return s.deleteDue }

// announceWork signals SweepDue and DeleteDue if work remains. It runs after each raft entry, under
// the write lock.
func (s *State) announceWork() {
	if len(s.deleting) > 0 {
		signal(s.deleteDue)
	}
	isDue := len(s.losses.sweeps) > 0 || s.coordinator.IsWaking() || s.coordinator.HasExpired(s.meta.now, s.meta.ttlNow)
	if isDue || s.Recovery().Removal != nil {
		signal(s.sweepDue)
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
