package api

import (
	"strings"
	"testing"

	"queen/broker/command"
)

func TestMissedCountsWhatAGroupWouldStillHaveReceived(t *testing.T) {
	const query = "?consumerGroup=g&subscriptionMode=all"
	for _, c := range []struct {
		name, query string
		// "push" adds 4 messages to a partition, "pop" leases up to 3, and a status acks the next
		// leased message. "retain" removes all records, and "wait" lets the lease expire.
		steps  string
		missed int64
	}{
		{name: "never popped", steps: "join push push retain", missed: 8},
		{name: "in two removals", steps: "join push retain push retain retain", missed: 8},
		{name: "removed before the group existed", steps: "push retain join push retain", missed: 4},
		{name: "before the group's start", query: "&subscriptionFrom=now", steps: "push join push retain", missed: 4},
		{name: "skipped by a seek", steps: "join push seek push retain", missed: 4},
		{name: "partly completed", steps: "join push pop completed completed completed retain", missed: 1},
		{name: "failed before", steps: "join push pop completed failed retain", missed: 3},
		{name: "still leased", steps: "join push pop retain", missed: 1},
		{name: "leased and completed", steps: "join push push pop retain completed completed completed", missed: 5},
		{name: "leased and failed", steps: "join push push pop retain completed failed", missed: 7},
		{name: "leased and abandoned", steps: "join push push pop retain completed wait pop retain", missed: 7},
		{name: "leased and skipped", steps: "join push pop retain seek wait", missed: 1},
		{name: "conflation", query: "&conflation=true", steps: "join push push retain", missed: 1},
		{name: "conflation, completed", query: "&conflation=true", steps: "join push pop retain completed"},
		{name: "conflation, failed", query: "&conflation=true", steps: "join push pop retain failed", missed: 1},
		{name: "conflation, superseded", query: "&conflation=true", steps: "join push pop retain push failed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newExpiryFixture(t, `"maxWaitTimeSeconds":1,"leaseTime":15,"dedupWindowSeconds":0`)

			var leased []popped
			for step := range strings.FieldsSeq(c.steps) {
				switch step {
				case "join":
					f.do("GET", "/api/v1/pop/queue/q/partition/none"+query+c.query, nil)
				case "push":
					f.pushIDs(t, "a", "1", "2", "3", "4")
				case "pop":
					leased, _ = poppedMessages(t, f.do("GET", "/api/v1/pop/queue/q"+query+"&batch=3", nil))
				case "retain":
					f.retain(t)
				case "seek":
					f.expect(t, 200, "POST", "/api/v1/consumer-groups/g/queues/q/partitions/a/seek", "")
				case "wait":
					f.run(t, 16, command.KindTick, nil)
				default:
					f.ack(t, "ok", leased[0].as(step))
					leased = leased[1:]
				}
			}

			if got := f.listGroups(t)[0].MissedMessages; got != c.missed {
				t.Errorf("missed %d messages, want %d", got, c.missed)
			}
		})
	}
}

func TestMissedMessagesAreShown(t *testing.T) {
	f := newExpiryFixture(t, `"maxWaitTimeSeconds":1`)
	f.pop(t, "?consumerGroup=g", "")
	f.pushIDs(t, "a", "1", "2")
	f.retain(t)
	f.contains(t, 200, "GET consumer-groups", "", `"state":"Missed"`, `"missedMessages":2,"lastMissedAt":"2026-`)
	f.contains(t, 200, "GET consumer-groups/g", "", `"missedMessages":2,"lastMissedAt":"2026-`)
	if got := f.gauge(t, `queen_consumer_missed_messages_total{group="g",queue="q"}`); got != 2 {
		t.Errorf("the metric is %v", got)
	}
	f.clock += 3600_000_000
	f.run(t, 1, command.KindTick, nil)
	f.contains(t, 200, "GET consumer-groups", "", `"state":"Stable"`, `"missedMessages":2`)
}
