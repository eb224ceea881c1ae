package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/testutil/tabletest"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// settleTime is how long the sinks keep running once every acknowledged record is in the lake. In
// that time they mirror the pushes with an unknown outcome, and a broken sink gets the chance to
// write a wrong window.
const settleTime = 15 * time.Second

// check waits until the nodes agree and everything is in the lake, and reports what is wrong.
func (sim *simulation) check() {
	sim.waitForConvergence()
	time.Sleep(settleTime)
	for _, m := range sim.machines {
		if m.running() == nil {
			sim.fail("the logs cannot be compared without node %d", m.id)
			return
		}
	}

	logs := sim.readLogs()
	for range 30 { // retention continues, and one node may be an entry ahead of another
		if logs[0] == logs[1] && logs[1] == logs[2] {
			break
		}
		time.Sleep(time.Second)
		logs = sim.readLogs()
	}

	for id := 2; id <= nodes; id++ {
		if logs[id-1] != logs[0] {
			sim.fail("node %d and node 1 differ:\n%s", id, firstDifference(logs[0], logs[id-1]))
		}
	}

	sim.fills.finish()
	heads := sim.checkTables()
	for _, table := range sim.gc(0) {
		sim.fail("gc: %s", table.Error)
	}
	sim.checkFinalStates()
	sim.completeness.check()
	sim.checkHistory()
	sim.checkTimestamps()
	sim.checkPuts()
	sim.erasures.checkFinal()
	sim.ambushes.countRedoneWindows()
	sim.owners.check(sim)

	for _, queue := range sim.history.mirroredQueues() {
		sim.checkLakes(queue, heads[queue])
		sim.checkColumns(queue)
		if sim.hasTables() {
			sim.checkVersions(queue)
		}
	}
}

// checkLakes audits a queue's part of the current lake, and compares all lakes with what was
// acknowledged.
func (sim *simulation) checkLakes(queue string, table tabletest.Head) {
	q := sim.history.queues[queue]
	current := sim.lake()
	o := audit.Options{Options: lake.Options{Prefix: current.prefix, Queue: queue}}
	o.Now = time.Now()
	o.Log = sim.machines[rand.IntN(nodes)].running().log()
	o.Location = sinkapi.NewLocation(sim.s3.Endpoint(), current.bucket, current.prefix)
	sum, err := sim.erasures.audit(o)
	if err != nil {
		sim.fail("audit: %v", err)
	}

	inCurrent := sim.lakeRecords(queue)
	logIsComplete := !q.mayRemove && len(sim.erasures.begun(queue)) == 0
	if sum.Records != inCurrent || (logIsComplete && sum.Compared != sum.Records) {
		sim.fail("the lake of %s: %s; want %d records", queue, sum, inCurrent)
	}
	most := sum.Records
	if sim.newestEntry(queue).Published.DroppedBefore != "" {
		most += sum.Erased // the count of dropped records may include the erased ones
	}
	if sim.hasTables() && (table.Records < sum.Records || table.Records > most) {
		sim.fail("the table of %s is %+v, but the lake has %s", queue, table, sum)
	}
	sim.checkTotals(queue)

	records, lost := sim.checkBalances(queue)
	if records+lost < q.total || records+lost > q.total+q.unknown {
		sim.fail("the lake of %s: %d records, %d lost; %d records were acknowledged, and %d have an unknown outcome",
			queue, records, lost, q.total, q.unknown)
	}
	sim.checkLosses(queue, lost)

	sim.checkSuperseded(queue)
	for _, earlier := range sim.lakes.earlier {
		if earlier != current && !sim.operator.emptied[lakePart{lake: earlier, queue: queue}] {
			sim.checkLeftBehind(earlier.snapshot().part(queue))
		}
	}

	sim.add("windows", sum.Windows)
	sim.add("records", records)
	sim.add("lost", lost)
	sim.add("lost in "+queue, lost)
}

// The situations that the fixed seeds must reach.
const (
	keptForSink = "retention: windows of expired records that have waited for the sink"
	lostToLimit = "retention: records lost to " + holdLimit
)

// longWait is longer than a queue with a limit of 10 s would keep a record for the sink.
const longWait = 90 * time.Second

// checkLosses checks that retention has lost no record of a queue that has no limit and was never
// paused. The operator never unregisters the audited sink.
func (sim *simulation) checkLosses(queue string, lost int) {
	q := sim.history.queues[queue]
	byRetention := lost - q.lostByDeletes
	switch {
	case byRetention < 0:
		sim.fail("the lake of %s: %d lost; deletes have reported %d records as lost", queue, lost, q.lostByDeletes)
	case byRetention > 0 && !q.mayLose:
		sim.fail("the lake of %s: retention has passed the sink without a limit, and lost %d records",
			queue, byRetention)
	case q.hasHoldLimit && !q.deleted:
		sim.add(lostToLimit, byRetention)
	case q.expires && !q.mayLose && !q.deleted:
		for _, w := range sim.lakes.windowsOf(queue) {
			if len(w.rows) > 0 && w.seen.Sub(w.rows[0].TS) > longWait {
				sim.count(keptForSink)
			}
		}
	}
}

// checkLeftBehind audits a part of a lake that the sink no longer writes to. The sink may have been
// fenced in the middle of a window.
func (sim *simulation) checkLeftBehind(part partialLake) {
	report := func(p lake.Problem) {
		if !strings.HasPrefix(p.What, "is not listed in any manifest") {
			sim.fail("left behind in %s: %s", part, p)
		}
	}
	_, err := audit.Verify(sim.t.Context(), part, audit.Options{Options: lake.Options{Prefix: part.prefix}}, report)
	_, tableErr := tabletest.Check(part)
	if err := cmp.Or(err, tableErr); err != nil {
		sim.fail("left behind in %s: %v", part, err)
	}
}

// checkSuperseded checks that a queue that was mirrored again has left out no record that the log
// still has.
func (sim *simulation) checkSuperseded(queue string) {
	left := map[string]record.Micros{} // by partition: the newest record that was left out
	for _, w := range sim.lakes.windowsOf(queue) {
		for _, row := range w.rows {
			if w.rewinds > 0 {
				left[row.Partition] = record.MicrosOf(row.TS)
			}
		}
	}

	for partition, ts := range left {
		rows := sim.machines[0].running().readPartition(sim, queue, partition)
		if len(rows) > 0 && rows[0].TS <= ts {
			sim.fail("%s/%s: offset %d is in the log, but was not mirrored again", queue, partition, rows[0].Offset)
		}
	}
}

// isDeleted reports whether a client has deleted a queue, and the node now has no queue of that
// name.
func (sim *simulation) isDeleted(proc *process, queue string) bool {
	code, _ := proc.request(sim.t.Context(), "GET", "/api/v1/resources/queues/"+queue, nil)
	return code == http.StatusNotFound && sim.history.queues[queue].deleted
}

// waitForConvergence waits until every node has applied the log, and every acknowledged record is
// in a committed window or listed as lost.
func (sim *simulation) waitForConvergence() {
	var last uint64 // highest applied index after the clients have stopped
	for _, m := range sim.machines {
		if proc := m.running(); proc != nil {
			last = max(last, proc.broker.State().Applied())
		}
	}

	pending := sim.history.mirroredQueues()
	for range 120 {
		time.Sleep(5 * time.Second)
		pending = slices.DeleteFunc(pending, sim.isMirrored)
		if len(pending) == 0 && sim.allApplied(last) && sim.allCommitted() {
			return
		}
	}

	for _, m := range sim.machines {
		proc := m.running()
		if proc == nil {
			sim.fail("node %d is not running", m.id)
			continue
		}
		sim.fail("node %d has not converged ten minutes after the last fault: %+v\n%s",
			m.id, proc.broker.Status(), proc.sinkStatus())
	}
}

func (sim *simulation) allApplied(last uint64) bool {
	for _, m := range sim.machines {
		proc := m.running()
		if proc == nil || !proc.ready.Load() || proc.broker.State().Applied() < last {
			return false
		}
	}
	return true
}

// readLogs reads all records of each node.
func (sim *simulation) readLogs() [nodes]string {
	var out [nodes]string
	for i, m := range sim.machines {
		var b strings.Builder
		proc := m.running()
		for _, queue := range sim.history.pushedQueues() {
			for c := range clients {
				for _, rec := range proc.readPartition(sim, queue, fmt.Sprintf("c%d", c)) {
					fmt.Fprintf(&b, "%s/c%d %d %d %s %s\n", queue, c, rec.Offset, rec.TS, rec.TxID, rec.Payload)
				}
			}
		}
		out[i] = b.String()
	}
	return out
}

// checkHistory checks that each acknowledged record is in the log exactly once, in its client's
// order.
func (sim *simulation) checkHistory() {
	proc := sim.machines[0].running()
	for _, queue := range sim.history.pushedQueues() {
		for c := range clients {
			at := fmt.Sprintf("%s/c%d", queue, c)
			q := sim.history.queues[queue]
			pushed := cmp.Or(q.partitions[fmt.Sprintf("c%d", c)], &partitionHistory{})

			var got, want []string
			for _, rec := range proc.readPartition(sim, queue, fmt.Sprintf("c%d", c)) {
				if !pushed.unknown[string(rec.Payload)] {
					got = append(got, string(rec.Payload))
				}
			}
			for _, r := range pushed.acked {
				want = append(want, r.payload)
			}

			removed := len(want) - len(got)
			isTrimmed := removed > 0 &&
				pushed.acked[removed-1].offset < sim.erasures.trimmedOffsets(queue, fmt.Sprintf("c%d", c))
			if isTrimmed || (q.mayRemove && removed > 0) {
				want = want[removed:] // an erasure, retention or a delete has removed the others
			}
			if !slices.Equal(got, want) {
				sim.fail("%s: the log has %d records, %d were acknowledged:\n%s",
					at, len(got), len(want), firstDifference(strings.Join(want, "\n"), strings.Join(got, "\n")))
			}
		}
	}
}

// checkTimestamps checks that no two pushes share a timestamp and that timestamps increase with
// offsets within a partition.
func (sim *simulation) checkTimestamps() {
	proc := sim.machines[0].running()
	pushes := map[record.Micros]string{}
	for _, queue := range sim.history.pushedQueues() {
		for c := range clients {
			last := record.Beginning
			lastPush := ""
			for _, rec := range proc.readPartition(sim, queue, fmt.Sprintf("c%d", c)) {
				push := rec.TxID[:strings.LastIndex(rec.TxID, "-")] // client and number
				if prev, ok := pushes[rec.TS]; ok && prev != push {
					sim.fail("pushes %s and %s share timestamp %d", prev, push, rec.TS)
				}
				if rec.TS < last || (push != lastPush && rec.TS == last) {
					sim.fail("%s/c%d: offset %d of push %s has timestamp %d, after %d of push %s",
						queue, c, rec.Offset, push, rec.TS, last, lastPush)
				}

				pushes[rec.TS] = push
				last = rec.TS
				lastPush = push
			}
		}
	}
}

// checkPuts checks that all uploads to one key had the same body, except for checkpoints, rosters
// and version hints. A manifest names its sink, so the first manifest may also change with that name.
// A queue that is mirrored again gets new hour markers. An erasure changes the objects that have its
// records, and their manifests.
// A multipart upload has a single part, which counts as the body once the upload is completed.
func (sim *simulation) checkPuts() {
	mayRename := sim.operator.plans(wrongName)
	mayRewind := sim.operator.plans(mirrorAgain, moveAgain) || sim.erasures.enabled
	erased := sim.erasures.changedKeys()
	sums := map[string]string{}
	parts := map[string]string{} // by upload id

	for _, r := range sim.s3.Requests() {
		if r.Op == "multipart_part" && r.Status == http.StatusOK {
			parts[r.Query.Get("uploadId")] = r.SHA256
		}
		if r.Op == "multipart_complete" {
			r.SHA256 = parts[r.Query.Get("uploadId")]
		}

		writesObject := r.Op == "put" || r.Op == "multipart_complete"
		if !writesObject || r.SHA256 == "" || strings.Contains(r.Key, "/checkpoint/") ||
			strings.HasSuffix(r.Key, "/version-hint.text") || isRosterKey(r.Key) || erased[r.Key] ||
			(mayRename && strings.HasSuffix(r.Key, "/windows/0000000001.json")) ||
			(mayRewind && strings.Contains(r.Key, "/hours/")) ||
			r.Header.Get("Content-Length") != fmt.Sprint(r.Bytes) {
			continue
		}

		if prev, ok := sums[r.Key]; ok && prev != r.SHA256 {
			sim.fail("%s was sent with two different bodies", r.Key)
		}
		sums[r.Key] = r.SHA256
	}
}

func isRosterKey(key string) bool { return strings.Contains(key, "/_queen/roster/") }

func firstDifference(a, b string) string {
	x := strings.Split(a, "\n")
	y := strings.Split(b, "\n")
	for i := range max(len(x), len(y)) {
		var p, q string
		if i < len(x) {
			p = x[i]
		}
		if i < len(y) {
			q = y[i]
		}

		if p != q {
			return fmt.Sprintf("line %d: %q\n     and %q", i, p, q)
		}
	}
	return "nothing"
}
