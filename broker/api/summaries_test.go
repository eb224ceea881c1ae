package api

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/protocol"
)

// newSummaryFixture returns a fixture with three queues. The queue q has a dead letter, a leased
// message and a pending message in the partition "a". The other two queues have no consumer group.
func newSummaryFixture(t *testing.T) *fixture {
	f := newFixture(t, func(o *options) { o.Security.TrustTenantHeader = true })
	f.pushIDs(t, "a", "1", "2", "3")
	f.ack(t, "dlq", f.pop(t, "?batch=1", "1")[0].as("dlq"))
	f.pop(t, "?batch=1", "2")
	f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+
		repeatJSON(2, `{"queue":"shop.mail","partition":"#","payload":1}`)+","+
		repeatJSON(4, `{"queue":"shop.bill","payload":1}`)+`]}`)
	return f
}

func TestSummariesAddUpTheQueues(t *testing.T) {
	f := newSummaryFixture(t)
	const all = `"messages":{"total":9,"pending":7,"processing":1,"completed":1,"deadLetter":1}`
	f.contains(t, 200, "GET resources/overview", "", `"queues":3,"partitions":4,"namespaces":2,"tasks":2,`+all,
		`"lag":{"time":{"avg":4.000,"max":4.000},"offset":{"avg":2.000,"max":2.000}}`)
	f.contains(t, 200, "GET status", "", `"queues":3,`+all,
		`"leases":{"totalMessages":1},"deadLetterQueue":{"totalMessages":1}`)
	f.contains(t, 200, "GET resources/namespaces", "", `[{"namespace":"q","queues":1,"partitions":1,`,
		`{"namespace":"shop","queues":2,"partitions":3,"messages":{"total":6,"pending":6,`)
	f.contains(t, 200, "GET resources/tasks", "", `[{"task":"bill","queues":1,"partitions":1,"messages":{"total":4,`,
		`{"task":"mail","queues":1,"partitions":2,"messages":{"total":2,`)
	f.contains(t, 200, "GET status/queues", "", `"name":"shop.mail"`)
	f.contains(t, 200, "GET status/queues/q", "", `"name":"q","config":{"leaseTime":60,`,
		`"totals":{"total":3,"pending":1,`)
	f.contains(t, 404, "GET status/queues/none", "")
	f.contains(t, 200, "GET resources/partitions?queue=q", "",
		`"queue":"q","partition":"a","pending":1,"processing":1,"lagSeconds":4}]`)
}

func TestSummariesShowOnlyTheCallersQueues(t *testing.T) {
	f := newSummaryFixture(t)
	for target, want := range map[string]string{
		"resources/overview":   `"queues":0,"partitions":0,"namespaces":0,"tasks":0,"messages":{"total":0,`,
		"resources/namespaces": `{"namespaces":[]}`,
		"resources/tasks":      `{"tasks":[]}`,
		"resources/partitions": `{"partitions":[]}`,
		"status":               `"queues":0,"messages":{"total":0,`,
		"status/queues":        `{"queues":[],`,
		"status/queues/q":      "not_found",
	} {
		w := f.send(nil, "GET", "/api/v1/"+target, "", "X-Queen-Tenant: 00000000-0000-0000-0000-00000000000a")
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s", target, w.Code, w.Body)
		}
	}
}

func TestPartitionsAreRankedByPendingMessages(t *testing.T) {
	f := newFixture(t, nil)
	for i, pending := range []int{1, 3, 1, 2, 1, 1, 5, 3, 1, 4} {
		f.expect(t, 201, "POST", "/api/v1/push",
			`{"items":[`+repeatJSON(pending, fmt.Sprintf(`{"queue":"q%d","partition":"%d","payload":1}`, i/5, i))+`]}`)
	}

	for query, want := range map[string]string{
		"limit=1": "6", "limit=3": "691", "": "6917302458", "queue=q0": "13024",
	} {
		var got string
		text := f.expect(t, 200, "GET", "/api/v1/resources/partitions?"+query, "")
		for _, p := range decodeAs[protocol.PartitionListResponse](t, text).Partitions {
			got += string(p.Partition)
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}

	f.contains(t, 400, "GET resources/partitions?limit=0", "", "limit")
}

func TestResponsesHaveTheFieldsOfTheRustClient(t *testing.T) {
	f := newSummaryFixture(t)
	f.contains(t, 200, "GET messages?queue=shop.bill&offset=3", "", `"segment":{"seq":0,"frameIdx":3}`, `"type":"none"`)
	f.contains(t, 200, "GET messages", "", `"mode":{"hasQueueMode":true,"busGroupsCount":0,"type":"queue"}`)
	f.pop(t, "?consumerGroup=g&subscriptionMode=new", "")
	f.contains(t, 200, "GET messages?queue=q", "", `"busGroupsCount":1,"type":"hybrid"`)
	f.contains(t, 200, "GET messages/1/2", "", `"queuePath":"q/a"`, `"queueConfig":{"leaseTime":60,`,
		`"txnHash":"d4735e3a265e16eee03f59718b9b5d03"`)
	f.contains(t, 200, "GET messages/1/1", "", `"queueConfig":{`, `"segment":null`)
	f.contains(t, 200, "DELETE messages/1/1", "", `"transactionId":"1"`)
	f.contains(t, 200, "GET consumer-groups/lagging?minLagSeconds=0", "", `"time_lag_seconds":6,"lag_hours":0.002`)
	f.contains(t, 200, "POST consumer-groups/g/queues/q/seek", `{"toEnd":true}`, `"queueName":"q"`)
	f.contains(t, 200, "POST consumer-groups/g/subscription", `{"subscriptionTimestamp":"2026-10-02T10:00:00Z"}`,
		`"newTimestamp":"2026-10-02T10:00:00Z"`)
}

func TestQueueFiguresAreThoseOfTheLargestLag(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "old", "0")
	f.pushIDs(t, "new", "1", "2", "3")
	f.pop(t, "/partition/new?consumerGroup=audit&subscriptionMode=all&batch=3&autoAck=true", "1 2 3")
	f.pop(t, "/partition/old?consumerGroup=billing&subscriptionMode=all&autoAck=true", "0")

	const counts = `{"total":4,"pending":3,`
	for _, route := range []string{
		"resources/queues", "resources/queues/q", "resources/namespaces", "status", "status/queues/q",
	} {
		f.contains(t, 200, "GET "+route, "", counts)
	}
	f.contains(t, 200, "GET resources/queues/q/depth", "", `"group":"billing"`, `"oldestUncompleted":{"group":"audit"`)

	// The lag in seconds is still that of the oldest message, which the other group has left.
	f.contains(t, 200, "GET resources/overview", "", `"time":{"avg":3.000,"max":3.000},"offset":{"avg":3.000,`)
}
