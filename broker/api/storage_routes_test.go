package api

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode/raftlog"
	"queen/broker/service"
	"queen/stages/record"
)

// fullDiskBroker rejects acks and transactions that may store a dead letter, as a broker with a
// full disk does.
type fullDiskBroker struct{ Broker }

func (b fullDiskBroker) Propose(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	ack, _ := command.DecodeAck(body)
	transaction, _ := command.DecodeTransaction(body)
	if (kind == command.KindAck && command.MayStoreDeadLetters(ack.Cursors)) ||
		(kind == command.KindTransaction && command.MayStoreDeadLetters(transaction.Acks)) {
		return nil, raftlog.ErrDiskFull
	}
	return b.Broker.Propose(ctx, kind, body)
}

func adminPrincipal(blocked bool) *service.Principal {
	return &service.Principal{
		Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}, PushBlocked: blocked,
	}
}

// expectAs sends a request for a principal, and checks the status and a part of the response.
func (f *fixture) expectAs(t *testing.T, p *service.Principal, status int, request, body, part string) {
	t.Helper()
	method, target, _ := strings.Cut(request, " ")
	if w := f.send(p, method, "/api/v1/"+target, body); w.Code != status || !strings.Contains(w.Body.String(), part) {
		t.Errorf("%s %s: got %d %s, want %d with %s", request, body, w.Code, w.Body, status, part)
	}
}

func TestRefusedDeadLetterKeepsItsMessage(t *testing.T) {
	for status, code := range map[int]string{403: "push_blocked", 507: "storage_full"} {
		t.Run(code, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testRefusedDeadLetter(t, status, code) })
		})
	}
}

func testRefusedDeadLetter(t *testing.T, status int, code string) {
	caller := adminPrincipal(status == 403)
	f := newFixture(t, func(o *options) {
		if status == 507 {
			o.Broker = fullDiskBroker{Broker: o.Broker}
		}
	})
	f.setOptions(t, `"retryLimit":1`)
	f.pushIDs(t, "a", "1", "2")
	second := func() popped { return f.pop(t, "", "2")[0] }

	start := time.Now()
	both := f.pop(t, "?batch=2", "1 2")
	f.expectAs(t, caller, 200, "POST ack/batch",
		toJSON(map[string]any{"acknowledgments": []popped{both[0], both[1].as("dlq")}}), "no dead letter")
	f.expectAs(t, caller, status, "POST ack", toJSON(second().as("dlq")), code)
	f.expectAs(t, caller, 200, "POST ack", toJSON(second().as("failed")), `"success":true`)
	f.expectAs(t, caller, status, "POST ack", toJSON(second().as("failed")), code) // at the retry limit
	last := second()
	operation := last.as("dlq")
	operation.Type = "ack"
	f.expectAs(t, caller, status, "POST transaction", operations(toJSON(operation)), code)
	f.contains(t, 200, "GET dlq?queue=q", "", `"messages":[]`)
	f.expectAs(t, caller, 200, "POST ack", toJSON(last), `"success":true`)
	if waited := time.Since(start); waited != 2*time.Second {
		t.Errorf("the consumer waited %v, want 1 s for each of the two acks that achieved nothing", waited)
	}
}

func TestBlockedTenantStoresNothingOnAnyRoute(t *testing.T) {
	f := newFixture(t, nil)
	f.contains(t, 200, "POST configure", `{"queue":"q","namespace":"ns"}`)
	f.contains(t, 200, "POST configure", `{"queue":"unjoined","namespace":"ns"}`)
	f.pushIDs(t, "a", "1", "2", "3")
	dead := f.pop(t, "?batch=1", "1")[0]
	f.ack(t, "dlq", dead.as("dlq"))
	letters := decodeAs[struct{ Messages []struct{ ID string } }](t, f.contains(t, 200, "GET dlq?queue=q", ""))

	proposed := f.proposed
	for _, c := range [][2]string{
		{"POST push", `{"items":[{"queue":"q","payload":1}]}`},
		{"POST timers", operations(scheduleOp("t", 0, "1"))},
		{"PUT kv/n/k", `{"value":1,"forever":true}`},
		{"POST locks", operations(`{"op":"acquire","name":"l","ttlSeconds":1}`)},
		{"POST configure", `{"queue":"new"}`},
		{"GET pop/queue/new", ""},
		{"GET pop/queue/q?consumerGroup=new", ""},
		{"GET pop?namespace=ns&consumerGroup=new", ""},
		{"POST dlq/" + letters.Messages[0].ID + "/replay", "{}"},
		{"POST messages/" + dead.PartitionID + "/1/retry", "{}"},
	} {
		f.expectAs(t, adminPrincipal(true), 403, c[0], c[1], `"code":"push_blocked"`)
	}
	if f.proposed != proposed {
		t.Errorf("%d commands were proposed", f.proposed-proposed)
	}

	for _, c := range [][3]string{
		{"GET pop?namespace=ns&batch=1&autoAck=true", "", `"transactionId":"2"`},
		{"GET pop/queue/q", "", `"transactionId":"3"`},
		{"POST configure", `{"queue":"q","options":{"retentionSeconds":1}}`},
		{"POST timers", operations(`{"op":"cancel","queue":"q","timerKey":"t"}`)},
		{"DELETE dlq?queue=q", "", `"deleted":1`},
		{"DELETE resources/queues/q"},
	} {
		f.expectAs(t, adminPrincipal(true), 200, c[0], c[1], c[2])
	}
}
