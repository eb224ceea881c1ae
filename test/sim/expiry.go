package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"queen/broker/protocol"
)

const (
	// In idleQueue, groups and dead letters expire. The group "poller" polls the queue, which is
	// quiet for longer than groupIdle, and gives every message up. The group "stray" pops once.
	idleQueue = "idle"
	groupIdle = 40 * time.Second
	// From missedQueue, retention removes every record. The group "absent" completes none.
	missedQueue = "missed"
)

// runExpiryClients checks groupIdleSeconds, deadLetterRetentionSeconds and the count of missed
// messages. The clients push until ctx ends, and the checks follow.
func (sim *simulation) runExpiryClients(ctx context.Context) {
	var work sync.WaitGroup
	work.Go(func() { sim.checkMissedMessages(ctx, sim.newGenerator(queueStream, 100)) })
	sim.checkIdleGroups(ctx, sim.newGenerator(queueStream, 101))
	work.Wait()
}

func (sim *simulation) checkMissedMessages(ctx context.Context, g generator) {
	r := retentionByAge(2)
	sim.history.configure(missedQueue, r)
	sim.requestUntilAccepted("GET", joinPath(missedQueue, "absent"), nil)
	c := queueClient{history: sim.history, queue: missedQueue}
	c.pushFor(ctx, g, r, faultTime)
	<-ctx.Done()

	var missed, pushed int64
	ok := waitFor(func() bool {
		var queues map[string]protocol.GroupDetail
		if !sim.getJSON("/api/v1/consumer-groups/absent", &queues) {
			return false
		}
		missed, pushed = queues[missedQueue].MissedMessages, 0
		for _, p := range queues[missedQueue].Partitions {
			pushed += *p.TotalConsumed + *p.OffsetLag
		}
		return !slices.ContainsFunc(queues[missedQueue].Partitions,
			func(p protocol.GroupPartition) bool { return *p.OffsetLag > 0 }) && missed >= pushed
	})
	if !ok || missed != pushed {
		sim.fail("a group has completed none of %d messages, but has missed %d", pushed, missed)
	}
}

func (sim *simulation) checkIdleGroups(ctx context.Context, g generator) {
	sim.history.configure(idleQueue, retention{options: map[string]any{
		"groupIdleSeconds": groupIdle / time.Second, "deadLetterRetentionSeconds": 5, "leaseTime": 5,
	}})
	p := &poller{sim: sim, lastPoll: time.Now(), next: map[string]int64{}}
	sim.requestUntilAccepted("GET", joinPath(idleQueue, "poller"), nil)
	sim.requestUntilAccepted("GET", joinPath(idleQueue, "stray"), nil)

	c := queueClient{history: sim.history, queue: idleQueue}
	for ctx.Err() == nil {
		c.push(g)
		for start := time.Now(); time.Since(start) < 2*groupIdle && ctx.Err() == nil; {
			p.poll(g)
			sleep(ctx, g.duration(0, 5*time.Second))
		}
	}

	var groups []protocol.GroupInfo
	var letters struct{ Messages []json.RawMessage }
	ok := waitFor(func() bool {
		p.poll(g)
		if !sim.getJSON("/api/v1/consumer-groups", &groups) || !sim.getJSON("/api/v1/dlq?queue="+idleQueue, &letters) {
			return false
		}
		groups = slices.DeleteFunc(groups, func(g protocol.GroupInfo) bool { return g.QueueName != idleQueue })
		return len(groups) == 1 && groups[0].Name == "poller" && groups[0].TotalLag == 0 && len(letters.Messages) == 0
	})
	if !ok {
		sim.fail("the queue %s still has %d dead letters, and the groups %+v", idleQueue, len(letters.Messages), groups)
	}
}

// poller is the only consumer of its group. If the group were deleted, the next pop would create
// it again at the end of the queue, with another creation time.
type poller struct {
	sim      *simulation
	lastPoll time.Time        // when the last pop that succeeded was sent
	excused  bool             // faults have kept the poller away for so long that its group may expire
	created  string           // of the group
	next     map[string]int64 // by partition: the offset after the last delivery
}

func (p *poller) poll(g generator) {
	var response struct {
		Messages []struct {
			TransactionID, Partition, PartitionID string
			Offset                                int64
		}
	}

	sent := time.Now()
	path := fmt.Sprintf("/api/v1/pop/queue/%s?consumerGroup=poller&subscriptionMode=new&timeout=3000&wait=%t",
		idleQueue, g.oneIn(2))
	ok := p.sim.getJSON(path, &response)
	p.excused = p.excused || time.Since(p.lastPoll) >= groupIdle
	if !ok {
		return
	}

	p.lastPoll = sent
	for _, m := range response.Messages {
		if m.Offset > p.next[m.Partition] && !p.excused {
			p.sim.fail("the poller has skipped from offset %d to %d", p.next[m.Partition], m.Offset)
		}
		p.next[m.Partition] = max(p.next[m.Partition], m.Offset+1)
	}

	if len(response.Messages) > 0 {
		m := response.Messages[0]
		_, _, _ = p.sim.requestAnyNode("POST", "/api/v1/ack", fmt.Appendf(nil, // a lost ack means another delivery
			`{"transactionId":%q,"partitionId":%q,"consumerGroup":"poller","status":"dlq"}`,
			m.TransactionID, m.PartitionID))
		p.sim.count("messages given up by the poller")
	}
	p.checkGroup()
}

// checkGroup fails if the group was created a second time.
func (p *poller) checkGroup() {
	var groups []protocol.GroupInfo
	p.sim.getJSON("/api/v1/consumer-groups", &groups)
	p.excused = p.excused || time.Since(p.lastPoll) >= groupIdle
	for _, g := range groups {
		if g.Name != "poller" {
			continue
		}
		if p.created != "" && g.SubscriptionCreatedAt != p.created && !p.excused {
			p.sim.fail("the group of a consumer that polls has expired")
		}
		p.created = g.SubscriptionCreatedAt
	}
}

// joinPath returns a pop that creates a group and gets no message.
func joinPath(queue, group string) string {
	return "/api/v1/pop/queue/" + queue + "/partition/none?subscriptionMode=all&consumerGroup=" + group
}

// getJSON sends a request once, and reports whether it succeeded. A 204 leaves out unchanged.
func (sim *simulation) getJSON(path string, out any) bool {
	status, body, err := sim.requestAnyNode("GET", path, nil)
	if err != nil {
		return false
	}
	return status == http.StatusNoContent || (status == http.StatusOK && json.Unmarshal(body, out) == nil)
}

// waitFor calls done once a second, for up to ten minutes, and reports whether done returned true.
func waitFor(done func() bool) bool {
	for start := time.Now(); time.Since(start) < 10*time.Minute; time.Sleep(time.Second) {
		if done() {
			return true
		}
	}
	return false
}
