// Package consumetest runs producers and consumers against the HTTP API of a cluster while a test
// injects faults. The simulation and the chaos test share it. It checks that:
//
//   - each group receives every acknowledged push, in partition order;
//   - no partition has two live leases in a group;
//   - an ack that the broker has confirmed is never undone;
//   - a transaction that acks and pushes takes effect exactly once;
//   - an acknowledged timer fires once, and an acknowledged dead letter exists once;
//   - a replay for one group reaches that group and no other (replay.go);
//   - completedRetentionSeconds removes nothing that a group has not completed.
//
// This file has the clients. history.go has the checks during the run, and finish.go has the final
// checks.
package consumetest

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// The queues of the workload.
const (
	JobsQueue    = "jobs"    // gets pushes and timers
	TrimmedQueue = "trimmed" // gets pushes; retention removes the completed messages
	ResultsQueue = "results" // transactions copy each message of the other two queues here
)

// Queues lists every queue that a workload may create.
var Queues = []string{JobsQueue, TrimmedQueue, ResultsQueue, ReplayQueue, retriedQueue}

const (
	ackGroup       = "ack"     // acks and nacks
	forwardGroup   = "forward" // acks in transactions
	timerPartition = "timers"
	leaseTime      = 6 * time.Second
	retryDelay     = 200 * time.Millisecond
)

var (
	inputQueues = []string{JobsQueue, TrimmedQueue}
	groups      = []string{ackGroup, forwardGroup}
	partitions  = []string{"p0", "p1"}
)

// Options connect a Workload to a cluster.
type Options struct {
	// Do sends a request to a random node, once. It returns an error if the request was rejected
	// because of a fault, or if its outcome is unknown. Its timeout must allow for a long poll of 2
	// s.
	Do   func(method, path string, body []byte) (status int, response []byte, err error)
	Now  func() time.Time
	Seed uint64
	// Pause is the mean time between two pushes to a queue.
	Pause time.Duration
	// Patience is how long a request is repeated, and how long Finish waits for the consumers.
	Patience time.Duration
	// Retries adds the queue and the clients of retries.go.
	Retries bool
}

// Workload is a set of running clients.
type Workload struct {
	opts    Options
	history *history

	replayGroups []*replayGroup

	finishing            atomic.Bool // producers stop, and consumers complete whatever they get
	stopConsumers        context.CancelFunc
	producers, consumers sync.WaitGroup
}

// Start creates the queues and groups, and starts the clients. The caller must call Finish.
func Start(opts Options) *Workload {
	w := &Workload{opts: opts, history: newHistory(opts.Now)}
	ctx, cancel := context.WithCancel(context.Background())
	w.stopConsumers = cancel
	seeds := rand.New(rand.NewPCG(opts.Seed, 0))
	newRand := func() *rand.Rand { return rand.New(rand.NewPCG(opts.Seed, seeds.Uint64())) }

	for _, queue := range inputQueues {
		// The dedup window uses the log clock, so it must be longer than any step of that clock.
		options := object{"dedupWindowSeconds": 1_000_000, "retryLimit": 1}
		if queue == TrimmedQueue {
			options["retentionEnabled"] = true
			options["completedRetentionSeconds"] = 1
		}
		w.call("POST", "/api/v1/configure", object{"queue": queue, "options": options}, nil)

		for _, group := range groups {
			w.call("GET", popPath(queue, group), nil, nil) // retention waits only for groups that exist
			for range 2 {
				r := newRand()
				w.consumers.Go(func() { w.consume(ctx, r, queue, group) })
			}
		}

		r := newRand()
		w.producers.Go(func() { w.produce(r, queue) })
	}

	w.call("POST", "/api/v1/configure", object{"queue": ResultsQueue, "options": object{}}, nil)
	if opts.Retries {
		w.startRetries(ctx, newRand)
	}
	w.startReplays(newRand)
	return w
}

type object = map[string]any

// try sends a request once. If the request succeeds and out is not nil, try decodes the response
// into out.
func (w *Workload) try(method, path string, in, out any) bool {
	var body []byte
	if in != nil {
		body, _ = json.Marshal(in) // maps of strings and numbers always encode
	}

	status, response, err := w.opts.Do(method, path, body)
	if err != nil {
		w.history.count("consumer requests rejected or with unknown outcome")
		return false
	}

	if status != http.StatusNoContent && out != nil {
		err = json.Unmarshal(response, out)
	}
	if status/100 != 2 || err != nil {
		w.history.fail("unexpected response to %s %s: %d %.300s", method, path, status, response)
		return false
	}
	return true
}

// call repeats a request until it succeeds.
func (w *Workload) call(method, path string, in, out any) bool {
	ok := w.eventually(func() bool { return w.try(method, path, in, out) })
	if !ok {
		w.history.fail("%s %s did not succeed within %s", method, path, w.opts.Patience)
	}
	return ok
}

func (w *Workload) eventually(done func() bool) bool {
	for start := w.opts.Now(); !done(); time.Sleep(retryDelay) {
		if w.opts.Now().Sub(start) > w.opts.Patience {
			return false
		}
	}
	return true
}

func randomDuration(r *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(limit)))
}

// produce is the only writer of a queue, so it knows the offset of each push.
func (w *Workload) produce(r *rand.Rand, queue string) {
	for !w.finishing.Load() {
		time.Sleep(randomDuration(r, 2*w.opts.Pause))
		if queue == JobsQueue && r.IntN(5) == 0 {
			w.schedule(randomDuration(r, 5*time.Second))
		} else {
			w.push(partitionKey{queue: queue, partition: partitions[r.IntN(len(partitions))]}, 1+r.IntN(5))
		}
	}
}

func (w *Workload) push(at partitionKey, count int) {
	h := w.history
	var next int
	h.locked(func() { next = len(h.pushed[at]) })
	var payloads []string
	var items []object
	for i := range count {
		id := fmt.Sprintf("%s-%s-%d", at.queue, at.partition, next+i)
		payloads = append(payloads, id)
		items = append(items, object{"queue": at.queue, "partition": at.partition, "transactionId": id, "payload": id})
	}
	if w.call("POST", "/api/v1/push", object{"items": items}, nil) {
		h.locked(func() { h.pushed[at] = append(h.pushed[at], payloads...) })
	}
}

// schedule tries once to schedule a timer. The timer's message has no transaction ID, so
// deduplication cannot hide a timer that fires twice.
func (w *Workload) schedule(delay time.Duration) (key string, ok bool) {
	h := w.history
	key = fmt.Sprint("timer-", h.tick().seq)
	ok = w.try("POST", "/api/v1/timers", object{"operations": []object{{
		"op": "schedule", "queue": JobsQueue, "partition": timerPartition, "timerKey": key,
		"delayMs": delay.Milliseconds(), "payload": fmt.Appendf(nil, "%q", key),
	}}}, nil)
	h.locked(func() { h.timers[key] = ok })
	return key, ok
}

// message is a message in the response to a pop.
type message struct {
	TransactionID, Partition, PartitionID, LeaseID, Data string
	Offset                                               int64
	DeliveryAttempt                                      int
}

func (m message) ack(group, status string) object {
	return object{
		"transactionId": m.TransactionID, "partitionId": m.PartitionID, "leaseId": m.LeaseID,
		"consumerGroup": group, "status": status,
	}
}

func popPath(queue, group string) string {
	return fmt.Sprintf("/api/v1/pop/queue/%s?consumerGroup=%s&subscriptionMode=all&leaseSeconds=%d",
		queue, group, leaseTime/time.Second)
}

func (w *Workload) consume(ctx context.Context, r *rand.Rand, queue, group string) {
	for ctx.Err() == nil {
		deliveries := w.pop(r, queue, group)
		// Hold the lease for a while. The other consumer must not get these messages meanwhile.
		time.Sleep(randomDuration(r, retryDelay))

		for _, d := range deliveries {
			switch {
			case !w.finishing.Load() && r.IntN(40) == 0: // do nothing, so that the lease expires
			case group == forwardGroup:
				w.forward(r, d)
			default:
				w.acknowledge(r, d)
			}
		}
	}
}

func (w *Workload) pop(r *rand.Rand, queue, group string) (deliveries []*delivery) {
	path := fmt.Sprintf("%s&batch=%d&partitions=%d&wait=%t&timeout=2000",
		popPath(queue, group), 2+r.IntN(20), 1+r.IntN(2), r.IntN(8) > 0)
	var response struct{ Messages []message }
	called := w.history.tick()
	if !w.try("GET", path, nil, &response) {
		return nil
	}
	returned := w.history.tick()

	var d *delivery
	for _, m := range response.Messages {
		if d == nil || d.cursor.partition != m.Partition {
			key := cursorKey{partitionKey: partitionKey{queue: queue, partition: m.Partition}, group: group}
			d = &delivery{cursor: key, lease: m.LeaseID, called: called, returned: returned}
			deliveries = append(deliveries, d)
		}
		d.messages = append(d.messages, m)
	}

	for _, d := range deliveries {
		w.history.addDelivery(d)
	}
	return deliveries
}

// acknowledge completes a delivery, or completes a part of it and nacks the next message.
func (w *Workload) acknowledge(r *rand.Rand, d *delivery) {
	h := w.history
	messages, status := d.messages, "completed"
	if !w.finishing.Load() && r.IntN(4) == 0 {
		messages = messages[:1+r.IntN(len(messages))]
		status = []string{"retry", "failed", "failed", "dlq"}[r.IntN(4)]
		h.count("nacks")
	}

	var acks []object
	for _, m := range messages {
		acks = append(acks, m.ack(ackGroup, "completed"))
	}
	acks[len(acks)-1]["status"] = status

	last := letterKey{cursorKey: d.cursor, offset: messages[len(messages)-1].Offset}
	end := last.offset + 1
	switch status {
	case "retry":
		end--
	case "failed", "dlq":
		h.addNack(last, false)
	}

	h.beginAck(d, end)
	var results []struct{ Success, DLQ bool }
	w.call("POST", "/api/v1/ack/batch", object{"acknowledgments": acks}, &results)
	for i, result := range results {
		if result.Success && (acks[i]["status"] == "completed" || result.DLQ) {
			h.confirm(d.cursor, messages[i].Offset+1)
		}
		if result.Success && result.DLQ {
			h.addNack(last, true)
		}
	}
}

// resultsOf returns the partition that receives the copies of at's messages.
func resultsOf(at partitionKey) partitionKey {
	return partitionKey{queue: ResultsQueue, partition: at.queue + "-" + at.partition}
}

// forward acks a delivery and pushes copies of its messages, in one transaction. The copies have no
// transaction IDs and the transaction requires no lease, so only the acks prevent a repeated
// transaction from pushing the copies again.
func (w *Workload) forward(r *rand.Rand, d *delivery) {
	to := resultsOf(d.cursor.partitionKey)
	var operations []object
	for _, m := range d.messages {
		ack := m.ack(forwardGroup, "completed")
		ack["type"] = "ack"
		operations = append(operations, ack,
			object{"type": "push", "queue": to.queue, "partition": to.partition, "payload": m.Data})
	}

	end := d.messages[len(d.messages)-1].Offset + 1
	w.history.beginAck(d, end)
	// Sometimes repeat the transaction, as if the response had been lost.
	for again := true; again; again = r.IntN(8) == 0 {
		var response struct{ Success bool }
		w.call("POST", "/api/v1/transaction", object{"operations": operations}, &response)
		if response.Success {
			w.history.confirm(d.cursor, end)
			w.history.count("transactions committed")
		} else {
			w.history.count("transactions rolled back")
		}
	}
}
