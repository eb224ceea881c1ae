package api

import (
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestChangesRejectUnknownParametersAndFields(t *testing.T) {
	f := newFixture(t, func(o *options) { o.Members = struct{ Members }{} }) // any use of Members panics

	for _, route := range Routes() {
		if route.Method == "GET" && !strings.HasPrefix(route.Pattern, "/api/v1/pop") {
			continue
		}

		path := strings.NewReplacer(":id", "1", ":", "", "*", "").Replace(route.Pattern)
		expectRejected := func(query, body, want string) {
			t.Run(route.Method+" "+path+query+" "+body, func(t *testing.T) {
				if text := f.expect(t, 400, route.Method, path+query, body); !strings.Contains(text, want) {
					t.Errorf("no %s in %s", want, text)
				}
			})
		}

		want := `query parameter \"dryrun\"`
		if strings.HasPrefix(path, "/api/v1/kv") {
			want = "kv_no_query_string"
		}
		expectRejected("?dryrun=true", "", want)
		if !strings.HasSuffix(path, "/retry") { // it fails before the body
			expectRejected("", `{"dry":true}`, `unknown field \"dry\"`)
		}
	}

	f.contains(t, 400, "DELETE dlq?queue=q&group=g", "", `\"group\"`, "consumerGroup")
	f.contains(t, 400, "DELETE dlq?queue=q&id=1&id=2", "", "id is given 2 times")
	f.contains(t, 400, "DELETE messages/1/a?dryRun=true;x", "", "not percent-encoded")
	f.contains(t, 400, "POST kv", `[{"op":"delete","ns":"ns","key":"key","expected":1}]`, `\"expected\"`)
	f.checkNoProposals(t, "rejected requests")
}

func TestInputIsUsedOrRejected(t *testing.T) {
	f := newFixture(t, nil)
	const (
		item  = `"queue":"q","payload":1`
		ack   = `"transactionId":"t","partitionId":"1"`
		entry = `"ns":"n","key":"k"`
	)
	list := func(name, fields string) string { return `{"` + name + `":[{` + fields + `}]}` }
	ops := func(fields string) string { return list("operations", fields) }

	for _, c := range [][3]string{ // the request, its body, and a part of the error
		{"POST push", list("items", item+`,"transaction_id":"t"`), "did you mean transactionId?"},
		{"POST push", list("items", item+`,"headers":{}`), "only queue, partition, payload, transactionId, traceId)"},
		{"POST push", list("items", item+`,"type":"click"`), `field \"type`},
		{"POST push", `{"partition":"p","items":[{` + item + `}]}`, "use only items"},
		{"GET pop/queue/q?group=billing", "", "did you mean consumerGroup?"},
		{"GET pop/queue/q?where=x&autoAck=true", "", `parameter \"where`},
		{"GET pop/queue/q?consumerGroup=a&consumerGroup=b", "", "given 2 times"},
		{"GET pop/queue/q?consumerGroup=", "", "consumerGroup is empty"},
		{"POST ack", `{` + ack + `,"error":"no stock"}`, "no status"},
		{"POST ack", `{` + ack + `,"success":false}`, `field \"success`},
		{"POST ack", `{` + ack + `,"status":"failed","status":"completed"}`, "given twice"},
		{"POST ack/batch", list("acknowledgments", ack+`,"group":"g"`), "did you mean consumerGroup?"},
		{"POST transaction", ops(`"type":"ack","items":[],` + ack), `field \"items`},
		{"POST transaction", ops(`"type":"push","transactionId":"t","items":[{` + item + `}]`), "only type, items"},
		{"POST transaction", ops(`"type":"push","key":"k",` + item), `field \"key`},
		{"POST transaction", list("kv", entry+`,"op":"get","expect":1`), `field \"expect`},
		{"POST timers", ops(`"op":"cancel","queue":"q","timerKey":"k","transactionId":"t"`), "txn"},
		{"POST locks", ops(`"op":"get","name":"n","Owner":"o"`), "did you mean owner?"},
		{"POST kv", ops(entry + `,"op":"put","value":1,"forever":true,"version":1`), "expect"},
		{"POST kv", ops(entry + `,"op":"delete","value":1`), `field \"value`},
		{"POST fetch", list("entries", `"queue":"q","fromOffset":9`), "offset"},
		{"POST fetch/offsets", list("entries", `"queue":"q","timestamp":1,"partitionId":"1"`), "partition,"},
		{"POST partitions/changed", list("entries", `"queue":"q","cursor":"c"`), "after"},
		{"POST configure", `{"queue":"q","options":{"sink_hold":"s"}}`, "did you mean retentionSinkHold?"},
		{"POST configure", `{"queue":"q","options":{"retention_seconds":null}}`, "did you mean retentionSeconds?"},
		{"POST configure", `{"queue":"q","dedupWindowSeconds":9,"options":{}}`, "move it into options"},
		{"POST configure", `{"queue":"q","maxQueueSize":9,"options":{}}`, "move it into options"},
		{"POST configure", `{"queue":"q","options":{"partitions":4}}`, "use only"},
		{"DELETE dlq?queue=q&consumerGroup=", "", "must be left out"},
	} {
		t.Run(c[0]+c[1], func(t *testing.T) { f.contains(t, 400, c[0], c[1], c[2]) })
	}

	for _, c := range [][5]string{
		{"POST", "push", list("items", item), "Idempotency-Key", "transactionId"},
		{"POST", "transaction", ops(`"type":"push",` + item), "Idempotency-Key", "a transactionId"},
		{"PUT", "kv/n/k", `{"value":1,"forever":true}`, "If-None-Match", "expect"},
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(c[0], "/api/v1/"+c[1], strings.NewReader(c[2]))
		r.Header.Set(c[3], "*")
		f.handler.ServeHTTP(w, r)
		if w.Code != 400 || !strings.Contains(w.Body.String(), c[4]) {
			t.Errorf("%s: %d %s", c[3], w.Code, w.Body)
		}
	}

	f.checkNoProposals(t, "rejected requests")
}

func TestHarmlessInputIsAccepted(t *testing.T) {
	f := newFixture(t, nil)
	f.contains(t, 201, "POST push", `{"items":[{"queue":"q","payload":1,"producerSub":"x","traceId":"a","key":null},
		{"queue":"traced","payload":1,"traceId":"4bf92f3577b34da6a3ce929d0e0e4736"}]}`)
	f.contains(t, 200, "GET pop/queue/traced", "", "4bf92f35-77b3-4da6-a3ce-929d0e0e4736")
	f.contains(t, 200, "GET resources/queues?search=q", "")

	popped := f.contains(t, 200, "GET pop/queue/q?namespace=n&task=t&frames=true", "")
	message := string(decodeAs[struct{ Messages []json.RawMessage }](t, popped).Messages[0])
	f.contains(t, 200, "POST transaction", `{"operations":[{"type":"ack",`+message[1:]+`]}`, `"success":true`)
	f.contains(t, 200, "POST ack", message)
	f.contains(t, 200, "POST ack/batch", `{"acknowledgments":[`+message+`]}`)
}

func TestDeletesAcceptWhatThePublicClientsSend(t *testing.T) {
	f := newFixture(t, nil)
	for _, body := range []string{"", "{}", "[]"} {
		f.contains(t, 200, "DELETE consumer-groups/g?deleteMetadata=true", body)
		f.contains(t, 200, "DELETE consumer-groups/g/queues/q?deleteMetadata=false", body)
		f.contains(t, 200, "DELETE dlq?queue=q&consumerGroup=g", body)
		f.contains(t, 200, "DELETE timers/q/key?txn=t", body)
		f.contains(t, 200, "DELETE resources/queues/q", body)
	}
	f.contains(t, 200, "DELETE kv/ns/key", `{"expect":1,"required":false,"forever":false,"unset":null}`)
}
