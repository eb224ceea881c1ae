package api

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/service"
	"queen/broker/state/consume"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// popped is a message as a consumer sees it.
type popped struct {
	TransactionID   string          `json:"transactionId"`
	PartitionID     string          `json:"partitionId"`
	LeaseID         string          `json:"leaseId"`
	ConsumerGroup   string          `json:"consumerGroup"`
	Status          string          `json:"status,omitempty"`
	Error           string          `json:"error,omitempty"`
	Type            string          `json:"type,omitempty"`
	Data            json.RawMessage `json:"data,omitempty"`
	DeliveryAttempt int             `json:"deliveryAttempt,omitempty"`
	Offset          json.RawMessage `json:"offset,omitempty"` // only set by withOffset
}

func (m popped) as(status string) popped {
	m.Status = status
	return m
}

func (m popped) withOffset(text string) popped {
	m.Offset = json.RawMessage(text)
	return m
}

func decodeAs[T any](t testing.TB, text string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	return v
}

func toJSON(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

// pushIDs pushes one message for each transaction ID to a partition of the queue q.
func (f *fixture) pushIDs(t testing.TB, partition string, ids ...string) {
	t.Helper()
	var items []string
	for _, id := range ids {
		items = append(items, fmt.Sprintf(`{"queue":"q","partition":%q,"transactionId":%q,"payload":%[2]q}`, partition, id))
	}
	f.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+strings.Join(items, ",")+`]}`)
}

func (f *fixture) setOptions(t testing.TB, options string) {
	t.Helper()
	f.expect(t, 200, "POST", "/api/v1/configure", `{"queue":"q","options":{`+options+`}}`)
}

func poppedMessages(t testing.TB, w *httptest.ResponseRecorder) (messages []popped, ids string) {
	t.Helper()
	if w.Code == http.StatusNoContent {
		return nil, ""
	}
	if w.Code != http.StatusOK {
		t.Fatalf("pop: %d %s", w.Code, w.Body)
	}
	messages = decodeAs[struct{ Messages []popped }](t, w.Body.String()).Messages
	for i, m := range messages {
		messages[i].Offset = nil
		ids += " " + m.TransactionID
	}
	return messages, strings.TrimSpace(ids)
}

// pop pops from the queue q, and checks the transaction IDs that it gets.
func (f *fixture) pop(t testing.TB, query, want string) []popped {
	t.Helper()
	messages, got := poppedMessages(t, f.do("GET", "/api/v1/pop/queue/q"+query, nil))
	if got != want {
		t.Fatalf("pop %s returned %q, want %q", query, got, want)
	}
	return messages
}

// ack acknowledges messages in one call, and checks the results. want has one word for each
// message: "ok", "noop", "dlq", or a word from the expected error.
func (f *fixture) ack(t testing.TB, want string, messages ...popped) {
	t.Helper()
	text := f.expect(t, 200, "POST", "/api/v1/ack/batch", toJSON(map[string]any{"acknowledgments": messages}))
	results := decodeAs[[]struct {
		Success, Noop, DLQ bool
		Error              string
	}](t, text)

	for i, word := range strings.Fields(want) {
		got := "ok"
		switch r := results[i]; {
		case !r.Success && strings.Contains(r.Error, word):
			got = word
		case !r.Success:
			got = r.Error
		case r.DLQ:
			got = "dlq"
		case r.Noop:
			got = "noop"
		}
		if got != word {
			t.Fatalf("ack %d: %s, want %s: %s", i, got, word, text)
		}
	}
}

// run applies a command several times, without an HTTP request. Each command advances the clock by
// one second.
func (f *fixture) run(t testing.TB, times int, kind command.Kind, body []byte) {
	t.Helper()
	for range times {
		if _, err := f.Propose(context.Background(), kind, body); err != nil {
			t.Fatal(err)
		}
	}
}

func (f *fixture) retain(t testing.TB) {
	f.run(t, 3, command.KindRetain, command.Retain{MaxAppends: 100, Queues: []record.QueueID{1}}.Append(nil))
}

// contains sends a request, and checks that the response has the status and contains all the parts.
func (f *fixture) contains(t testing.TB, status int, request, body string, parts ...string) string {
	t.Helper()
	method, target, _ := strings.Cut(request, " ")
	text := f.expect(t, status, method, "/api/v1/"+target, body)
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Fatalf("%s: no %s in %s", request, part, text)
		}
	}
	return text
}

func TestPartitionHasOneLeasePerGroup(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "a1", "a2")
	f.pushIDs(t, "a", "a3")
	f.pushIDs(t, "b", "b1")
	first := f.pop(t, "?batch=1", "a1")
	f.pop(t, "", "b1")
	f.pop(t, "", "")
	f.pop(t, "/partition/a", "")
	f.pop(t, "?consumerGroup=other&subscriptionMode=all&partitions=5", "a1 a2 a3 b1")
	f.ack(t, "ok", first...)
	f.pop(t, "/partition/a", "a2 a3")
}

func TestNewPartitionsDoNotStarveOldOnes(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "old", "1", "2")
	f.pop(t, "?batch=1&autoAck=true", "1")
	f.pushIDs(t, "new", "n")
	f.pop(t, "?batch=1&autoAck=true", "2")
	f.pop(t, "?batch=1&autoAck=true", "n")
}

func TestSubscriptionDecidesWhereAGroupStarts(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1") // at 10:00:01
	f.pushIDs(t, "a", "2")
	f.pop(t, "?consumerGroup=new&subscriptionMode=new", "")
	f.pop(t, "?consumerGroup=past&subscriptionFrom=2026-10-02T12:00:02+02:00&autoAck=true", "2")
	f.pop(t, "?consumerGroup=future&subscriptionFrom=2026-10-02T10:00:30Z", "")
	f.pushIDs(t, "a", "3")
	f.pushIDs(t, "b", "4")
	f.pop(t, "?consumerGroup=new&subscriptionMode=all&partitions=2", "3 4")
	f.run(t, 30, command.KindTick, nil)
	f.pushIDs(t, "a", "5")
	f.pop(t, "?consumerGroup=future&partitions=2", "5")
}

func TestExpiredLeaseIsDeliveredAgainAndFenced(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"retryLimit":0`)
	f.pushIDs(t, "a", "1")
	old := f.pop(t, "?leaseSeconds=3", "1")
	f.contains(t, 200, "POST lease/"+old[0].LeaseID+"/extend", `{"seconds":10}`, `"renewed":1`)
	f.run(t, 8, command.KindTick, nil)
	f.pop(t, "", "")
	f.run(t, 2, command.KindTick, nil)
	f.contains(t, 200, "POST lease/"+old[0].LeaseID+"/extend", "", `"success":false`)
	f.ack(t, "lease", old...)
	again := f.pop(t, "", "1")
	if again[0].DeliveryAttempt != 2 {
		t.Errorf("attempt %d", again[0].DeliveryAttempt)
	}
	f.ack(t, "lease lease", old[0], old[0].as("dlq"))
	f.ack(t, "ok", again...)
	f.ack(t, "noop committed", again[0], again[0].as("failed"))
}

func TestFailedMessageIsRetriedThenDeadLettered(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"retryLimit":1`)
	f.pushIDs(t, "a", "1", "2", "3")
	m := f.pop(t, "", "1 2 3")
	f.ack(t, "ok ok again", m[0], m[1].as("failed"), m[2])
	f.ack(t, "noop noop", m[0], m[1].as("failed")) // repeating the call uses up no retry
	m = f.pop(t, "", "2 3")
	f.ack(t, "ok", m[0].as("retry"))
	m = f.pop(t, "", "2 3")
	m[0].Error = "boom"
	f.ack(t, "dlq ok", m[0].as("failed"), m[1])
	f.ack(t, "dlq noop", m[0].as("failed"), m[1])
	f.pop(t, "", "")

	// The dead letter is a copy, so it remains after retention has removed the record.
	f.setOptions(t, `"maxWaitTimeSeconds":1`)
	f.retain(t)
	f.contains(t, 404, "GET messages/1/1", "")
	f.contains(t, 200, "GET messages/1/2", "", `"status":"dead_letter"`, `"data":"2"`)
	list := f.contains(t, 200, "GET dlq?queue=q", "", `"total":1`, `"errorMessage":"boom"`, `"retryCount":1`)
	id := decodeAs[struct{ Messages []struct{ ID string } }](t, list).Messages[0].ID
	f.contains(t, 200, "POST dlq/"+id+"/replay", "", `"result":"moved"`)
	f.contains(t, 404, "POST dlq/"+id+"/replay", "", `"result":"gone"`)
	f.ack(t, "dlq", f.pop(t, "", "dlq:"+id)[0].as("dlq"))
	f.contains(t, 200, "DELETE dlq?queue=q&consumerGroup=other", "", `"deleted":0`)
	f.contains(t, 200, "DELETE dlq?queue=q", "", `"deleted":1`)
	f.contains(t, 200, "GET dlq", "", `"total":0`)
}

func TestMessageIsNotBlamedForAnother(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1", "2", "3")
	for range 3 {
		f.ack(t, "ok", f.pop(t, "", "1 2 3")[0].as("failed"))
	}
	f.ack(t, "ok", f.pop(t, "", "1 2 3")[2].as("failed"))
	f.ack(t, "dlq", f.pop(t, "", "1 2 3")[0].as("dlq"))
	if m := f.pop(t, "", "2 3"); m[0].DeliveryAttempt != 2 {
		t.Errorf("attempt %d", m[0].DeliveryAttempt)
	}
}

func TestNackWithoutLeaseCountsOncePerDelivery(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1")
	nack := f.pop(t, "", "1")[0].as("failed")
	nack.LeaseID = ""
	nack.Type = "ack"
	f.contains(t, 200, "POST transaction", operations(toJSON(nack)), `"success":true,"results"`)
	f.contains(t, 200, "POST transaction", operations(toJSON(nack)), "rolled back")
}

func TestOneCallCopiesBoundedBytesOfDeadLetters(t *testing.T) {
	rounds.Slow(t)
	f := newFixture(t, nil)
	f.expect(t, 201, "POST", "/api/v1/push",
		`{"items":[{"queue":"q","transactionId":"1","payload":"`+strings.Repeat("x", 1<<20)+`"}]}`)
	var acks []popped
	for i := range 70 {
		group := fmt.Sprint("g", i)
		f.expect(t, 200, "GET", "/api/v1/pop/queue/q?subscriptionMode=all&leaseSeconds=300&consumerGroup="+group, "")
		acks = append(acks, popped{TransactionID: "1", PartitionID: "1", ConsumerGroup: group, Status: "dlq"})
	}
	f.ack(t, strings.Repeat("dlq ", 63)+strings.Repeat("again ", 7), acks...)
	f.ack(t, "dlq", f.pop(t, "?consumerGroup=g69", "1")[0].as("dlq"))
}

func TestMessageIsDroppedWithoutDeadLetterQueue(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"retryLimit":0,"deadLetterQueue":false,"dlqAfterMaxRetries":false`)
	f.pushIDs(t, "a", "1")
	f.ack(t, "ok", f.pop(t, "", "1")[0].as("failed"))
	f.pop(t, "", "")
	f.contains(t, 200, "GET dlq", "", `"total":0`)
}

func TestDeadLettersArePagedNewestFirst(t *testing.T) {
	f := newFixture(t, nil)
	var ids []string
	for i := range letterPageSize + 10 {
		ids = append(ids, fmt.Sprint(i))
	}
	f.pushIDs(t, "a", ids...)
	messages := f.pop(t, "?batch=1000", strings.Join(ids, " "))
	for i := range messages {
		messages[i].Status = "dlq"
	}
	f.ack(t, strings.Repeat("dlq ", len(ids)), messages...)
	for _, filter := range []string{"", "&partition=a"} {
		f.contains(t, 200, "GET dlq?limit=1"+filter, "", `"transactionId":"521"`, `"total":522`)
		f.contains(t, 200, "GET dlq?limit=1&offset=520"+filter, "", `"transactionId":"1"`, `"total":522`)
	}
	f.contains(t, 200, "POST messages/1/7/retry", `{"queue":"other"}`, `"queue":"other"`)
	f.contains(t, 200, "DELETE messages/1/8", "", `"deleted":1`)

	// The field Next of a page says where the following page begins, even if that dead letter is
	// gone by then.
	next := decodeAs[protocol.MessageListResponse](t, f.contains(t, 200, "GET dlq?limit=2", "")).Next
	f.contains(t, 200, "GET dlq?id="+next, "", `"transactionId":"519"`, `"payload":"519"`, `"total":1`)
	f.contains(t, 200, "DELETE dlq?queue=q&id="+next, "", `"deleted":1`)
	f.contains(t, 200, "GET dlq?id="+next, "", `"messages":[]`)
	f.contains(t, 200, "GET dlq?limit=1&payloads=false&upTo="+next, "",
		`"transactionId":"518"`, `"payload":null`, `"total":1,`, `"next":`)
	if last := f.contains(t, 200, "GET dlq?limit=517&upTo="+next, "", `"total":517`); strings.Contains(last, "next") {
		t.Error("the last page has a next")
	}
	f.contains(t, 400, "DELETE dlq?queue=q&id=", "", "must be the ID of a dead letter")
	f.contains(t, 200, "DELETE dlq?queue=q&id=00000000-0000-0000-0000-000000000000", "", `"deleted":0`)
	f.contains(t, 200, "DELETE dlq?queue=q&upTo="+next, "", `"deleted":517`)
	f.contains(t, 200, "DELETE dlq?queue=q", "", `"deleted":2`)
}

func TestAckWorksOnAnotherNodeForAnOldBacklog(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"dedupWindowSeconds":0`)
	f.pushIDs(t, "a", "x", "y")
	f.pushIDs(t, "a", "x")
	f.clock += 5 * 3600e6
	f.pushIDs(t, "b", "drops the old IDs")
	m := f.pop(t, "/partition/a", "x y x")
	other := f.nodeWithKey(t, nil, &bytes.Buffer{})
	other.ack(t, "ok", m[0])
	other.ack(t, "noop", m[0]) // repeating the ack must not complete the second x
	other.ack(t, "noop ok ok", m...)
	f.pop(t, "/partition/a", "")
}

func TestDelayedProcessingAndWindowBuffer(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"delayedProcessing":10`)
	f.pushIDs(t, "a", "1")
	f.run(t, 5, command.KindTick, nil)
	f.pushIDs(t, "a", "2")
	f.pop(t, "?autoAck=true", "")
	f.run(t, 3, command.KindTick, nil)
	f.pop(t, "?autoAck=true", "1")
	f.pop(t, "?autoAck=true", "")
	f.setOptions(t, `"delayedProcessing":0`)
	f.pop(t, "?autoAck=true", "2")

	f.setOptions(t, `"windowBuffer":5`)
	for _, id := range []string{"3", "4", "5", "6"} {
		f.pushIDs(t, "a", id)
		f.pop(t, "", "")
		f.run(t, 1, command.KindTick, nil)
	}
	f.run(t, 5, command.KindTick, nil)
	f.pop(t, "", "3 4 5 6")
}

func TestConflationDeliversTheNewestMessage(t *testing.T) {
	f := newFixture(t, nil)
	const query = "?consumerGroup=g&conflation=true"
	f.contains(t, 200, "GET pop/queue/q"+query, "", `"messages":[]`, `"conflation":true`)
	f.pushIDs(t, "a", "1", "2")
	f.pushIDs(t, "a", "3")
	f.contains(t, 200, "GET resources/queues/q/depth", "", `"pending":3,`, `"effectivePending":1`)
	f.ack(t, "ok", f.pop(t, query, "3")...)
	f.contains(t, 200, "GET pop/queue/q?consumerGroup=g&conflation=false", "", `"messages":[]`, `"conflationConflict":true`)
	f.pop(t, "?consumerGroup=plain&subscriptionMode=new", "")
	f.contains(t, 200, "GET pop/queue/q?consumerGroup=plain&conflation=true", "", `"conflationConflict":true`)
}

func TestSeekMovesAGroupAndEndsItsLeases(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1") // at 10:00:01
	f.pushIDs(t, "a", "2")
	f.pushIDs(t, "b", "3")

	const query, path = "?consumerGroup=g&subscriptionMode=all&partitions=2", "POST consumer-groups/g/queues/q/"
	leased := f.pop(t, query, "1 2 3")
	f.contains(t, 200, path+"seek", `{"timestamp":"2026-10-02T10:00:02Z"}`, `"partitionsUpdated":2`)
	f.ack(t, "lease", leased[2])
	f.contains(t, 200, "GET consumer-groups", "", `"totalLag":2,`)
	f.contains(t, 200, "GET consumer-groups/g", "", `{"q":{`, `"totalConsumed":1,"offsetLag":1,`)
	f.contains(t, 200, "GET consumer-groups/lagging?minLagSeconds=3", "", `"oldest_unconsumed_at":"2026-10-02T10:00:02.0`)
	f.pop(t, query, "2 3")

	f.contains(t, 200, path+"seek", "")
	f.pop(t, query, "")
	f.contains(t, 200, path+"partitions/a/seek", `{"timestamp":0}`)
	f.pop(t, query, "1 2")

	f.contains(t, 404, path+"partitions/c/seek", "")
	f.contains(t, 200, "DELETE consumer-groups/g", "", `"queues":["q"]`)
	f.contains(t, 404, "GET consumer-groups/g", "")
}

func TestCompletedRetentionWaitsForTheSlowestGroup(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"retentionEnabled":true,"completedRetentionSeconds":1`)
	f.pushIDs(t, "a", "1")
	f.pushIDs(t, "b", "2")
	f.pushIDs(t, "a", "3")

	remaining := func(want string, parts ...string) {
		t.Helper()
		f.retain(t)
		f.contains(t, 200, "GET resources/queues/q", "", append(parts, `"totals":{"total":`+want+",")...)
	}

	remaining("3") // without a group, nothing is removed
	f.pop(t, "?autoAck=true&partitions=2", "1 3 2")
	slow := f.pop(t, "/partition/a?consumerGroup=slow&subscriptionMode=all", "1 3")
	remaining("3", `"oldestUncompleted":{"group":"slow","partition":"a"`, `"pending":1,"processing":2,"completed":0`)

	f.ack(t, "ok ok", slow...)
	remaining("2", `"oldestUncompleted":{"group":"slow","partition":"b"`)
	f.pop(t, "?consumerGroup=slow&autoAck=true", "2")
	remaining("0", `"oldestUncompleted":null`)
}

func TestGroupContinuesAfterRetentionHasPassedIt(t *testing.T) {
	f := newFixture(t, nil)
	f.setOptions(t, `"maxWaitTimeSeconds":3`)
	f.pushIDs(t, "a", "1", "2")
	leased := f.pop(t, "?batch=1", "1")
	f.retain(t)
	f.ack(t, "ok", leased[0].as("dlq")) // the record is gone, so no dead letter is stored
	f.pushIDs(t, "a", "3")
	f.pop(t, "", "3")
}

func TestPopByNamespaceFindsLaterQueues(t *testing.T) {
	f := newFixture(t, nil)
	push := func(queue string) {
		f.expect(t, 201, "POST", "/api/v1/push", fmt.Sprintf(`{"items":[{"queue":%q,"transactionId":%[1]q,"payload":1}]}`, queue))
	}
	pop := func(want string) {
		t.Helper()
		w := f.do("GET", "/api/v1/pop?namespace=shop&consumerGroup=g&subscriptionMode=new", nil)
		if _, got := poppedMessages(t, w); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	push("shop.old")
	pop("")
	push("shop.new")
	push("other.new")
	pop("shop.new")
	pop("")
}

// Every queue has a backlog, and the pops of several groups alternate.
func TestEachGroupGetsAllQueuesInTurn(t *testing.T) {
	for _, filter := range []string{"namespace=shop", "task=mail"} {
		for _, n := range []int{2, 3} { // n is the number of queues, and also of groups
			f := newFixture(t, nil)
			for range 10 {
				f.expect(t, 201, "POST", "/api/v1/push",
					`{"items":[`+repeatJSON(n, `{"queue":"shop.mail.#","payload":1}`)+`]}`)
			}

			got := make(map[string]int) // pops, by group and queue
			for i := range 4 * n * n {
				group := fmt.Sprint("g", i%n)
				text := f.expect(t, 200, "GET",
					"/api/v1/pop?batch=1&autoAck=true&subscriptionMode=all&consumerGroup="+group+"&"+filter, "")
				got[group+" "+decodeAs[struct{ Queue string }](t, text).Queue]++
			}

			for _, pops := range got {
				if pops != 4 {
					t.Fatalf("%s: want 4 pops of each group from each queue, got %v", filter, got)
				}
			}
		}
	}
}

func TestPopByNamespaceSkipsAQueueThatRejectsIt(t *testing.T) {
	f := newFixture(t, withKey(t, strings.Repeat("1", 64)))
	f.setEncryption(t, "q", true)
	f.pushIDs(t, "a", "1")
	keyless := f.nodeWithKey(t, nil, &bytes.Buffer{})
	keyless.contains(t, 409, "GET pop?namespace=q", "")
	f.expect(t, 201, "POST", "/api/v1/push", pushTo("q.plain/p"))
	keyless.contains(t, 200, "GET pop?namespace=q", "", `"queue":"q.plain"`)
	keyless.contains(t, 204, "GET pop?namespace=q", "")
}

func TestTransactionTakesEffectOnce(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1")
	ack := f.pop(t, "", "1")[0]
	ack.Type = "ack"
	body := `{"operations":[{"payload": [1, 2],"queue":"q","partition":"out","type":"push"},` + toJSON(ack) + `],
		"kv":[{"op":"incr","ns":"n","key":"k","delta":1,"forever":true}]}`
	f.contains(t, 200, "POST transaction", body, `"success":true,"results"`, `{"index":2,"type":"kv","opIndex":0,"op":"incr"`)
	f.contains(t, 200, "POST transaction", body, `"success":false`, "rejected_ack", "rolled back")
	f.contains(t, 200, "GET kv/n/k", "", `"value":1`)
	f.contains(t, 200, "GET messages?queue=q&partition=out", "", `"data":[1, 2]`, `"total":1`)

	items := `{"operations":[{"type":"push","items":[{"queue":"q","partition":"a","transactionId":"%s","payload":1},
		{"queue":"q","partition":"a","transactionId":"2","payload":1}]}]}`
	f.contains(t, 200, "POST transaction", fmt.Sprintf(items, "1"), `"reason":"duplicate","error":"QDUP`,
		`"duplicates":[0]`)
	f.contains(t, 200, "POST transaction", fmt.Sprintf(items, "2"), `"duplicate":true`)
	f.pop(t, "/partition/a", "2")
}

func scheduleOp(key string, delayMs int, payload string) string {
	return fmt.Sprintf(`{"op":"schedule","queue":"q","timerKey":%q,"txn":%[1]q,"delayMs":%d,"payload":%q}`,
		key, delayMs, base64.StdEncoding.EncodeToString([]byte(payload)))
}

func operations(ops ...string) string { return `{"operations":[` + strings.Join(ops, ",") + `]}` }

// fireTimers fires the timers that are due, as the leader does.
func (f *fixture) fireTimers(t *testing.T) {
	t.Helper()
	fire, _, err := f.st.PrepareFire(f.clock)
	if err != nil {
		t.Fatal(err)
	}
	f.run(t, 1, command.KindFire, fire.Append(nil))
}

func TestTimersFireInOrderOfTheirDueTime(t *testing.T) {
	f := newFixture(t, withKey(t, strings.Repeat("1", 64)))
	f.setEncryption(t, "q", true)

	f.contains(t, 200, "POST timers", operations(scheduleOp("a/1", 9000, `"secret"`), scheduleOp("b", 99_000, "2"),
		scheduleOp("c", -5, "3"), scheduleOp("d", 1000, "4")))
	f.contains(t, 200, "POST timers", operations(scheduleOp("b", 7000, "5")), "rescheduled")
	f.contains(t, 200, "DELETE timers/q/d", "", "cancelled")
	f.contains(t, 200, "GET timers/q/a/1", "", `"encrypted":true,"payload":"InNlY3JldCI="`)
	f.contains(t, 200, "GET timers/q?limit=1&after=a/1", "", `"timerKey":"b"`, `"nextAfter":"b"`)

	f.fireTimers(t)
	f.pop(t, "?autoAck=true", "c")
	f.run(t, 10, command.KindTick, nil)
	f.fireTimers(t)
	if m := f.pop(t, "", "b a/1"); string(m[0].Data) != "5" || string(m[1].Data) != `"secret"` {
		t.Errorf("%+v", m)
	}

	if stored, _ := f.storedPayloads(t, "q"); strings.Contains(strings.Join(stored, ""), "secret") {
		t.Errorf("stored as %s", stored)
	}
	f.contains(t, 200, "DELETE timers/q/b?txn=x", "", `"ok":false,"status":"absent"`)
}

func TestTimersWithTheSameDelayFireInOrderOfTheCall(t *testing.T) {
	var counting, descending []string
	for i := range 12 {
		counting = append(counting, fmt.Sprint(i))
	}
	// Each descending key delays its timer by one more microsecond, more than 1 ms in total.
	for i := range maxTimerOps - 1 {
		descending = append(descending, fmt.Sprint(9999-i))
	}

	for _, keys := range [][]string{counting, descending} {
		f := newFixture(t, nil)
		ops := []string{scheduleOp("later", 1001, "1")}
		for _, key := range keys {
			ops = append(ops, scheduleOp(key, 1000, "1"))
		}

		f.contains(t, 200, "POST timers", operations(ops...))
		f.run(t, 2, command.KindTick, nil)
		f.fireTimers(t)
		f.pop(t, "?batch=10000", strings.Join(keys, " ")+" later")
	}

	longest := int(consume.MaxDuration / 1000)
	f := newFixture(t, nil)
	f.contains(t, 200, "POST timers", operations(scheduleOp("b", longest, "1"), scheduleOp("a", longest, "1")))
}

func TestDeletingAQueueRemovesGroupsTimersAndDeadLetters(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1", "2")
	f.ack(t, "dlq", f.pop(t, "?batch=1", "1")[0].as("dlq"))
	leased := f.pop(t, "", "2")
	f.contains(t, 200, "POST timers", operations(scheduleOp("t", 0, "1")))
	f.contains(t, 200, "DELETE resources/queues/q", "")
	f.fireTimers(t)
	f.ack(t, "partition", leased...)
	if _, err := f.st.ScanReplicated(func(key, _ []byte) {
		if key[0] != 'M' && key[0] != 'b' { // the meta entry and the last jump of the clock
			t.Errorf("entry %q remains", key)
		}
	}); err != nil {
		t.Fatal(err)
	}
}

func TestNodeWithoutTheKeyClaimsNothing(t *testing.T) {
	f := newFixture(t, withKey(t, strings.Repeat("1", 64)))
	f.setEncryption(t, "q", true)
	f.pushIDs(t, "a", "1")
	f.nodeWithKey(t, nil, &bytes.Buffer{}).contains(t, 409, "GET pop/queue/q?autoAck=true", "", "QUEEN_ENCRYPTION_KEY")
	f.ack(t, "dlq", f.pop(t, "", "1")[0].as("dlq"))
	f.contains(t, 200, "GET dlq", "", `"data":"1"`)
}

func TestLockHasOneHolderPerSlot(t *testing.T) {
	f := newFixture(t, nil)
	lock := func(op string, parts ...string) {
		t.Helper()
		f.contains(t, 200, "POST locks", operations(`{"name":"l","ttlSeconds":20,`+op+`}`), parts...)
	}
	lock(`"op":"acquire","owner":"a"`, `"acquired":true,"slot":0,"token":1`, `"key":"l#0","expect":1`)
	lock(`"op":"acquire","owner":"a"`, `"token":1`, `"already":true`)
	lock(`"op":"acquire"`, `"acquired":false,"reason":"held"`, `"owner":"a"`)
	lock(`"op":"acquire","limit":2`, `"slot":1`)
	lock(`"op":"renew","token":1`, `"renewed":true`, `"token":3`)
	lock(`"op":"renew","token":1,"owner":"b"`, `"reason":"lost"`)
	lock(`"op":"renew","token":1,"owner":"a"`, `"token":4`)
	lock(`"op":"release","token":3`, `"released":false`)
	lock(`"op":"get"`, `"held":true`, `"since":"2026-10-02T10:00:01.0`)
	f.run(t, 20, command.KindTick, nil)
	lock(`"op":"get"`, `"held":false,"holders":[]`)
}

func TestTenantCannotTouchAnotherTenantsMessages(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "dead", "leased")
	f.ack(t, "dlq", f.pop(t, "?batch=1", "dead")[0].as("dlq"))
	leased := f.pop(t, "", "leased")[0]
	f.contains(t, 200, "POST timers", operations(scheduleOp("timer", 9000, "1")))
	id := decodeAs[struct{ Messages []struct{ ID string } }](t, f.contains(t, 200, "GET dlq", "")).Messages[0].ID

	stranger := &service.Principal{
		Tenant: record.TenantID{0x11}, Levels: []service.Access{service.AccessAdmin},
	}
	for request, want := range map[string]string{
		"POST ack " + toJSON(leased):               "no partition 1",
		"POST lease/" + leased.LeaseID + "/extend": `"renewed":0`,
		"POST dlq/" + id + "/replay":               "gone",
		"GET dlq?id=" + id:                         `"messages":[]`,
		"GET dlq":                                  `"total":0`,
		"DELETE dlq?queue=q":                       `"deleted":0`,
		"GET messages/1/leased":                    "not found",
		"POST messages/1/dead/retry":               "not found",
		"GET messages":                             `"messages":[]`,
		"GET consumer-groups":                      "[]",
		"DELETE consumer-groups/__QUEUE_MODE__":    `"queues":[]`,
		"GET timers/q/timer":                       `"found":false`,
		"DELETE timers/q/timer":                    "absent",
		"GET resources/queues/q/depth":             "not found",
		"POST transaction " + `{"requiredLeases":["` + leased.LeaseID + `"],"kv":[{"op":"get","ns":"n","key":"k"}]}`: "rolled back",
	} {
		parts := append(strings.SplitN(request, " ", 3), "")
		if w := f.send(stranger, parts[0], "/api/v1/"+parts[1], parts[2]); !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s", request, w.Code, w.Body)
		}
	}

	f.ack(t, "ok", leased)
}

func TestBlockedTenantCanConsumeButNotStore(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1")
	ack := f.pop(t, "", "1")[0]
	ack.Type = "ack"
	blocked := &service.Principal{
		Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}, PushBlocked: true,
	}
	for body, want := range map[string]int{
		operations(`{"type":"push","queue":"q","payload":1}`): 403,
		`{"timers":[` + scheduleOp("t", 0, "1") + `]}`:        403,
		operations(toJSON(ack)):                               200,
	} {
		if w := f.send(blocked, "POST", "/api/v1/transaction", body); w.Code != want {
			t.Errorf("%s: %d %s", body, w.Code, w.Body)
		}
	}
}

func TestInvalidConsumerRequestsChangeNothing(t *testing.T) {
	f := newFixture(t, nil)
	for _, c := range []struct {
		status              int
		request, body, want string
	}{
		{400, "GET pop", "", `"success":false,"error":"namespace or task is required"`},
		{400, "GET pop/queue/q?batch=0", "", "batch"},
		{400, "GET pop/queue/q?wait=yes", "", "true or false"},
		{400, "GET pop/queue/q?consumerGroup=%ff", "", "UTF-8"},
		{400, "GET pop/queue/q?subscriptionMode=earliest", "", "new or all"},
		{400, "GET pop/queue/q?subscriptionFrom=yesterday", "", "a time"},
		{400, "GET pop/queue/q?conflation=true", "", "consumerGroup"},
		{400, "GET pop/queue/q?conflation=true&consumerGroup=g&autoAck=true", "", "autoAck"},
		{413, "GET pop/queue/q?consumerGroup=" + strings.Repeat("g", 411), "", "too long"},
		{405, "HEAD pop/queue/q", "", ""},
		{400, "POST ack", `{"partitionId":"1"}`, "transactionId"},
		{400, "POST ack", `{"partitionId":"1","transactionId":"a","status":"faild"}`, "faild"},
		{400, "POST ack/batch", `{"acknowledgments":{}}`, "must be a list"},
		{400, "POST lease/x/extend", `{"seconds":0}`, "seconds"},
		{400, "POST transaction", `{}`, "empty"},
		{400, "POST transaction", operations(`{"type":"kv"}`), "push or ack"},
		{400, "POST transaction", operations(`{"type":"push","queue":"q"}`), "payload is missing"},
		{400, "POST transaction", `{"positions":[{}]}`, "not supported"},
		{400, "POST transaction", `{"kv":[{"op":"getPrefix","ns":"n","prefix":"p"}]}`, "kv_get_prefix_not_allowed"},
		{403, "POST transaction", `{"kv":[{"op":"delete","ns":"queen-s3","key":"k"}]}`, "kv_sink_namespace"},
		{400, "POST timers", operations(scheduleOp("t", 0, "not\nJSON")), "base64 of JSON"},
		{400, "POST timers", operations(scheduleOp("t", 0, "1"), scheduleOp("t", 0, "1")), "timers_bad_request"},
		{400, "POST timers", operations(scheduleOp("t", 1<<62, "1")), "delayMs"},
		{400, "POST timers", operations(`{"producer_sub":"x"}`), "timers_server_owned_field"},
		{400, "POST locks", operations(`{"op":"acquire","name":"a#b","ttlSeconds":1}`), "locks_bad_request"},
		{400, "POST locks", operations(`{"op":"get","name":"a"}`, `{"op":"acquire","name":"b"}`), "ttlSeconds"},
		{400, "DELETE dlq", "", "queue is required"},
		{400, "POST consumer-groups/g/queues/q/seek", `{"toEnd":false}`, "timestamp"},
		{400, "POST consumer-groups/g/queues/q/seek", `{"timestamp":"soon"}`, "timestamp"},
		{400, "POST consumer-groups/g/queues/q/seek", `{"timeStamp":0}`, "timestamp"},
		{400, "POST consumer-groups/g/queues/q/seek", `{"timestamp":null}`, "timestamp"},
		{400, "POST consumer-groups/g/subscription", `{}`, "timestamp"},
	} {
		f.contains(t, c.status, c.request, c.body, c.want)
		f.checkNoProposals(t, c.request)
	}

	w := f.send(nil, "POST", "/api/v1/push", "QPB1", "Content-Type: application/x-queen-push")
	if w.Code != http.StatusUnsupportedMediaType || !strings.Contains(w.Body.String(), "binary_push") {
		t.Errorf("binary push: %d %s", w.Code, w.Body)
	}
}

// startPop starts a waiting pop and returns a channel that gets the response.
func (f *fixture) startPop(ctx context.Context, target string) <-chan *httptest.ResponseRecorder {
	done := make(chan *httptest.ResponseRecorder, 1)
	go func() {
		w := httptest.NewRecorder()
		f.handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/api/v1/pop"+target+"&wait=true", nil))
		done <- w
	}()
	synctest.Wait()
	return done
}

func TestPushWakesOneWaitingPopPerPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)

		var waiting []<-chan *httptest.ResponseRecorder
		for range 20 {
			waiting = append(waiting, f.startPop(t.Context(), "/queue/q?timeout=5000"))
		}
		pinned := f.startPop(t.Context(), "/queue/q/partition/b?consumerGroup=g")
		byNamespace := f.startPop(t.Context(), "?namespace=q&consumerGroup=h")
		if f.proposed != 3 {
			t.Errorf("%d commands, but only the three groups had to be created", f.proposed)
		}

		f.pushIDs(t, "a", "1")
		synctest.Wait()
		f.pushIDs(t, "b", "2")

		var got string
		for _, done := range append(waiting, pinned, byNamespace) {
			_, ids := poppedMessages(t, <-done)
			got += ids
		}
		if (got != "1221" && got != "2121") || f.proposed != 3+2+4 {
			t.Errorf("got %s with %d commands", got, f.proposed)
		}
	})
}

func TestWaitingPopEndsWhenItsQueueIsDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		done := f.startPop(t.Context(), "/queue/q?")
		start := time.Now()
		f.contains(t, 200, "DELETE resources/queues/q", "")
		if w := <-done; w.Code != http.StatusNoContent || time.Since(start) > 0 {
			t.Errorf("%d after %s", w.Code, time.Since(start))
		}
		f.contains(t, 404, "GET resources/queues/q", "")

		f.setOptions(t, "")
		done = f.startPop(t.Context(), "?namespace=q&consumerGroup=g")
		f.contains(t, 200, "DELETE consumer-groups/g", "")
		if w := <-done; w.Code != http.StatusNoContent || time.Since(start) > 0 {
			t.Errorf("by namespace: %d after %s", w.Code, time.Since(start))
		}
	})
}

// unreliableBroker calls afterPop once, after the next pop is applied. If afterPop fails, Propose
// returns that error instead of the pop's result.
type unreliableBroker struct {
	Broker
	afterPop func() error
}

func (b *unreliableBroker) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	result, err := b.Broker.Propose(ctx, kind, body)
	if afterPop := b.afterPop; kind == command.KindPop && afterPop != nil {
		b.afterPop = nil
		if err := afterPop(); err != nil {
			return nil, err
		}
	}
	return result, err
}

func TestLostPopDoesNotBlockItsPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &unreliableBroker{}
		f := newFixture(t, func(o *options) { b.Broker, o.Broker = o.Broker, b })
		f.pushIDs(t, "a", "1")
		unknown := func() error { return raftnode.ErrOutcomeUnknown }

		b.afterPop = unknown
		f.contains(t, 503, "GET pop/queue/q", "", "outcome_unknown")

		ctx, disconnect := context.WithCancel(t.Context())
		b.afterPop = func() error { disconnect(); return nil }
		<-f.startPop(ctx, "/queue/q?")

		b.afterPop = unknown
		m, ids := poppedMessages(t, <-f.startPop(t.Context(), "/queue/q?"))
		if ids != "1" || m[0].DeliveryAttempt != 1 {
			t.Errorf("%+v", m)
		}
	})
}

func TestWaitingPopRidesOutAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		f.pushIDs(t, "a", "1")
		setError := func(err error) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.proposeErr = err
		}

		setError(raftnode.ErrNoLeader)
		f.contains(t, 503, "GET pop/queue/q", "", "no_leader")
		if w := <-f.startPop(t.Context(), "/queue/q?timeout=1000"); w.Code != http.StatusNoContent {
			t.Errorf("%d %s", w.Code, w.Body)
		}

		done := f.startPop(t.Context(), "/queue/q?")
		time.Sleep(10 * time.Second)
		setError(nil)
		if _, ids := poppedMessages(t, <-done); ids != "1" {
			t.Errorf("got %q", ids)
		}
	})
}

func TestAutoAckPopWithUnknownOutcomeDoesNotEndEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		f.pushIDs(t, "a", "1")
		f.proposeErr = raftnode.ErrOutcomeUnknown
		f.contains(t, 503, "GET pop/queue/q?wait=true&timeout=100&autoAck=true", "", "outcome_unknown")
	})
}

func TestOutageEndsEveryLongPoll(t *testing.T) {
	const fetch = `{"maxWaitMs":30000,"entries":[{"queue":"q","partition":"a","offset":%d}]}`
	for _, c := range []struct {
		request, body, want string
		proposeErr          error
	}{
		{request: "GET pop/queue/q?wait=true&consumerGroup=g0", want: "no_leader"},
		{request: "GET pop/queue/q/partition/a?wait=true&consumerGroup=g0", want: "no_leader"},
		{request: "GET pop?namespace=q&wait=true&consumerGroup=g0", want: "no_leader"},
		{request: "POST fetch", body: fmt.Sprintf(fetch, 1), want: "no_leader"},
		// These pops have a message to claim.
		{request: "GET pop/queue/q?wait=true", proposeErr: raftnode.ErrNoLeader, want: "no_leader"},
		{request: "GET pop/queue/q?wait=true&autoAck=true", proposeErr: raftnode.ErrOutcomeUnknown,
			want: "outcome_unknown"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, nil)
			f.pushIDs(t, "a", "1")
			f.addGroups(t, record.DefaultTenant, "q", 1)
			f.proposeErr = c.proposeErr
			f.outage = make(chan struct{})
			time.AfterFunc(5*time.Second, func() { close(f.outage) })

			start := time.Now()
			for range 2 { // the second request begins during the outage
				f.contains(t, 503, c.request, c.body, `"code":"`+c.want+`"`)
			}
			if waited := time.Since(start); waited < 5*time.Second || waited > 5*time.Second+2*popRetryDelay {
				t.Errorf("%s ended after %s", c.request, waited)
			}
			f.contains(t, 200, "POST fetch", fmt.Sprintf(fetch, 0), `"offset":0`)
		})
	}
}

func TestFetchLimitsThePayloadsOfTheWholeCall(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "a1", "a2") // each payload has four bytes, with its quotes
	f.pushIDs(t, "b", "b1", "b2")
	for maxBytes, want := range map[int]int{1: 1, 8: 2, 15: 3, 16: 4} {
		text := f.contains(t, 200, "POST fetch", fmt.Sprintf(
			`{"maxBytes":%d,"entries":[{"queue":"q","partition":"a"},{"queue":"q","partition":"b"}]}`, maxBytes))
		if strings.Count(text, `"offset"`) != want || strings.Count(text, `"highWatermark":2`) != 2 {
			t.Errorf("maxBytes %d: %s", maxBytes, text)
		}
	}
}

func TestMetricsShowLagAndDeadLetters(t *testing.T) {
	f := newFixture(t, nil)
	f.pushIDs(t, "a", "1", "2", "3")
	const query = "?batch=1&consumerGroup=g&subscriptionMode=all"
	f.ack(t, "dlq", f.pop(t, query, "1")[0].as("dlq"))
	f.pop(t, query, "2")
	text := f.expect(t, 200, "GET", "/metrics/prometheus", "")
	for _, line := range []string{
		`queen_consumer_lag_messages{group="g",queue="q"} 2`,
		`queen_consumer_lag_seconds{group="g",queue="q"} 3`,
		`queen_consumer_leased_messages{group="g",queue="q"} 1`,
		`queen_dlq_depth_by_queue{queue="q"} 1`,
		`queen_messages_popped_total 2`,
	} {
		if !strings.Contains(text, line+"\n") {
			t.Errorf("no %s in\n%s", line, text)
		}
	}
}

func TestAckOfARemovedMessageClaimsNoDeadLetter(t *testing.T) {
	for _, status := range []string{"dlq", "failed"} {
		f := newFixture(t, nil)
		f.setOptions(t, `"retryLimit":0,"leaseTime":3600`)
		f.pushIDs(t, "a", "1")
		m := f.pop(t, "", "1")
		f.setOptions(t, `"retryLimit":0,"maxWaitTimeSeconds":1`)
		f.retain(t)
		f.ack(t, "ok", m[0].as(status))
		f.ack(t, "noop", m[0].as(status))
		f.contains(t, 200, "GET dlq", "", `"total":0`)
	}
}
