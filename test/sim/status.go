package sim

import (
	"context"
	"slices"
	"sync"
	"time"

	"queen/internal/console"
	"queen/internal/health"
	"queen/stages/record"
	"queen/test/consumetest"
)

// This file checks the verdict of `queen status` against the clients' history and the bucket.

const (
	// allowedLag is twice the normal lag and a minute. A table may lag two intervals and 10 s more.
	allowedLag     = 2*(maxWindow+safeGuard+discoveryInterval) + time.Minute
	tableAllowance = 2*tableInterval + 10*time.Second
	// tableInterval is longer than the windows, so that tables are paced, and shorter than settleTime.
	tableInterval = 12 * time.Second

	statusInterval = 2 * time.Second
	// statusAge is how old a status may be: a node waits 2 s for the other nodes, and reuses the
	// result for 1 s.
	statusAge = 3 * time.Second

	healthyChecked = "Healthy checked against overdue records"
)

// unrelatedCauses are the warnings that do not excuse a missing record, except in a paused queue.
// Some of them last for most of a run, so the checks treat a status that has only these as
// Healthy.
var unrelatedCauses = []health.Cause{
	health.CauseMissedMessages, health.CauseDeadLetters, health.CauseStuckGroup, health.CauseQueueOption,
	health.CauseNodeDown, health.CauseRemirror, health.CauseQueuePaused, health.CauseClockDiffers,
	health.CauseLearner, health.CauseTwoVoters, health.CauseUnencrypted, health.CauseHistoryUnreadable,
	health.CauseErasureUnfinished,
}

// status returns what `queen status` shows on this node. ok is false if the node has stopped.
func (proc *process) status() (status console.Overview, ok bool) {
	if proc == nil || proc.ctx.Err() != nil {
		return status, false
	}
	request := console.Request{Operator: true, Admin: true, Tenant: record.DefaultTenant}
	status, err := proc.console.Overview(proc.ctx, request)
	if err != nil || proc.poweredOff.Load() || proc.machine.running() != proc {
		return status, false
	}

	// A notice depends only on the payloads, and outlasts a run. So do a column that nobody fills, and the
	// warning about QUEEN_S3_WAIT_FOR_ROSTER, which stays off so that a node may also find the roster late.
	status.Problems = slices.DeleteFunc(status.Problems, func(p health.Problem) bool {
		return p.Cause == health.CauseColumnNotice || p.Cause == health.CauseColumnUnfilled ||
			p.Cause == health.CauseHistoryUnprotected
	})
	return status, true
}

// watchStatus checks the status of every running node until ctx ends.
func (sim *simulation) watchStatus(ctx context.Context) {
	var logTime record.Micros // of the previous round, so that no status is older
	var lastRound time.Time
	for ; ctx.Err() == nil; sleep(ctx, statusInterval) {
		if sim.erasures.isLast.Load() && time.Since(lastRound) < 10*statusInterval {
			continue // most of that time is spent waiting
		}
		since := lastRound
		lastRound = time.Now()

		for _, queue := range consumetest.Queues {
			sim.noteConsumerRecords(queue)
		}
		sim.checkStatus(instant{time: time.Now().Add(-statusAge), log: logTime})
		sim.completeness.check()
		sim.erasures.checkWrittenFiles(since)
		if proc := sim.newestNode(); proc != nil {
			logTime = max(logTime, proc.now().log)
		}
	}
}

// nodeProblems has the problems in the status of a node. It is zero if the node has not answered.
type nodeProblems struct {
	proc     *process
	problems []health.Problem
}

// checkStatus asks all nodes for their status. If one says Healthy, the lake must be complete as of
// the instant at.
func (sim *simulation) checkStatus(at instant) {
	var healthy, hidesPause [nodes]bool
	var answers [nodes]nodeProblems
	var asking sync.WaitGroup
	for i, m := range sim.machines {
		asking.Go(func() {
			proc := m.running()
			status, ok := proc.status()
			if ok {
				answers[i] = nodeProblems{proc: proc, problems: status.Problems}
			}
			isRelated := func(p health.Problem) bool { return !slices.Contains(unrelatedCauses, p.Cause) }
			healthy[i] = ok && !slices.ContainsFunc(status.Problems, isRelated)
			isPause := func(p health.Problem) bool { return p.Cause == health.CauseRemirror }
			hidesPause[i] = healthy[i] && !slices.ContainsFunc(status.Problems, isPause)
		})
	}
	asking.Wait()
	sim.erasures.checkStatus(answers[:])

	sim.lakes.update()
	node := slices.Index(healthy[:], true) + 1
	if node == 0 || sim.lakes.changedSince(at.time) || sim.t.Failed() {
		return
	}

	checked := 0
	for _, queue := range sim.history.mirroredQueues() {
		isPaused := sim.lakes.isPaused(queue) && !slices.Contains(hidesPause[:], true)
		if isPaused || sim.mayHaveBeenDisabled(queue, at) {
			continue
		}

		o := sim.findMissing(queue, func(acked instant, extra time.Duration) bool {
			return at.since(acked) > allowedLagOf(queue)+extra
		})
		checked += o.records
		if acknowledged := sim.operator.acknowledgedLosses(queue); o.notInLake > acknowledged {
			sim.lakes.failUnlessChanged(at.time, "node %d says Healthy at %s, but the lake lacks %d overdue "+
				"records of %s, and the operator has acknowledged the loss of %d",
				node, sim.elapsed(), o.notInLake, queue, acknowledged)
		}
		if o.notInTable > 0 {
			sim.lakes.failUnlessChanged(at.time,
				"node %d says Healthy at %s, but the table lacks %d overdue records of %s:\n%s",
				node, sim.elapsed(), o.notInTable, queue, sim.describeTable(queue))
		}
	}

	if checked > 0 {
		sim.count(healthyChecked)
	}
}

// checkStatusWasChecked fails a run in which no node ever said Healthy while records were overdue.
func (sim *simulation) checkStatusWasChecked() {
	sim.countMu.Lock()
	defer sim.countMu.Unlock()
	if sim.counts[healthyChecked] == 0 && !sim.t.Failed() {
		sim.fail("the status was never checked")
	}
}

// overdue counts the acknowledged records of a queue that are due.
type overdue struct{ records, notInLake, notInTable int }

// findMissing looks for the records of a queue that are due. isDue gets the time of a record's
// acknowledgement, and how much longer than the lake the table may take. A record counts as in the lake
// and the table if the operator has left it behind, by a move or by mirroring the queue again.
func (sim *simulation) findMissing(queue string, isDue func(acked instant, extra time.Duration) bool) (o overdue) {
	type recordID struct {
		partition string
		storedRecord
	}

	windows := sim.lakes.windowsOf(queue)
	published := sim.lastPublishedWindow(queue)
	sim.history.update(queue, func(q *queueHistory) {
		inTable := map[recordID]bool{} // has every record of the lake
		for _, w := range windows {
			for _, row := range w.rows {
				id := recordID{partition: row.Partition, storedRecord: q.identify(row)}
				inTable[id] = !sim.hasTables() || !w.current || w.K <= published
			}
		}

		for name, p := range q.partitions {
			for i := p.skipped; i < len(p.acked) && isDue(p.ackedAt[i], 0); i++ {
				o.records++
				isPublished, inLake := inTable[recordID{partition: name, storedRecord: p.acked[i]}]
				switch {
				case !inLake:
					o.notInLake++
				case !isPublished && isDue(p.ackedAt[i], tableAllowance):
					o.notInTable++
				}
			}
		}
	})
	return o
}

// lastPublishedWindow returns the last window of the table that the catalog serves, according to
// the table's metadata file in the current lake.
func (sim *simulation) lastPublishedWindow(queue string) uint64 {
	if !sim.hasTables() {
		return 0
	}
	m, err := sim.lake().readMetadata(queue, sim.newestEntry(queue).Published.Version)
	if err != nil || len(m.Snapshots) == 0 {
		return 0
	}
	return m.Snapshots[len(m.Snapshots)-1].Summary.K
}
