package sim

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"
)

// retention is one way to configure the retention of a queue.
type retention struct {
	options   map[string]any // nil: nothing is removed
	needsAcks bool           // only records that a group has completed are removed
}

var (
	noRetention = retention{}

	// retentions has every kind of retention.
	retentions = []retention{
		retentionByAge(5),
		{options: map[string]any{"retentionEnabled": true, "completedRetentionSeconds": 1}, needsAcks: true},
		retentionByMaxWait(3),
		{options: map[string]any{"retentionEnabled": true, "retentionSeconds": 1, "retentionSinkHold": sinkName}},
		{options: map[string]any{"retentionEnabled": true, "retentionSeconds": 1, "retentionSinkHold": sinkName,
			holdLimit: 60}},
		// 1,000 bytes hold two or three pushes.
		{options: map[string]any{"retentionEnabled": true, "retentionBytes": 1000}},
		{options: map[string]any{"retentionEnabled": true, "retentionBytes": 1, holdLimit: 60}},
	}
)

// The two options that let retention remove records which the sink has not mirrored.
const (
	holdLimit = "retentionSinkHoldMaxSeconds"
	maxWait   = "maxWaitTimeSeconds"
)

func retentionByAge(seconds int) retention {
	return retention{options: map[string]any{"retentionEnabled": true, "retentionSeconds": seconds}}
}

func retentionByMaxWait(seconds int) retention {
	return retention{options: map[string]any{maxWait: seconds}}
}

// deletedQueues is the number of names under which queues are created and deleted.
const deletedQueues = 4

// queueClient creates a queue while the sinks are running, pushes to it, and may delete it.
//
// A queueClient never repeats a push. A delete removes the queue's transaction IDs, so a push that
// is repeated after a delete could be stored twice. The client cannot rule that out, because a
// delete with an unknown outcome may take effect at any time. So if a push has an unknown outcome,
// the history only notes that its records may exist.
type queueClient struct {
	history   *history
	queue     string
	partition string // if it is set, it gets all records
	pushes    int
}

// runQueueClients runs one client for each kind of retention, and these clients keep their queues.
// It also runs four clients that delete their queues. It returns when all clients have finished,
// which is soon after ctx ends at the latest.
func (h *history) runQueueClients(ctx context.Context, runTime time.Duration) {
	var work sync.WaitGroup
	for n := range len(retentions) + deletedQueues {
		g := h.sim.newGenerator(queueStream, n)
		work.Go(func() {
			// Half of the queues are created early, when no sink has reached the bucket yet.
			time.Sleep(g.duration(0, pick(g, 10*time.Second, runTime-10*time.Second)))
			if n < len(retentions) {
				c := queueClient{history: h, queue: fmt.Sprint("kept", n)}
				c.keep(ctx, g, retentions[n])
				return
			}

			c := queueClient{history: h, queue: fmt.Sprint("deleted", n-len(retentions))}
			c.createAndDelete(ctx, g)
		})
	}
	work.Wait()
}

// keep creates the queue and pushes for a while. If retention removes records after the last push,
// the loss must still be listed in a manifest, although no further record arrives.
func (c *queueClient) keep(ctx context.Context, g generator, r retention) {
	c.history.configure(c.queue, r)
	c.pushFor(ctx, g.split(), r, pick(g, time.Second, 15*time.Second, 80*time.Second))
}

// createAndDelete creates the queue and deletes it, one or more times. In the end the queue may or
// may not exist.
func (c *queueClient) createAndDelete(ctx context.Context, g generator) {
	for n := 0; ctx.Err() == nil; n++ {
		again := n > 0
		if again {
			c.history.sim.count("queue created again")
		}

		r := pick(g, noRetention, pick(g, retentions...))
		if r.options != nil || g.oneIn(2) { // otherwise the first push creates the queue
			c.history.configure(c.queue, r)
			c.history.setFirstColumn(c.queue, n)
		}

		if g.oneIn(3) {
			c.pushFor(ctx, g.split(), r, g.duration(0, 700*time.Millisecond))
			c.history.sim.count("queue deleted at once")
		} else {
			c.pushFor(ctx, g.split(), r, g.duration(time.Second, 15*time.Second))
			if again && g.oneIn(4) {
				return
			}
			sleep(ctx, pick(g, 0, g.duration(0, 30*time.Second)))
		}

		c.delete(ctx, g.split())
		if g.oneIn(4) {
			return
		}
		sleep(ctx, pick(g, 0, g.duration(0, 40*time.Second)))
	}
}

// delete deletes the queue. Sometimes the pushes go on meanwhile, and may create the queue again.
func (c *queueClient) delete(ctx context.Context, g generator) {
	wait := g.oneIn(2)
	var deleting sync.WaitGroup
	deleting.Go(func() { c.history.deleteQueue(c.queue, wait) })
	if g.oneIn(4) {
		c.pushFor(ctx, g, noRetention, g.duration(0, 3*time.Second))
	}
	deleting.Wait()
}

// pushFor pushes at least once, and returns after the duration or when ctx ends.
func (c *queueClient) pushFor(ctx context.Context, g generator, r retention, duration time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	for {
		c.push(g)
		if r.needsAcks {
			c.completeAll()
		}
		sleep(ctx, g.duration(duration/40, duration/5))
		if ctx.Err() != nil {
			return
		}
	}
}

// push sends a few records to one or two partitions, once.
func (c *queueClient) push(g generator) {
	c.pushes++
	var batch []pushedRecord
	for i := range 1 + g.IntN(4) {
		id := fmt.Sprintf("%s-%d-%d", c.queue, c.pushes, i)
		batch = append(batch, pushedRecord{
			Queue:         c.queue,
			Partition:     cmp.Or(c.partition, pick(g, "c0", "c1")),
			TransactionID: id,
			Payload:       fmt.Appendf(nil, `{"id":%q,%s}`, id, c.history.sim.typedFields(c.pushes+i)),
		})
	}

	if c.history.push(batch) != outcomeUnknown {
		return
	}
	c.history.sim.count("push with unknown outcome not repeated")
	c.history.update(c.queue, func(q *queueHistory) {
		for _, r := range batch {
			q.addUnknown(r.Partition, string(r.Payload))
		}
	})
}

// completeAll tries once to complete the records of both partitions.
func (c *queueClient) completeAll() {
	path := "/api/v1/pop/queue/" + c.queue + "?consumerGroup=all&subscriptionMode=all&autoAck=true&batch=100"
	for range 2 {
		status, text, err := c.history.sim.requestAnyNode("GET", path, nil)
		if err == nil && status != http.StatusOK && status != http.StatusNoContent {
			c.history.sim.fail("unexpected response to GET %s: %d %s", path, status, text)
		}
	}
}

// sleep returns after the duration, or when ctx ends.
func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}
