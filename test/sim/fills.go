package sim

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/internal/sinkstate"
	"queen/internal/testutil/tabletest"
	"queen/stages/typed"
)

// This file has the client that does what `queen queue columns fill` does, and checks that its fills end.
// tabletest.Check finds a snapshot that has a record twice, or lacks one.

// The situations that the fixed seeds must reach.
const (
	fillPublished   = "fill: file published"
	fillCancelled   = "fill: cancelled"
	fillChecked     = "fill: requested during the faults, and checked"
	idleFillChecked = "fill: of an idle queue, and checked"
	crashInFill     = "fill: crash while a file is written"
	takeoverInFill  = "fill: takeover while a file is written"
	cancelInFill    = "fill: cancel while a file is written"
	dropInFill      = "fill: drop while a file is written"
)

const fillPath = "/api/v1/sinks/fill"

// fillPromise is a request for a fill that was acknowledged.
type fillPromise struct {
	from    string
	columns []string // the columns that were acknowledged before the request
}

// fills has what the clients have asked of each table.
type fills struct {
	sim *simulation

	mu       sync.Mutex
	promises map[string]fillPromise // by queue; a cancel removes the promise
	cancels  map[string]int         // by queue: the cancels that were sent
	// unanswered counts the cancels without a response, by queue. They may take effect at any time.
	unanswered map[string]int
}

func newFills(sim *simulation) *fills {
	return &fills{sim: sim, promises: map[string]fillPromise{}, cancels: map[string]int{}, unanswered: map[string]int{}}
}

// run adds columns, and requests and cancels fills, until ctx ends.
func (f *fills) run(ctx context.Context) {
	if !f.sim.hasTables() {
		return
	}

	g := f.sim.newGenerator(fillStream, 0)
	for sleep(ctx, f.sim.setup.firstOutage); ctx.Err() == nil; sleep(ctx, g.duration(0, 8*time.Second)) {
		step := g.split()
		queue := pick(step, "q0", "q1") // few, so that fills replace the files of earlier fills
		if step.oneIn(2) {
			queue = pick(step, f.sim.history.mirroredQueues()...) // some are deleted, paused or mirrored again
		} else {
			f.sim.history.addColumn(step, queue)
		}

		if f.request(queue, pick(step, "", "", secondDay)) && step.oneIn(4) {
			sleep(ctx, step.duration(0, time.Second))
			f.cancel(queue)
		}
	}
}

// send sends a request to a random node that runs the audited sink.
func (f *fills) send(req protocol.FillRequest) (resp protocol.FillResponse, ok bool) {
	proc := f.sim.anyNode()
	if proc == nil || proc.settings.name == secondSink {
		return resp, false
	}

	ctx, cancel := context.WithTimeout(proc.ctx, 10*time.Second)
	defer cancel()
	body, _ := json.Marshal(req)
	status, text := proc.request(ctx, http.MethodPost, fillPath, body)
	f.sim.faultLog.printf("  (fill %s on node %d: %d %.200s)", body, proc.machine.id, status, text)
	return resp, status == http.StatusOK && !proc.poweredOff.Load() && json.Unmarshal(text, &resp) == nil
}

// request reports whether a fill was acknowledged.
func (f *fills) request(queue, from string) bool {
	promise := fillPromise{from: from}
	f.sim.history.update(queue, func(q *queueHistory) {
		for _, c := range q.added {
			promise.columns = append(promise.columns, c.Name)
		}
	})
	f.mu.Lock()
	cancels := f.cancels[queue]
	f.mu.Unlock()

	_, ok := f.send(protocol.FillRequest{Queue: queue, From: from})
	f.mu.Lock()
	defer f.mu.Unlock()
	if ok && f.cancels[queue] == cancels && f.unanswered[queue] == 0 {
		f.promises[queue] = promise
	}
	return ok
}

// cancel reports whether the table's last fill is cancelled now.
func (f *fills) cancel(queue string) bool {
	f.mu.Lock()
	delete(f.promises, queue)
	f.cancels[queue]++
	f.unanswered[queue]++
	f.mu.Unlock()

	resp, ok := f.send(protocol.FillRequest{Queue: queue, Cancel: true})
	if !ok {
		return false
	}
	f.mu.Lock()
	f.unanswered[queue]--
	f.mu.Unlock()

	cancelled := resp.Fill != nil && resp.Fill.State == sinkstate.FillCancelled
	if cancelled {
		f.sim.count(fillCancelled)
	}
	return cancelled
}

// finish checks the fills that the faults have met. It then adds columns to two queues that get no more
// records, and fills their tables three times, so that snapshots with replaced files expire. The faults must
// have ended.
func (f *fills) finish() {
	if !f.sim.hasTables() {
		return
	}
	for _, queue := range f.sim.history.mirroredQueues() {
		if f.check(queue) {
			f.sim.count(fillChecked)
		}
	}

	g := f.sim.newGenerator(fillStream, 1)
	clear(f.unanswered)
	for range 3 {
		idle := slices.DeleteFunc([]string{maxWaitQueue, heldQueue}, func(queue string) bool {
			return !f.sim.history.addColumn(g, queue) || !f.request(queue, "")
		})
		time.Sleep(time.Second) // until every node has applied the requests
		for _, queue := range idle {
			if f.check(queue) {
				f.sim.count(idleFillChecked)
			}
		}
	}
}

// check waits until no fill of a queue is running, and reports whether there was a promise to check.
func (f *fills) check(queue string) (checked bool) {
	sim := f.sim
	var entry sinkstate.Table
	var rests bool
	ended := waitFor(func() bool {
		entry = sim.newestEntry(queue)
		rests = sim.isDeleted(sim.machines[0].running(), queue) || entry.Published.Version == 0
		return rests || !entry.Fill.Running()
	})
	if !ended {
		sim.fail("the fill of %s has not ended in ten minutes:\n%s", queue, sim.describeTable(queue))
		return false
	}

	promise, promised := f.promises[queue]
	if !promised || rests {
		return false
	}
	if entry.Fill == nil || entry.Fill.State != sinkstate.FillDone || entry.Fill.SkippedFiles > 0 {
		sim.fail("a fill of %s was acknowledged, but is not done:\n%s", queue, sim.describeTable(queue))
		return false
	}

	var columns []typed.LakeColumn
	version := entry.Published.Version
	_ = json.Unmarshal([]byte(sim.readMetadata(queue, version).Properties["queen.columns"]), &columns) // may be absent
	names := slices.Clone(promise.columns)
	for _, c := range columns {
		if c.ID <= entry.Fill.Column {
			names = append(names, c.Name)
		}
	}

	// A later request without a response may have filled fewer days with more columns.
	from := max(promise.from, entry.Fill.From)
	if err := tabletest.CheckFilled(sim.lake(), sim.lake().metadataKey(queue, version), from, names); err != nil {
		sim.fail("the fill of %s is done, but %v", queue, err)
	}
	return len(names) > 0
}
