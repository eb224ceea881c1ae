package abuse

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// cases returns the most expensive legal requests of every route. The order matters: cases that
// destroy state run after the cases that need that state, and the final cases leave a log that is
// expensive to replay.
func (a *abuser) cases() []abuseCase {
	return slices.Concat(a.readCases(), a.nodeCases(), a.controlPlaneCases(), a.consumerCases(), kafkaReadCases(),
		kafkaGroupCases(), a.deleteCases(), kafkaWriteCases(), a.writeCases())
}

func text(body string) func() string { return func() string { return body } }

func arrayOf(name string, n int, element string) func() string {
	return func() string { return array(name, 0, n, element) }
}

// numbers returns the prepare function of a case in which the clients share n values of {id}.
func numbers(n int) func(context.Context) ([]string, error) {
	return func(context.Context) ([]string, error) { return strings.Split(list(0, n, "{n}"), ","), nil }
}

func (a *abuser) readCases() []abuseCase {
	const epoch = "2000-01-01T00:00:00Z"
	copies := a.lookUp("/api/v1/messages?queue=copies&limit=1&from="+epoch, "messages", "partitionId")
	return []abuseCase{
		{request: "POST /api/v1/fetch", note: "1,024 partitions",
			body: arrayOf("entries", maxQueues, `{"queue":"wide","partition":"p{n}","offset":0}`)},
		{request: "POST /api/v1/fetch", note: "large messages",
			body: arrayOf("entries", maxQueues, `{"queue":"large","offset":0,"maxBytes":8388608}`)},
		{request: "POST /api/v1/fetch", note: "the end of a large append", body: arrayOf("entries", maxQueues,
			fmt.Sprintf(`{"queue":"copies","offset":%d}`, a.scaled(copiesOfOneID)-1))},
		{request: "POST /api/v1/fetch", note: "waiting", body: text(`{"maxWaitMs":1000,"entries":[` +
			list(0, maxQueues, `{"queue":"wide","partition":"p{n}","offset":1}`) + `]}`)},
		{request: "POST /api/v1/fetch/offsets",
			body: arrayOf("entries", maxQueues, `{"queue":"wide","partition":"p{n}","timestamp":"`+epoch+`"}`)},
		{request: "POST /api/v1/partitions/changed", note: "none has",
			body: arrayOf("entries", 10, `{"queue":"wide","since":"2200-01-01T00:00:00Z","limit":1000}`)},
		{request: "POST /api/v1/partitions/changed", note: "all have",
			body: arrayOf("entries", 64, `{"queue":"wide","limit":1000}`)},
		{request: "GET /api/v1/timers/timed?limit=1000", note: "all cancelled"},
		{request: "GET /api/v1/timers/timed/k1"},
		{request: "GET /api/v1/dlq?limit=1000&offset=100000"},
		{request: "GET /api/v1/dlq?consumerGroup=nobody", note: "no match"},
		{request: "GET /api/v1/dlq?consumerGroup=nobody&upTo=ffffffff-ffff-ffff-ffff-ffffffffffff", note: "no match"},
		{request: "GET /api/v1/messages?limit=1000&offset=100000&from=" + epoch},
		{request: "GET /api/v1/messages?status=processing&queue=wide&from=" + epoch, note: "no match"},
		{request: "GET /api/v1/messages?queue=large&limit=1000&from=" + epoch, note: "large"},
		{request: "GET /api/v1/messages/{id}/same", prepare: copies},
		{request: "GET /api/v1/consumer-groups"},
		{request: "GET /api/v1/consumer-groups/lagging?minLagSeconds=0"},
		{request: "GET /api/v1/consumer-groups/g"},
		{request: "GET /api/v1/kv/gone/k1"},
		{request: "POST /api/v1/kv", note: "prefixes of deleted keys",
			body: arrayOf("operations", maxKVOps, `{"op":"getPrefix","ns":"gone","prefix":"k","limit":1000}`)},
		{request: "GET /api/v1/resources/queues"},
		{request: "GET /api/v1/resources/queues/wide"},
		{request: "GET /api/v1/resources/queues/wide/depth"},
		{request: "GET /api/v1/resources/queues/crowded/depth"},
		{request: "GET /api/v1/resources/overview"},
		{request: "GET /api/v1/resources/namespaces"},
		{request: "GET /api/v1/resources/tasks"},
		{request: "GET /api/v1/resources/partitions?limit=1000"},
		{request: "GET /api/v1/status"},
		{request: "GET /api/v1/status/queues"},
		{request: "GET /api/v1/status/queues/wide"},
		{request: "GET /status"},
		{request: "GET /api/v1/console/overview"},
		{request: "GET /api/v1/console/queues?sort=lag&limit=200"},
		{request: "GET /api/v1/console/queue?queue=wide", note: "many partitions"},
		{request: "GET /api/v1/console/queue?queue=crowded", note: "many groups"},
		{request: "GET /api/v1/console/queues?sort=consumerLag", note: "measures every queue"},
		{request: "GET /api/v1/console/group?queue=wide&group=g&sort=name&offset=10000&limit=200"},
		{request: "GET /api/v1/console/history?queue=wide"},
		{request: "GET /api/v1/console/messages?queue=wide", note: "many partitions"},
		{request: "GET /api/v1/console/messages?queue=wide&search=absent", note: "no match"},
		{request: "GET /api/v1/console/messages?queue=large&search=absent", note: "large messages"},
		{request: "GET /api/v1/console/messages?queue=copies&search=absent", note: "a large append"},
		{request: "GET /console/index.html"},
		{request: "GET /console/troubleshoot.html"},
		{request: "GET /"},
		{request: "GET /health"},
		{request: "GET /livez"},
	}
}

func (a *abuser) nodeCases() []abuseCase {
	const members = "/api/v1/system/raft/membership"
	cases := []abuseCase{
		{request: "GET /metrics"},
		{request: "GET /metrics/prometheus"},
		{request: "GET /api/v1/console/windows?queue=" + mirroredQueue},
		{request: "GET /api/v1/console/window?k=1&queue=" + mirroredQueue},
		{request: "GET /iceberg/v1/config"},
		{request: "GET /iceberg/v1/namespaces"},
		{request: "GET /iceberg/v1/namespaces/queen"},
		{request: "GET /iceberg/v1/namespaces/queen/tables"},
		{request: "GET /iceberg/v1/namespaces/queen/tables/" + mirroredQueue},
		{request: "GET /api/v1/sinks/fill?count=true&queue=" + mirroredQueue},
		{request: "POST /api/v1/sinks/fill", body: text(`{"queue":"` + mirroredQueue + `"}`)},
		{request: "GET /api/v1/sinks/erase?queue=" + mirroredQueue},
		{request: "GET /api/v1/system/backup"},
		{request: "POST /api/v1/system/s3/resume", body: text(`{"dryRun":true}`)},
		{request: "POST /api/v1/system/s3/iceberg/drop", body: text(`{"before":"2000-01-01"}`)},
		{request: "PUT /api/v1/system/s3/fetch-concurrency", body: text(`{"override":4}`)},
		{request: "DELETE /api/v1/system/s3/fetch-concurrency"},
		{request: "GET " + members},
		// These requests are expected to fail. A single node rejects membership changes, and the
		// only real sink must stay registered.
		{request: "POST /api/v1/system/s3/unregister", body: text(`{"sink":"unknown"}`), status: http.StatusBadRequest},
		{request: "POST /api/v1/system/s3/acknowledge", body: text(`{"sink":"a:b"}`), status: http.StatusBadRequest},
		{request: "POST /api/v1/system/s3/move", body: text(`{"mode":"again"}`), status: http.StatusBadRequest},
		{request: "POST /api/v1/system/s3/remirror", body: text(`{"queue":"unknown"}`), status: http.StatusBadRequest},
		{request: "POST /api/v1/sinks/erase", note: "many partitions", status: http.StatusBadRequest,
			body: func() string {
				return `{"queue":"unknown","records":{` + list(0, 100_000, `"p{n}":[[1,0]]`) + `}}`
			}},
		{request: "POST /api/v1/system/give-up", body: text(`{"queue":"unknown"}`), status: http.StatusBadRequest},
		{request: "POST /api/v1/system/recovery/confirm", body: text(`{"answer":"no"}`), status: http.StatusBadRequest},
		{request: "POST " + members + "/learners", body: text(`{}`), status: http.StatusBadRequest},
		{request: "POST " + members + "/promote", body: text(`{"ids":[2]}`), status: http.StatusBadRequest},
		{request: "PUT " + members + "/voters", body: text(`{"voters":[2]}`), status: http.StatusBadRequest},
		{request: "DELETE " + members + "/members/2", status: http.StatusBadRequest},
	}

	for i := range cases {
		cases[i].operator = true
	}
	return cases
}

func (a *abuser) controlPlaneCases() []abuseCase {
	return []abuseCase{
		{request: "POST /api/cp/provision", body: text(`{"tenant_slug":"p{i}"}`)},
		{request: "POST /api/cp/bootstrap", body: text(`{"tenant_slug":"p{i}"}`)},
		{request: "POST /api/cp/tenants", body: text(`{"slug":"n{i}"}`)},
		{request: "POST /api/cp/clusters", body: text(`{"tenant_id":"n{i}","slug":"n{i}"}`)},
		{request: "POST /api/cp/keys", body: text(`{"cluster_id":"n{i}","scopes":["read"]}`)},
		{request: "GET /api/cp/tenants"},
		{request: "GET /api/cp/tenants/t0"},
		{request: "GET /api/cp/clusters"},
		{request: "GET /api/cp/clusters/t0"},
		{request: "GET /api/cp/clusters/t0/queues"},
		{request: "GET /api/cp/clusters/t0/usage"},
		{request: "PUT /api/cp/clusters/n{i}/quotas", body: text(`{"stored_bytes":1000000}`)},
		{request: "GET /api/cp/clusters/n{i}/keys"},
		{request: "POST /api/cp/clusters/t0/configure", body: text(`{"queue":"wide","options":{"leaseTime":6{i}}}`)},
		{request: "PUT /api/cp/clusters/n{i}/s3", body: text(deadSink)},
		{request: "GET /api/cp/clusters/t0/s3"},
		{request: "DELETE /api/cp/clusters/n{i}/s3"},
		{request: "DELETE /api/cp/keys/{id}", prepare: a.lookUp("/api/cp/clusters/n0/keys", "keys", "id")},
		{request: "PUT /api/cp/clusters/n{i}/status", body: text(`{"status":"suspended"}`)},
		{request: "PUT /api/cp/tenants/n{i}/status", body: text(`{"status":"deleting"}`)},
		{request: "POST /api/cp/tenants/n{i}/purge"},
		{request: "DELETE /api/cp/tenants/n{i}?force=true"},
	}
}

func (a *abuser) consumerCases() []abuseCase {
	const start = `{"timestamp":"2000-01-01T00:00:00Z"}`
	first := func(acks pendingAcks) string { return acks[0].single() }
	lease := func(acks pendingAcks) string { return acks[0].LeaseID }
	repeated := func(acks pendingAcks) string { return slices.Repeat(acks[:1], maxAcks).batch() }
	letters := a.lookUp("/api/v1/dlq?queue=dead&limit=40", "messages", "id")
	dead := a.lookUp("/api/v1/dlq?queue=dead&limit=1", "messages", "partitionId")

	return []abuseCase{
		{request: popRequest("large", "l{i}", "batch=10000&autoAck=true"), note: "new groups"},
		{request: popRequest("wide", "w", "batch=10000&partitions=64&autoAck=true")},
		{request: popRequest("copies/partition/Default", "c{i}", "batch=10000&autoAck=true")},
		{request: "GET /api/v1/pop?namespace=many&consumerGroup=g&subscriptionMode=all", note: "empty queues"},
		{request: "GET /api/v1/pop?namespace=many&consumerGroup=new&subscriptionMode=new", note: "a new group"},
		// A wait of more than 10 s needs a keepalive command for every queue. Expire commands later
		// delete the groups.
		{request: "GET /api/v1/pop?namespace=idle&consumerGroup=idle&wait=true&timeout=11000",
			note: "groups that expire", prepare: a.createExpiringQueues},
		{request: "POST /api/v1/ack", note: "a large dead letter", body: text("{id}"),
			prepare: a.leases("large", "a", "batch=1", "dlq", first)},
		{request: "POST /api/v1/ack/batch", note: "large dead letters", body: text("{id}"),
			prepare: a.leases("large", "b", "batch=32", "dlq", pendingAcks.batch)},
		{request: "POST /api/v1/ack/batch", note: "many dead letters", body: text("{id}"),
			prepare: a.leases("dead", "b", "batch=10000", "dlq", pendingAcks.batch)},
		{request: "POST /api/v1/ack/batch", note: "50,000 of a repeated id", body: text("{id}"),
			prepare: a.leases("copies", "b", "batch=10000", "completed", repeated)},
		{request: "POST /api/v1/lease/{id}/extend", body: text(`{"seconds":600}`),
			prepare: a.leases("crowded", "c", "partitions=64", "", lease)},
		{request: "POST /api/v1/dlq/{id}/replay", prepare: letters},
		// A replay to a new partition writes a cursor for each group that does not get the record.
		{request: "POST /api/v1/dlq/{id}/replay", note: "for one of many groups", prepare: a.createCrowdedLetters,
			body: text(`{"groupOnly":true,"queue":"crowded","partition":"replay{i}"}`)},
		{request: popRequest("poison", "g", "batch=1"), note: "messages at their deliveryLimit",
			prepare: a.createExhaustedMessages},
		{request: "POST /api/v1/messages/{id}/d{i}/retry", prepare: dead},
		{request: "DELETE /api/v1/messages/{id}/d{i}", prepare: dead},
		{request: "POST /api/v1/consumer-groups/g/queues/wide/partitions/p{i}/seek", body: text(start)},
		{request: "POST /api/v1/consumer-groups/g/queues/wide/seek", body: text(start)},
		{request: "POST /api/v1/consumer-groups/g/subscription", note: "all queues",
			body: text(`{"subscriptionTimestamp":"2000-01-01T00:00:00Z"}`)},
	}
}

func (a *abuser) deleteCases() []abuseCase {
	// The leader looks for something to remove every 5 s. These pops only make the case last that long.
	const wait = "wait=true&timeout=7000"
	return []abuseCase{
		{request: popRequest("expiring", "g", wait), note: "dead letters expire", prepare: a.createExpiringLetters},
		{request: popRequest("churn/partition/none", "g", wait), note: "empty partitions are removed",
			prepare: a.createExpiringPartitions, operator: true},
		{request: "DELETE /api/v1/kv/gone/k{i}"},
		{request: "DELETE /api/v1/timers/timed/k{i}"},
		{request: "DELETE /api/v1/dlq?queue=dead"},
		{request: "DELETE /api/v1/consumer-groups/w/queues/wide"},
		{request: "DELETE /api/v1/consumer-groups/new", note: "all queues"},
		{request: "DELETE /api/v1/resources/queues/wide?wait=false"},
		{request: "GET /api/v1/sinks", note: "many lost ranges"},
		{request: "GET /api/v1/sinks/completeness", note: "all queues"},
		{request: "POST /api/v1/sinks/exclude", body: text(`{"sink":"unknown","queue":"q"}`), status: http.StatusBadRequest},
		{request: "POST /api/v1/sinks/flush", note: "all queues", body: text(`{}`)},
	}
}

func (a *abuser) writeCases() []abuseCase {
	value := `"` + strings.Repeat("x", 64<<10-2) + `"`
	return []abuseCase{
		{request: "POST /api/v1/configure", body: text(`{"queue":"crowded","options":{"delayedProcessing":{i}}}`)},
		{request: "POST /api/v1/configure", note: "restarts the idle time of many groups",
			body: text(`{"queue":"crowded","options":{"groupIdleSeconds":8640{i}}}`)},
		{request: "PUT /api/v1/kv/big/k{i}", body: text(`{"forever":true,"value":` + value + `}`)},
		{request: "POST /api/v1/kv", note: "large values", body: arrayOf("operations", maxKVOps,
			`{"op":"put","ns":"big","key":"k{n}","ttlSeconds":1,"value":`+value+`}`)},
		{request: "POST /api/v1/locks", note: "large semaphores", body: arrayOf("operations", 64,
			`{"op":"acquire","name":"s{n}","owner":"o{i}","limit":1024,"ttlSeconds":60}`)},
		{request: "POST /api/v1/timers", note: "due at once", body: arrayOf("operations", maxQueues,
			`{"op":"schedule","queue":"due","partition":"p{n}","timerKey":"{i}-{n}",`+
				`"delayMs":0,"txn":"{i}","payload":"MQ=="}`)},
		{request: "POST /api/v1/push", note: "the largest", body: largestPush},
		{request: "POST /api/v1/push", note: "new queues",
			body: arrayOf("items", maxQueues, `{"queue":"new-{id}.{n}","payload":1}`), prepare: numbers(4)},
		{request: "POST /api/v1/push", note: "new partitions", prepare: numbers(4),
			body: arrayOf("items", maxPushRecords, `{"queue":"fresh","partition":"{id}-{n}","payload":1}`)},
		{request: "POST /api/v1/push", note: "many groups",
			body: arrayOf("items", maxPushRecords/maxGroups, `{"queue":"crowded","partition":"p{n}","payload":1}`)},
		{request: "POST /api/v1/push", note: "a repeated id", body: arrayOf("items", maxPushRecords, copyItem)},
		{request: "POST /api/v1/push", note: "duplicates",
			body: arrayOf("items", maxPushRecords, `{"queue":"again","transactionId":"t{n}","payload":1}`)},
		{request: "POST /api/v1/transaction", body: func() string {
			items := array("items", 0, maxAcks, `{"queue":"bulk","partition":"p{n}","payload":1}`)
			return `{"operations":[{"type":"push",` + items[1:] + `]}`
		}},
	}
}
