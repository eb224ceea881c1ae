package raftnode

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"queen/internal/base/retry"
)

// raft's heartbeats do not touch the disk. So a leader whose disk hangs stays the leader, and commits
// nothing. watchDisk therefore stops a node whose log write, or whose apply, has missed
// Options.WriteTimeout. It does so only if the other voters are a majority with working disks. If the
// storage of all nodes hangs, or a command stalls all of them, stopping would only prolong the outage.
//
// A push waits for about three writes of the leader, so writes just below the timeout would stop the
// clients of all nodes too. A leader whose write has stalled therefore hands over, on the same condition.
const (
	// DefaultWriteTimeout is the default of Options.WriteTimeout.
	DefaultWriteTimeout = 15 * time.Second
	// watchInterval is the unit in which an operation is timed. Counting intervals, instead of reading
	// a clock, ignores the time for which the whole process was suspended.
	watchInterval = 250 * time.Millisecond
	// A disk is slow if slowWrites log writes within slowPeriod have each taken slowWriteTime. A stalled
	// write counts again in every watchInterval, so the node does not look well between two such writes.
	slowWriteTime = time.Second
	slowWrites    = 3
	slowPeriod    = time.Minute
	// stalledAfter is when an operation counts as stalled in the status, unless the timeout is shorter.
	stalledAfter = 5 * time.Second

	// diskPath is the HTTP path at which a node checks its disk.
	diskPath         = "/disk"
	diskProbeTimeout = 3 * time.Second
	// diskProbeKey is the key in the stable store that a node writes to check its disk.
	diskProbeKey = "Probe"
)

// operationTimer times an operation that runs on one goroutine at a time.
type operationTimer struct {
	name  string
	steps func() uint64 // rises when the operation begins and when it ends, so it is odd in between
	seen  uint64
	took  time.Duration
}

// tick is called every watchInterval. It returns for how long the current operation has been running.
func (t *operationTimer) tick() time.Duration {
	steps := t.steps()
	t.took += watchInterval
	if steps != t.seen || steps%2 == 0 {
		t.took = 0
	}
	t.seen = steps
	return t.took
}

// diskState is what watchDisk has found.
type diskState struct {
	busyFor atomic.Int64 // nanoseconds for which the current log write or apply has been running
	slow    atomic.Bool
	probing atomic.Bool // a probe is writing
}

func (n *Node) isStalled() bool {
	return time.Duration(n.disk.busyFor.Load()) >= min(stalledAfter, n.opts.WriteTimeout)
}

// canJoinQuorum reports whether this node can vote and store entries, as far as it knows.
func (n *Node) canJoinQuorum() bool {
	return !n.hasFailed() && !n.voteGate.isClosed() && !n.isStalled()
}

func (n *Node) watchDisk(ctx context.Context) {
	entries := operationTimer{name: "a write to the raft log", steps: n.raftLog.WriteSteps}
	vote := operationTimer{name: "storing raft's term or vote", steps: n.stable.WriteSteps}
	apply := operationTimer{name: "applying a raft entry", steps: n.fsm.steps.Load}
	var slowAt [slowWrites]time.Duration // the times of the last slow writes, oldest first
	slowSeen := 0

	for range retry.Ticks(ctx, watchInterval) {
		write := &entries
		if vote.tick() > entries.tick() {
			write = &vote
		}
		writing := write.took
		if writing == slowWriteTime || writing >= stalledAfter {
			copy(slowAt[:], slowAt[1:])
			slowAt[slowWrites-1] = n.opts.Elapsed()
			slowSeen++
		}

		slow := slowSeen >= slowWrites && n.opts.Elapsed()-slowAt[0] <= slowPeriod
		if wasSlow := n.disk.slow.Swap(slow); slow && !wasSlow {
			n.opts.Log.Warn().Dur("longer_than", slowWriteTime).Msg("writes to the raft log are slow, check the disk")
		}

		if writing == stalledAfter && n.IsLeader() {
			n.wg.Go(func() { n.leaveStalledDisk(ctx) })
		}

		longest := write
		if apply.tick() > writing {
			longest = &apply
		}
		n.disk.busyFor.Store(int64(longest.took))
		if overdue := longest.took - n.opts.WriteTimeout; overdue >= 0 && overdue%stalledAfter < watchInterval {
			n.handleStall(ctx, longest)
		}
	}
}

// leaveStalledDisk hands over the leadership if the other voters can go on without this node's disk.
func (n *Node) leaveStalledDisk(ctx context.Context) {
	if working, quorum := n.countWorkingDisks(ctx); working < quorum || ctx.Err() != nil {
		return
	}
	n.opts.Log.Warn().Dur("longer_than", stalledAfter).
		Msg("a write to the raft log has stalled, handing over the leadership")
	n.awaitTransfer(n.raft.LeadershipTransfer)
}

// handleStall stops the node if the other voters can go on without it.
func (n *Node) handleStall(ctx context.Context, op *operationTimer) {
	working, quorum := n.countWorkingDisks(ctx)
	switch {
	case op.steps() != op.seen || ctx.Err() != nil: // if all disks hung, they may all have recovered just now
	case working >= quorum:
		n.transport.conns.close() // ends the heartbeats at once, because Close will hang on the disk
		n.fail(fmt.Errorf("%s has not finished within %v, while the disks of the other nodes work: "+
			"repair or replace this node's disk", op.name, op.took))
	default:
		n.opts.Log.Error().Str("operation", op.name).Dur("for", op.took).Int("other_working_disks", working).
			Int("needed", quorum).Msg("the disk has stalled; waiting, because the cluster needs this node")
	}
}

// countWorkingDisks returns how many other voters can write to their disks, and the size of a quorum.
func (n *Node) countWorkingDisks(ctx context.Context) (working, quorum int) {
	ctx, cancel := context.WithTimeout(ctx, diskProbeTimeout)
	defer cancel()

	others, quorum := n.otherVoters()
	var count atomic.Int64
	var probes sync.WaitGroup
	for _, id := range others {
		probes.Go(func() {
			if _, err := n.forwarder.get(ctx, id, diskPath); err == nil {
				count.Add(1)
			}
		})
	}
	probes.Wait()
	return int(count.Load()), quorum
}

// handleDiskProbe succeeds if this node could take part in a quorum. It has to write something itself,
// because a leader that hangs sends no entries.
func (f *forwarder) handleDiskProbe(w http.ResponseWriter, _ *http.Request) {
	n := f.node
	if !n.canJoinQuorum() || !n.disk.probing.CompareAndSwap(false, true) {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	defer n.disk.probing.Store(false)
	if err := n.store.SetUint64([]byte(diskProbeKey), 0); err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}
