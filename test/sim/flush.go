package sim

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/stages/record"
)

// This file has the clients that do what `queen sink flush` does, and checks the lake after each success.

const (
	flushChecked     = "flush checked"
	slowQueueFlushed = "flush of the slow queue checked"

	// slowQueue has windows that last longer than a run, so its records depend on flushes.
	slowQueue  = "slow"
	slowWindow = 10 * time.Minute

	flushClients = 2
	flushTimeout = 30 * time.Second
)

// runFlushes pushes to slowQueue and flushes until ctx ends. It leaves that queue with ordinary windows.
func (sim *simulation) runFlushes(ctx context.Context) {
	sim.history.configure(slowQueue, noRetention)
	sim.setOption(slowQueue, "sinkMaxWindowMs", slowWindow.Milliseconds())
	defer sim.setOption(slowQueue, "sinkMaxWindowMs", nil)

	var work sync.WaitGroup
	defer work.Wait()
	for n := range flushClients {
		g := sim.newGenerator(flushStream, n)
		work.Go(func() {
			for sleep(ctx, g.duration(0, 20*time.Second)); ctx.Err() == nil; sleep(ctx, g.duration(0, 20*time.Second)) {
				sim.flush(ctx, pick(g, "", "q0", slowQueue, slowQueue))
			}
		})
	}

	pushes := sim.newGenerator(flushStream, flushClients)
	c := queueClient{history: sim.history, queue: slowQueue}
	for ctx.Err() == nil {
		c.pushFor(ctx, pushes, noRetention, 30*time.Second)
	}
}

// flush flushes a queue, or all queues if the name is empty, and checks each queue as soon as a node calls
// it complete. Every request goes to a random node.
func (sim *simulation) flush(ctx context.Context, queue string) {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	start := time.Now()
	waiting := []string{queue}
	if queue == "" {
		waiting = sim.history.mirroredQueues()
	}

	req := protocol.FlushRequest{Queue: queue}
	var requested time.Time
	for ; len(waiting) > 0 && ctx.Err() == nil; sleep(ctx, 500*time.Millisecond) {
		if time.Since(requested) >= protocol.FlushLifetime/2 {
			body, _ := json.Marshal(req)
			status, text, _ := sim.requestAnyNode(http.MethodPost, protocol.FlushPath, body)
			var resp protocol.FlushResponse
			if status != http.StatusOK || json.Unmarshal(text, &resp) != nil {
				continue
			}
			requested = time.Now()
			req.Through = resp.Through
		}

		waiting = slices.DeleteFunc(waiting, func(queue string) bool {
			return sim.checkFlush(queue, start, req.Through)
		})
	}
}

// checkFlush reports whether a flush that began at start is done for a queue. If the flush has succeeded,
// it looks for the earlier records. It compares true times, so it does not rely on the broker's timestamps.
func (sim *simulation) checkFlush(queue string, start time.Time, through record.Micros) (done bool) {
	proc := sim.anyNode()
	if proc == nil {
		return false
	}

	sink, _ := sim.lakes.binding()
	answer, err := proc.broker.Queues(record.DefaultTenant, sink).Completeness(queue)
	if err != nil || answer.Stopped || answer.Through < through {
		return false
	}

	sim.lakes.update()
	o := sim.findMissing(queue, func(acked instant, _ time.Duration) bool { return acked.time.Before(start) })
	_, mayBeLost := answer.FindLoss(record.Beginning, through)
	since := start.Add(-time.Millisecond)
	lakeChanged := sim.lakes.changedSince(since) || sim.lakes.isPaused(queue) || sim.lakes.rewoundSince(answer)

	switch {
	case mayBeLost || lakeChanged || o.records == 0 || sim.t.Failed():
	case o.notInLake > 0 || o.notInTable > 0:
		sim.lakes.failUnlessChanged(since,
			"a flush of %s has succeeded at %s, but the lake lacks %d earlier records, and the table %d: %+v",
			queue, sim.elapsed(), o.notInLake, o.notInTable, answer)
	case queue == slowQueue:
		sim.count(slowQueueFlushed)
	default:
		sim.count(flushChecked)
	}
	return true
}
