package consumetest

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

// The clients in this file use a queue with a retryDelay and a deliveryLimit. Some of its messages
// fail, and some crash their consumer. Besides the checks of history.go, the clients check that:
//
//   - a failed message is not delivered again before its delay is over;
//   - no message is delivered more often than the limit allows, and its last delivery is alone;
//   - every poison message becomes a dead letter, and no completed message does;
//   - no message is skipped without a dead letter.

const (
	retriedQueue  = "retried"
	deliveryLimit = 3
	firstBackoff  = time.Second
	maxBackoff    = 1500 * time.Millisecond
)

// isPoison reports whether the message at an offset crashes every consumer.
func isPoison(offset int64) bool { return offset%25 == 7 }

// isFlaky reports whether the message at an offset fails in every delivery but the last.
func isFlaky(offset int64) bool { return offset%10 == 3 }

// outcome is what the clients know about a message of retriedQueue.
type outcome struct {
	ackSent   bool      // an ack may have completed the message
	completed bool      // an ack has certainly completed the message
	failures  int       // the message has failed at least this often
	failedAt  time.Time // on the log clock; at or before the last of these failures
}

func (h *history) updateOutcome(key letterKey, update func(*outcome)) {
	h.locked(func() {
		o := h.outcomes[key]
		update(&o)
		h.outcomes[key] = o
	})
}

func (w *Workload) startRetries(ctx context.Context, newRand func() *rand.Rand) {
	w.call("POST", "/api/v1/configure", object{"queue": retriedQueue, "options": object{
		"dedupWindowSeconds": 1_000_000,
		"deliveryLimit":      deliveryLimit,
		"retryDelay":         firstBackoff.Milliseconds(),
		"retryDelayMax":      maxBackoff.Milliseconds(),
	}}, nil)

	for range 2 {
		r := newRand()
		w.consumers.Go(func() {
			for ctx.Err() == nil {
				w.handleUnreliably(r)
			}
		})
	}

	r := newRand()
	w.producers.Go(func() { w.produce(r, retriedQueue) })
}

// handleUnreliably handles one pop. If the pop has a poison message, nothing is acked.
func (w *Workload) handleUnreliably(r *rand.Rand) {
	deliveries := w.pop(r, retriedQueue, ackGroup)
	time.Sleep(randomDuration(r, retryDelay))

	crashed := false
	for _, d := range deliveries {
		first := d.messages[0]
		isAlone := len(deliveries) == 1 && len(d.messages) == 1
		if first.DeliveryAttempt > deliveryLimit || (first.DeliveryAttempt == deliveryLimit && !isAlone) {
			w.history.fail("%v: delivery %d of offset %d breaks the limit; alone: %t",
				d.cursor, first.DeliveryAttempt, first.Offset, isAlone)
		}
		w.checkBackoff(d)
		crashed = crashed || slices.ContainsFunc(d.messages, func(m message) bool { return isPoison(m.Offset) })
	}

	if !crashed {
		for _, d := range deliveries {
			w.ackUntilFlaky(d)
		}
	}
}

// logTime returns the time on the log clock, which faults move away from Options.Now. To read that
// clock, it extends the lease of a delivery. ok is false if the lease has ended.
func (w *Workload) logTime(d *delivery) (now time.Time, ok bool) {
	var response struct {
		Success   bool
		ExpiresAt time.Time
	}
	ok = w.try("POST", "/api/v1/lease/"+d.lease+"/extend", object{"seconds": leaseTime.Seconds()}, &response)
	return response.ExpiresAt.Add(-leaseTime), ok && response.Success
}

// checkBackoff checks that the first message of a delivery has waited since its last failure.
func (w *Workload) checkBackoff(d *delivery) {
	h := w.history
	key := letterKey{cursorKey: d.cursor, offset: d.messages[0].Offset}
	var known outcome
	h.locked(func() { known = h.outcomes[key] })
	if known.failures == 0 {
		return
	}
	if now, ok := w.logTime(d); ok {
		h.count("retry delays")
		if waited := now.Sub(known.failedAt); waited < min(firstBackoff<<(known.failures-1), maxBackoff) {
			h.fail("%v was delivered again %v after failure %d", key, waited, known.failures)
		}
	}
}

// ackUntilFlaky completes the messages of a delivery up to the first that fails.
func (w *Workload) ackUntilFlaky(d *delivery) {
	h := w.history
	var acks []object
	var before time.Time // stays zero if the log clock is unknown
	for _, m := range d.messages {
		if isFlaky(m.Offset) && m.DeliveryAttempt < deliveryLimit {
			acks = append(acks, m.ack(ackGroup, "failed"))
			if now, ok := w.logTime(d); ok {
				before = now
			}
			break
		}
		acks = append(acks, m.ack(ackGroup, "completed"))
		h.updateOutcome(letterKey{cursorKey: d.cursor, offset: m.Offset}, func(o *outcome) { o.ackSent = true })
	}

	h.beginAck(d, 0)
	var results []struct{ Success, Noop bool }
	w.call("POST", "/api/v1/ack/batch", object{"acknowledgments": acks}, &results)

	for i, result := range results {
		key := letterKey{cursorKey: d.cursor, offset: d.messages[i].Offset}
		switch {
		case !result.Success:
		case acks[i]["status"] == "completed":
			h.confirm(d.cursor, key.offset+1)
			// An ack of a message that was given up meanwhile has no effect.
			h.updateOutcome(key, func(o *outcome) { o.completed = o.completed || !result.Noop })
		default:
			h.updateOutcome(key, func(o *outcome) {
				o.failures++
				o.failedAt = before
			})
		}
	}
}

// finishRetries waits until the group has reached the end of retriedQueue. It then tells the
// history which messages must be dead letters, and which may be. A harmless message may be a dead
// letter, because faults can make all its leases expire.
func (w *Workload) finishRetries(report *Report) {
	h := w.history
	for _, partition := range partitions {
		at := partitionKey{queue: retriedQueue, partition: partition}
		key := cursorKey{partitionKey: at, group: ackGroup}
		var payloads []string
		for len(payloads) == 0 || isPoison(int64(len(payloads)-1)) { // the last message must get an ack
			w.push(at, 1)
			if len(h.pushed[at]) == len(payloads) {
				return // push has reported its failure
			}
			payloads = h.pushed[at]
		}

		reachedEnd := w.eventually(func() (done bool) {
			h.locked(func() { done = h.cursorLocked(key).confirmedAt(h.seq) == int64(len(payloads)) })
			return done
		})
		if !reachedEnd {
			h.fail("%v: the partition is blocked", key)
		}

		h.locked(func() { h.expectLettersLocked(key, payloads) })
		report.Records[retriedQueue] += len(payloads)
		report.Partitions[retriedQueue] = append(report.Partitions[retriedQueue], partition)
	}
}

func (h *history) expectLettersLocked(key cursorKey, payloads []string) {
	delivered := h.delivered[key.partitionKey]
	h.delivered[key.partitionKey] = map[int64]string{}
	for i, payload := range payloads {
		letter := letterKey{cursorKey: key, offset: int64(i)}
		if got, ok := delivered[letter.offset]; ok && got != payload {
			h.failLocked("%v was delivered as %q, but is %q", letter, got, payload)
		}

		h.delivered[key.partitionKey][letter.offset] = payload // for listLetters, even if every delivery was lost
		if o := h.outcomes[letter]; !o.completed {
			h.letters[letter] = !o.ackSent
		}
		if isPoison(letter.offset) {
			h.counts["poison messages"]++
		}
	}
}
