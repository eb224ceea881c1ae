package sim

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/test/sim/erasetest"
)

// This file records which erasures the operators have asked for (eraser.go), and what has become of them.
// erasure_checks.go compares that with the bucket, and erasure_ambush.go has the faults.

// erasure is a request that a node has accepted. Only the fields from outcome on change, under erasures.mu.
type erasure struct {
	id      record.Micros
	named   record.Runs
	rows    []lake.Row // the named records that exist
	trimLog bool
	keys    map[string]bool // with their bucket: the objects that have a named record, and their manifests

	outcome     erasureOutcome
	confirmedAt time.Time
	writers     map[*process]bool // that have written one of the keys since the confirmation
}

// erasureOutcome is what the operator knows about an erasure.
type erasureOutcome int

const (
	erasureUnchanged erasureOutcome = iota // not confirmed, or refused
	erasureConfirmed                       // a confirmation was sent, and may have taken effect
	erasureDone
)

// erasures has the erasures of a run.
type erasures struct {
	sim      *simulation
	enabled  bool        // the run has erasures
	isLast   atomic.Bool // only the erasures keep the run going
	ambushes ambushes
	files    erasetest.Reader

	mu      sync.Mutex
	byQueue map[string][]*erasure // in the order of their IDs
	written map[string]time.Time  // by queue: when a PUT has last taken effect

	wrongStatus map[shownErasure]time.Time // since when; only checkStatus uses it
}

func newErasures(sim *simulation, enabled bool) *erasures {
	return &erasures{
		sim: sim, enabled: enabled, ambushes: ambushes{sim: sim},
		byQueue: map[string][]*erasure{}, written: map[string]time.Time{},
	}
}

// choosesErasures gives erasures to two seeds in eleven, and to no seed that was in use before they existed.
func choosesErasures(seed uint64) bool { return seed%11 == 8 || seed%11 == 10 }

// run erases from four queues at once. The faults end with ctx. An owner that has just taken over waits 120 s, so
// most of the work is done later, among the ambushes. run returns when no erasure is left unfinished.
func (e *erasures) run(ctx context.Context) {
	if !e.enabled {
		return
	}

	sim := e.sim
	g := sim.newGenerator(erasureStream, 0)
	e.layAmbushes(g.split())
	queues := []string{
		groupQueue, doomedQueue, pick(g, "q0", "q1"),
		pick(g, heldQueue, heldQueue, lossyQueue, shortRetentionQueue, "churn1", switchedQueues[0]),
	}

	var work sync.WaitGroup
	for _, queue := range queues {
		r := newEraser(sim, queue, g.split())
		work.Go(func() { r.run(ctx) })
	}
	work.Wait()
	e.ambushes.stop()

	for _, queue := range queues { // a confirmation without a response may have taken effect
		var entry sinkstate.Erasure
		if !waitFor(func() bool {
			entry = sim.newestNode().erasureOf(queue)
			return !entry.NeedsOwner()
		}) {
			sim.fail("an erasure of %s has not ended ten minutes after the last fault: %+v", queue, entry)
		}
	}
}

func (e *erasures) locked(do func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	do()
}

// queues returns the queues for which a request was accepted.
func (e *erasures) queues() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Sorted(maps.Keys(e.byQueue))
}

// begun returns copies of those erasures of a queue that may have changed something.
func (e *erasures) begun(queue string) (begun []erasure) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, x := range e.byQueue[queue] {
		if x.outcome != erasureUnchanged {
			begun = append(begun, *x)
		}
	}
	return begun
}

// erased returns the records that the erasures of a queue have named.
func (e *erasures) erased(queue string) (erased erasetest.Erased) {
	for _, x := range e.begun(queue) {
		erased.MayBeGone = erased.MayBeGone.Union(x.named)
		if x.outcome == erasureDone {
			erased.Gone = erased.Gone.Union(x.named)
		}
	}
	return erased
}

// goneOn returns the records of the erasures that are done in a node's state.
func (e *erasures) goneOn(proc *process, queue string) (gone record.Runs) {
	entry := proc.erasureOf(queue)
	for _, x := range e.begun(queue) {
		isKnown := x.id < entry.ID || (x.id == entry.ID && entry.State == sinkstate.ErasureDone)
		if x.outcome == erasureDone && isKnown {
			gone = gone.Union(x.named)
		}
	}
	return gone
}

// mayBeErased reports whether an erasure that may have begun names a record for which matches holds.
func (e *erasures) mayBeErased(queue string, matches func(lake.Row) bool) bool {
	return slices.ContainsFunc(e.begun(queue), func(x erasure) bool { return slices.ContainsFunc(x.rows, matches) })
}

// changedKeys returns the keys, with their bucket, that may have had several contents.
func (e *erasures) changedKeys() map[string]bool {
	keys := map[string]bool{}
	for _, queue := range e.queues() {
		for _, x := range e.begun(queue) {
			maps.Copy(keys, x.keys)
		}
	}
	return keys
}

// trimmedOffsets returns the offset before which erasures may have trimmed a partition of the log. The partition must
// never have been created again, and the lake must have lost none of its records.
func (e *erasures) trimmedOffsets(queue, partition string) (end int64) {
	var cutoff record.Micros
	for _, x := range e.begun(queue) {
		if x.trimLog {
			cutoff = max(cutoff, x.named[len(x.named)-1].TS+1)
		}
	}
	if cutoff == 0 {
		return 0
	}

	e.sim.history.update(queue, func(q *queueHistory) { end = int64(q.partition(partition).skipped) })
	for _, w := range e.sim.lakes.windowsOf(queue) {
		for _, row := range w.rows {
			if row.Partition == partition && record.MicrosOf(row.TS) < cutoff {
				end = max(end, row.Offset+1)
			}
		}
	}
	return end
}

// erasureOf returns the latest erasure of a queue in the node's state. It is zero if there is none, or if the node is
// nil or has stopped.
func (proc *process) erasureOf(queue string) (latest sinkstate.Erasure) {
	if proc == nil {
		return latest
	}

	key := sinkstate.ErasureKey(queue)
	entries, _ := proc.broker.LocalKV(record.DefaultTenant).Entries(proc.ctx, []string{key})
	for _, entry := range entries {
		var err error
		if latest, err = sinkstate.ParseErasure(entry.Value); err != nil {
			proc.machine.world.fail("%s: %s: %v", proc.machine, key, err)
		}
	}
	return latest
}
