package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"queen/internal/testutil/consumetest"
)

const (
	clients             = 4
	queues              = 4 // the last one has a short retention
	shortRetentionQueue = "q3"
	targetBytes         = 16 << 10 // of a window
)

func queueNames() []string {
	names := []string{aheadQueue}
	for q := range queues {
		names = append(names, fmt.Sprint("q", q))
	}
	return names
}

// mayLose reports whether records of a queue may be removed before they are mirrored.
func mayLose(queue string) bool {
	return queue == shortRetentionQueue || queue == aheadQueue || queue == consumetest.TrimmedQueue
}

// pushedRecord is one message of a push.
type pushedRecord struct {
	Queue         string          `json:"queue"`
	Partition     string          `json:"partition"`
	TransactionID string          `json:"transactionId"`
	Payload       json.RawMessage `json:"payload"`
}

// runClient pushes batches one after the other until ctx ends: each goes to any node, and is
// repeated with the same transaction IDs until it succeeds.
func (h *history) runClient(ctx context.Context, id int) {
	g := h.sim.newGenerator(clientStream, id)
	retries := g.split()
	for n := 0; ctx.Err() == nil; n++ {
		batch := newBatch(g, id, n)
		for !h.push(batch) {
			if ctx.Err() != nil {
				h.pushUntilAcked(batch)
				return
			}
			time.Sleep(retries.duration(50*time.Millisecond, 500*time.Millisecond))
		}
		time.Sleep(g.duration(50*time.Millisecond, 900*time.Millisecond))
	}
}

// configureQueues gives the queues a dedup window that is longer than any step of a clock: it runs
// on the log's clock, which follows a leader that is an hour ahead.
func (h *history) configureQueues() {
	for _, queue := range queueNames() {
		retentionSeconds := 0
		if queue == shortRetentionQueue {
			retentionSeconds = 10
		}
		h.configure(queue, retentionSeconds)
	}
}

// configure sets the retention of a queue; 0 turns it off.
func (h *history) configure(queue string, retentionSeconds int) {
	const options = `{"dedupWindowSeconds":1000000,"retentionEnabled":%t,"retentionSeconds":%d}`
	body := fmt.Appendf(nil, `{"queue":"%s","options":`+options+`}`, queue, retentionSeconds > 0, retentionSeconds)
	h.update(queue, func(*queueHistory) {}) // the checks also cover a queue without records
	h.sim.requestUntilAccepted("POST", "/api/v1/configure", body)
}

func (sim *simulation) requestUntilAccepted(method, path string, body []byte) {
	for range 6000 {
		time.Sleep(100 * time.Millisecond)
		if proc := sim.anyNode(); proc != nil {
			if status, _ := proc.request(context.Background(), method, path, body); status/100 == 2 {
				return
			}
		}
	}
	sim.fail("%s %s was not accepted within ten minutes", method, path)
}

// pushFinalBatches pushes a last batch of each client to the queue with a short retention. What
// retention removed before the sink had read it is in the manifest of the next window, and without
// new records there is none.
func (h *history) pushFinalBatches() {
	time.Sleep(2 * time.Minute) // until retention waits for no sink any more
	h.pushAheadWindow()
	for id := range clients {
		const n = 1_000_000*queues + queues - 1
		h.pushUntilAcked(newBatch(h.sim.newGenerator(clientStream, id), id, n))
	}
}

// pushUntilAcked retries a batch until it is acknowledged, so that its outcome is known.
func (h *history) pushUntilAcked(batch []pushedRecord) {
	for range 600 {
		if h.push(batch) {
			return
		}
		time.Sleep(time.Second)
	}
	h.sim.fail("batch %s was not acknowledged within ten minutes of the last fault", batch[0].TransactionID)
}

func newBatch(g generator, id, n int) []pushedRecord {
	size := 1 + g.IntN(6)
	var out []pushedRecord
	for i := range size {
		text := fmt.Sprintf(`{"client":%d,"n":%d,"i":%d,"pad":"%0*d"}`, id, n, i, 20+g.IntN(200), n)
		out = append(out, pushedRecord{
			Queue:         fmt.Sprint("q", n%queues),
			Partition:     fmt.Sprintf("c%d", id),
			TransactionID: fmt.Sprintf("c%d-%d-%d", id, n, i),
			Payload:       json.RawMessage(text),
		})
	}
	return out
}

// push sends a batch to a random node and reports whether it was acknowledged. If not, the outcome
// is unknown.
func (h *history) push(batch []pushedRecord) bool {
	proc := h.sim.anyNode()
	if proc == nil {
		return false
	}
	body, err := json.Marshal(map[string]any{"items": batch})
	if err != nil {
		panic(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	status, text := proc.request(ctx, "POST", "/api/v1/push", body)
	switch {
	case proc.poweredOff.Load():
		return false // power was lost before the response
	case status == http.StatusCreated:
	case status == http.StatusServiceUnavailable:
		h.sim.count("push rejected or outcome unknown")
		return false
	default:
		h.sim.fail("unexpected push response: %d %s", status, text)
		return false
	}
	var results []struct{ Offset int64 }
	if err := json.Unmarshal(text, &results); err != nil || len(results) != len(batch) {
		h.sim.fail("unexpected push response: %d %s", status, text)
		return false
	}
	for i, r := range batch {
		h.update(r.Queue, func(q *queueHistory) {
			q.acknowledge(r.Partition, storedRecord{offset: results[i].Offset, payload: string(r.Payload)})
		})
	}
	return true
}
