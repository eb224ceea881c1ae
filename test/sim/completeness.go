package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/upload"
)

// This file has the administrator who changes the options of queues for the sink, and checks what the
// nodes say about completeness: in their answers to `queen lake wait`, and in the hour markers.

const (
	queueDisabled = "queue disabled"
	markerChecked = "marker with records checked"
	lossExplained = "missing record explained by a loss"

	// longestWindow is the highest sinkMaxWindowMs.
	longestWindow = 10 * time.Second
)

// switchedQueues are the queues whose options change. The second loses records while it is disabled.
var switchedQueues = []string{"switched0", "switched1"}

// runOptionClients pushes to switchedQueues and changes their options until ctx ends. It leaves them
// enabled.
func (h *history) runOptionClients(ctx context.Context) {
	var work sync.WaitGroup
	for n, queue := range switchedQueues {
		g := h.sim.newGenerator(optionStream, n)
		pushes := g.split()
		r := []retention{noRetention, retentionByAge(5)}[n]
		work.Go(func() {
			h.configure(queue, r)
			c := queueClient{history: h, queue: queue}
			work.Go(func() {
				for ctx.Err() == nil {
					c.pushFor(ctx, pushes, r, 30*time.Second)
				}
			})

			for sleep(ctx, g.duration(0, 10*time.Second)); ctx.Err() == nil; sleep(ctx, g.duration(0, 20*time.Second)) {
				// What retention removes from a queue that was never mirrored is no loss, so the lake could
				// not account for it.
				mayDisable := r.options == nil || len(h.sim.lakes.windowsOf(queue)) > 0
				h.sim.changeOption(g, queue, mayDisable)
			}
			h.sim.setOption(queue, "sinkEnabled", true)
		})
	}
	work.Wait()
}

func (sim *simulation) changeOption(g generator, queue string, mayDisable bool) {
	enabled := pick[any](g, nil, true, false, false)
	format := pick[any](g, nil, "parquet", "jsonl")
	window := pick[any](g, nil, 100, longestWindow/time.Millisecond)

	switch g.IntN(4) {
	case 0:
		if format != "jsonl" || !sim.hasTables() {
			sim.setOption(queue, "sinkFormat", format)
		}
	case 1:
		sim.setOption(queue, "sinkMaxWindowMs", window)
	default:
		if enabled != false {
			sim.setOption(queue, "sinkEnabled", enabled)
		} else if mayDisable {
			// A paused sink holds nothing.
			sim.history.update(queue, func(q *queueHistory) { q.mayLose = q.mayRemove })
			sim.setOption(queue, "sinkEnabled", false)
			sim.count(queueDisabled)
		}
	}
}

func (sim *simulation) setOption(queue, name string, value any) {
	body, err := json.Marshal(map[string]any{"queue": queue, "options": map[string]any{name: value}})
	if err != nil {
		panic(err)
	}
	sim.requestUntilAccepted("POST", "/api/v1/configure", body)
	sim.faultLog.printf("  (%s has %s=%v)", queue, name, value)
}

// allowedLagOf returns how far the lake of a queue may lag.
func allowedLagOf(queue string) time.Duration {
	if queue == slowQueue {
		return 2*slowWindow + time.Minute
	}
	if slices.Contains(switchedQueues, queue) {
		return 2*longestWindow + time.Minute
	}
	return allowedLag
}

// mayHaveBeenDisabled reports whether a queue is disabled, or was at some time since the instant.
func (sim *simulation) mayHaveBeenDisabled(queue string, since instant) bool {
	proc := sim.newestNode()
	if proc == nil {
		return slices.Contains(switchedQueues, queue)
	}
	options := proc.broker.Queues(record.DefaultTenant, sinkName).Options(queue)
	return options.IsDisabled() || (options.Since != 0 && options.Since >= since.log)
}

// promise is an answer of a node: the lake gets no more records from before Through.
type promise struct {
	sinkstate.Completeness
	records int // that the lakes had from before Through
}

// completenessChecker is used by one goroutine at a time.
type completenessChecker struct {
	sim      *simulation
	promises map[string]promise // the latest for each queue
	since    time.Time          // just before the current check began
}

func (c *completenessChecker) fail(format string, args ...any) {
	c.sim.lakes.failUnlessChanged(c.since, format, args...)
}

// check asks a node how complete the lake is, and compares this answer, earlier answers and the markers
// with the lake.
func (c *completenessChecker) check() {
	sim := c.sim
	c.since = time.Now().Add(-time.Millisecond)
	sink, in := sim.lakes.binding()
	answers := map[string]sinkstate.Completeness{}
	if proc := sim.anyNode(); proc != nil {
		for _, queue := range sim.history.mirroredQueues() {
			// An error means that the node has stopped.
			if answer, err := proc.broker.Queues(record.DefaultTenant, sink).Completeness(queue); err == nil {
				answers[queue] = answer
			}
		}
	}

	markers := in.markers()
	sim.lakes.update()
	if sim.lakes.changedSince(c.since) || sim.t.Failed() {
		return
	}

	for _, queue := range sim.history.mirroredQueues() {
		if sim.lakes.isPaused(queue) {
			continue
		}
		windows := sim.lakes.windowsOf(queue)
		c.checkPromise(answers[queue], c.promises[queue], windows)
		c.checkMarkers(markers[queue], windows)
	}
}

func (c *completenessChecker) checkPromise(answer sinkstate.Completeness, earlier promise, windows []countedWindow) {
	sim := c.sim
	count := func(through record.Micros) (records int) {
		for _, w := range windows {
			for _, row := range w.rows {
				if record.MicrosOf(row.TS) < through {
					records++
				}
			}
		}
		return records
	}

	if now := count(earlier.Through); now != earlier.records && !sim.lakes.rewoundSince(earlier.Completeness) {
		c.fail("%s was complete through %s with %d records, but now has %d",
			earlier.Queue, earlier.Through.ISO(), earlier.records, now)
	}

	if answer.Sink == "" || answer.Stopped || sim.lakes.rewoundSince(answer) {
		return
	}
	if answer.Through >= earlier.Through || sim.lakes.rewoundSince(earlier.Completeness) {
		c.promises[answer.Queue] = promise{Completeness: answer, records: count(answer.Through)}
	}

	// A record's timestamp is at or before its acknowledgement, and is not known more exactly.
	_, mayBeLost := answer.FindLoss(record.Beginning, answer.Through)
	o := sim.findMissing(answer.Queue, func(at instant, _ time.Duration) bool { return at.log < answer.Through })
	switch {
	case o.notInTable > 0 || (o.notInLake > 0 && !mayBeLost):
		c.fail("a node says %+v, but the lake lacks %d of those records, and the table %d",
			answer, o.notInLake, o.notInTable)
	case o.notInLake > 0:
		sim.count(lossExplained)
	}
}

func (c *completenessChecker) checkMarkers(markers []upload.Marker, windows []countedWindow) {
	for _, m := range markers {
		var records int64
		for _, w := range windows {
			if w.current && w.Start.Floor(time.Hour).ISO() == m.Hour {
				records += w.Records
			}
		}

		if records != m.Records {
			c.fail("the marker %+v is for an hour that has %d records", m, records)
		}
		if records > 0 {
			c.sim.count(markerChecked)
		}
	}
}

// rewoundSince reports whether a queue was mirrored again after a node gave an answer.
func (h *lakeHistory) rewoundSince(answer sinkstate.Completeness) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	q := h.queues[answer.Queue]
	return q != nil && slices.ContainsFunc(q.rewinds, func(r rewind) bool {
		return r.first > answer.Pointer.Series.First
	})
}

// markers returns the hour markers of a lake, by queue.
func (l lakeStore) markers() map[string][]upload.Marker {
	markers := map[string][]upload.Marker{}
	for _, key := range l.Keys() {
		if !strings.Contains(key, "/hours/") {
			continue
		}

		var m upload.Marker
		if text, found := l.Object(key); found {
			if err := json.Unmarshal(text, &m); err != nil {
				panic(fmt.Sprintf("%s: %v", key, err))
			}
			markers[m.Queue] = append(markers[m.Queue], m)
		}
	}
	return markers
}
