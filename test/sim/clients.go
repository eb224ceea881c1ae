package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"time"

	"queen/broker/protocol"
	"queen/stages/record"
)

const (
	clients             = 4
	queues              = 4
	shortRetentionQueue = "q2"     // must lose nothing
	maxWaitQueue        = "q3"     // loses records in a long outage
	targetBytes         = 16 << 10 // the size at which a window closes
)

// pushedRecord is one record of a push.
type pushedRecord struct {
	Queue         string          `json:"queue"`
	Partition     string          `json:"partition"`
	TransactionID string          `json:"transactionId"`
	Payload       json.RawMessage `json:"payload"`
}

// runClient pushes batches one after the other until ctx ends. Each batch goes to a random node,
// and is repeated with the same transaction IDs until it succeeds.
func (h *history) runClient(ctx context.Context, id int) {
	g := h.sim.newGenerator(clientStream, id)
	retries := g.split()
	for n := 0; ctx.Err() == nil; n++ {
		batch := h.sim.newBatch(g, id, n)
		for h.push(batch) != acknowledged {
			if ctx.Err() != nil {
				h.pushUntilAcked(batch)
				return
			}
			time.Sleep(retries.duration(50*time.Millisecond, 500*time.Millisecond))
		}
		time.Sleep(g.duration(50*time.Millisecond, 900*time.Millisecond))
	}
}

// configureQueues creates the queues of the clients.
func (h *history) configureQueues() {
	for n := range queues {
		queue := fmt.Sprint("q", n)
		switch queue {
		case shortRetentionQueue:
			h.configure(queue, retentionByAge(10))
		case maxWaitQueue:
			h.configure(queue, retentionByMaxWait(10))
		default:
			h.configure(queue, noRetention)
		}
	}
}

// configure creates a queue or sets its retention. The log clock jumps by an hour when a leader's
// clock does. The dedup window is much longer than that, so that a repeated push is still
// recognized as a duplicate.
func (h *history) configure(queue string, r retention) {
	h.update(queue, func(q *queueHistory) {
		q.mayRemove = q.mayRemove || r.options != nil
		q.expires = q.expires || r.options["retentionSeconds"] != nil
		q.hasHoldLimit = q.hasHoldLimit || r.options[holdLimit] != nil
		q.mayLose = q.mayLose || q.hasHoldLimit || r.options[maxWait] != nil
	})
	options := map[string]any{"dedupWindowSeconds": 1_000_000}
	maps.Copy(options, r.options)
	body, err := json.Marshal(map[string]any{"queue": queue, "mode": "replace", "options": options})
	if err != nil {
		panic(err)
	}
	h.sim.requestUntilAccepted("POST", "/api/v1/configure", body)
}

// deleteQueue repeats a delete until it is acknowledged. If wait is set, the delete must lose
// nothing, and may be refused. The client then gives up the records, as the refusal advises.
func (h *history) deleteQueue(queue string, wait bool) {
	h.update(queue, func(q *queueHistory) {
		q.mayRemove = true
		q.deleted = true
	})

	path := "/api/v1/resources/queues/" + queue
	if !wait {
		path += "?wait=false"
	}
	h.sim.faultLog.printf("  (a client sends DELETE %s)", path)
	text, repeated := h.sim.requestUntilAccepted("DELETE", path, nil)
	h.sim.faultLog.printf("  (the response is %s)", bytes.TrimSpace(text))
	if wait && isRefusedDelete(text) {
		h.sim.count(deleteRefused)
		h.deleteQueue(queue, false)
		return
	}

	var response protocol.DeleteQueueResponse
	if err := json.Unmarshal(text, &response); err != nil {
		h.sim.fail("unexpected response to DELETE %s: %s", path, text)
	}
	h.update(queue, func(q *queueHistory) {
		q.mayLose = q.mayLose || (repeated && !wait) // an earlier attempt may have deleted the queue
		for _, lost := range response.Lost {
			if wait && lost.Records > 0 {
				h.sim.fail("DELETE %s has lost records: %s", path, text)
			}
			if lost.Sink != secondSink {
				q.lostByDeletes += int(lost.Records)
			}
		}
	})
	h.sim.count(fmt.Sprintf("queue deleted, wait=%t", wait))
}

const deleteRefused = "queue delete refused"

func isRefusedDelete(response []byte) bool {
	return bytes.Contains(response, []byte(protocol.CodeNotMirrored))
}

// requestUntilAccepted returns the first response that is a success or the refusal of a delete, and
// whether the request had been sent before.
func (sim *simulation) requestUntilAccepted(method, path string, body []byte) (response []byte, repeated bool) {
	for range 6000 {
		time.Sleep(100 * time.Millisecond)
		proc := sim.anyNode()
		if proc == nil {
			continue
		}

		status, text := proc.request(proc.ctx, method, path, body)
		isFinal := status/100 == 2 || (status == http.StatusConflict && isRefusedDelete(text))
		if isFinal && !proc.poweredOff.Load() {
			return text, repeated
		}
		repeated = true
	}
	sim.fail("%s %s was not accepted within ten minutes", method, path)
	return nil, repeated
}

// pushUntilAcked retries a batch until it is acknowledged, so that its outcome is known.
func (h *history) pushUntilAcked(batch []pushedRecord) {
	for range 600 {
		if h.push(batch) == acknowledged {
			return
		}
		time.Sleep(time.Second)
	}
	h.sim.fail("batch %s was not acknowledged within ten minutes of the last fault", batch[0].TransactionID)
}

// pushWindow pushes one record. Its text must be long enough to fill a window.
func (h *history) pushWindow(queue, text string) {
	n := h.windowPushes.Add(1)
	h.pushUntilAcked([]pushedRecord{{
		Queue:         queue,
		Partition:     "c0",
		TransactionID: fmt.Sprintf("%s-%d-0", queue, n),
		Payload:       fmt.Appendf(nil, `"%d%s"`, n, text),
	}})
}

func (sim *simulation) newBatch(g generator, id, n int) []pushedRecord {
	size := 1 + g.IntN(6)
	var out []pushedRecord
	for i := range size {
		text := fmt.Sprintf(`{"client":%d,"n":%d,"i":%d,%s,%s,"pad":"%0*d"}`,
			id, n, i, sim.typedFields(n+i), driftingField(id, n, i), 1+g.IntN(200), n)
		if (id+n+i)%4 == 0 {
			text = fmt.Sprintf(`%s%d,"key":"k%d","value":%s}`, record.EnvelopePrefix, n, i, text)
		}

		out = append(out, pushedRecord{
			Queue:         fmt.Sprint("q", n%queues),
			Partition:     fmt.Sprintf("c%d", id),
			TransactionID: fmt.Sprintf("c%d-%d-%d", id, n, i),
			Payload:       json.RawMessage(text),
		})
	}
	return out
}

// outcome is what a client knows about its push.
type outcome int

const (
	acknowledged outcome = iota
	rejected             // nothing was stored
	outcomeUnknown
)

// push sends a batch to a random node, and adds it to the history if it is acknowledged.
func (h *history) push(batch []pushedRecord) outcome {
	proc := h.sim.anyNode()
	if proc == nil {
		return rejected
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
		return outcomeUnknown // power was lost before the response
	case status == http.StatusCreated:
	case status == http.StatusServiceUnavailable && bytes.Contains(text, []byte("outcome_unknown")):
		h.sim.count("push outcome unknown")
		return outcomeUnknown
	case status == http.StatusServiceUnavailable:
		h.sim.count("push rejected")
		return rejected
	default:
		h.sim.fail("unexpected push response: %d %s", status, text)
		return outcomeUnknown
	}

	var results []struct{ Offset int64 }
	if err := json.Unmarshal(text, &results); err != nil || len(results) != len(batch) {
		h.sim.fail("unexpected push response: %d %s", status, text)
		return outcomeUnknown
	}

	for i, r := range batch {
		h.update(r.Queue, func(q *queueHistory) {
			stored := storedRecord{offset: results[i].Offset, payload: string(r.Payload)}
			q.partition(r.Partition).acknowledge(stored, proc.now())
			q.total++
		})
	}
	return acknowledged
}
