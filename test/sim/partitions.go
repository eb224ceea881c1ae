package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"queen/internal/lake"
)

// churnClient pushes to a queue with removeEmptyPartitions, and pauses for long enough that the
// partitions are removed. It also consumes the queue, to check the order of the messages.
type churnClient struct {
	queueClient
	retention retention
	received  map[string][]string // by partition: the payloads, in the order of their first deliveries
	lags      bool                // the client often leaves its records unconsumed for a while
}

const churnGroup = "g"

func newChurnClient(h *history, queue string, r retention) *churnClient {
	c := queueClient{history: h, queue: queue}
	return &churnClient{queueClient: c, retention: r, received: map[string][]string{}}
}

// runChurnClients runs one client whose records are removed by age, and one whose records are
// removed once they are completed. It returns soon after ctx ends.
func (h *history) runChurnClients(ctx context.Context) {
	var work sync.WaitGroup
	for n, r := range retentions[:2] {
		r.options = maps.Clone(r.options)
		r.options["removeEmptyPartitions"] = true
		r.options["dedupWindowSeconds"] = 2 // a queueClient never repeats a push
		c := newChurnClient(h, fmt.Sprint("churn", n), r)

		g := h.sim.newGenerator(queueStream, len(retentions)+deletedQueues+n)
		work.Go(func() { c.run(ctx, g) })
	}
	work.Wait()
}

func (c *churnClient) run(ctx context.Context, g generator) {
	c.history.configure(c.queue, c.retention)
	sleep(ctx, g.duration(0, time.Second)) // so that the two clients do not run in lockstep
	for ctx.Err() == nil {
		for range 1 + g.IntN(3) {
			c.push(g)
		}
		pops := 3
		if c.lags {
			pops = pick(g, 0, 8, 8)
		}
		for range pops {
			c.consume()
		}
		sleep(ctx, g.duration(time.Second, 25*time.Second))
	}

	// Retention by age may remove a message before its delivery. The other kind must not, and an
	// erasure only if it names the message.
	for tries := 0; c.retention.needsAcks && len(c.undelivered()) > 0; tries++ {
		if tries == 300 {
			c.history.sim.fail("%s: acknowledged, but never delivered: %v", c.queue, c.undelivered())
			break
		}
		c.consume()
		time.Sleep(time.Second)
	}
	c.checkOrder()
}

// consume tries once to pop some messages of a partition and to complete them.
func (c *churnClient) consume() {
	sim := c.history.sim
	path := "/api/v1/pop/queue/" + c.queue + "?consumerGroup=" + churnGroup +
		"&subscriptionMode=all&batch=10&leaseSeconds=5"
	status, text, err := sim.requestAnyNode("GET", path, nil)
	if err != nil || status == http.StatusNoContent {
		return
	}

	var popped struct {
		Messages []struct {
			TransactionID, Partition, PartitionID, LeaseID string
			Data                                           json.RawMessage
		}
	}
	if status != http.StatusOK || json.Unmarshal(text, &popped) != nil {
		sim.fail("unexpected response to GET %s: %d %s", path, status, text)
	}

	for _, m := range popped.Messages {
		if !slices.Contains(c.received[m.Partition], string(m.Data)) {
			c.received[m.Partition] = append(c.received[m.Partition], string(m.Data))
		}
		ack := fmt.Appendf(nil,
			`{"consumerGroup":%q,"transactionId":%q,"partitionId":%q,"leaseId":%q,"status":"completed"}`,
			churnGroup, m.TransactionID, m.PartitionID, m.LeaseID)
		_, _, _ = sim.requestAnyNode("POST", "/api/v1/ack", ack) // after a failure, the message comes again
	}
}

// acknowledged returns the acknowledged records by partition, in the order of their pushes.
func (c *churnClient) acknowledged() map[string][]storedRecord {
	acked := map[string][]storedRecord{}
	c.history.update(c.queue, func(q *queueHistory) {
		for name, p := range q.partitions {
			acked[name] = p.acked
		}
	})
	return acked
}

func (c *churnClient) undelivered() (payloads []string) {
	for partition, acked := range c.acknowledged() {
		for _, r := range acked {
			isRecord := func(row lake.Row) bool { return string(row.Payload) == r.payload }
			isDelivered := slices.Contains(c.received[partition], r.payload)
			if !isDelivered && !c.history.sim.erasures.mayBeErased(c.queue, isRecord) {
				payloads = append(payloads, r.payload)
			}
		}
	}
	return payloads
}

// checkOrder checks that the messages of a partition name were delivered in the order of their
// pushes, even if the partition was removed and created again in between.
func (c *churnClient) checkOrder() {
	for partition, acked := range c.acknowledged() {
		previous := -1
		for i, r := range acked {
			if i > 0 && r.offset <= acked[i-1].offset {
				c.history.sim.count("partition created again")
			}
			at := slices.Index(c.received[partition], r.payload)
			if at >= 0 && at < previous {
				c.history.sim.fail("%s/%s: %s was delivered before an earlier message", c.queue, partition, r.payload)
			}
			previous = max(previous, at)
		}
	}
}
