package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/service"
	"queen/stages/sinkapi"
)

// manyPartitions returns a push to n partitions.
func manyPartitions(n int) string {
	var b strings.Builder
	b.WriteString(`{"items":[`)
	for i := range n {
		if i > 0 {
			b.WriteByte(',')
		}
		fmt.Fprintf(&b, `{"queue":"q","partition":"p%d","payload":1}`, i)
	}
	b.WriteString("]}")
	return b.String()
}

// rejectionCase is a request that must be rejected; want is a substring of the expected response.
type rejectionCase struct {
	method, target, body string
	status               int
	want                 string
}

func longName(n int) string { return strings.Repeat("n", n) }

func pushRejections() []rejectionCase {
	const showsBody = `: send one object, such as {\"items\":[{\"queue\":\"orders\",\"payload\":{\"id\":1}}]}",` +
		`"code":"bad_body"}`
	return []rejectionCase{
		{"POST", "/api/v1/push", ``, 400, `{"error":"bad body: unexpected end at byte 0` + showsBody},
		{"POST", "/api/v1/push", `[{"id":1},{"id":2}]`, 400,
			`{"error":"bad body: '{' was expected at byte 0` + showsBody},
		{"POST", "/api/v1/push", "{\"id\":1}\n{\"id\":2}\n", 400,
			`{"error":"bad body: unknown field \"id\" (use only items) at byte 1` + showsBody},
		{"POST", "/api/v1/push", `{}`, 400, `{"error":"bad body: items is missing at byte 0` + showsBody},
		{"POST", "/api/v1/push", `{"items":{}}`, 400, `{"error":"bad body: '[' was expected at byte 9` + showsBody},
		{"POST", "/api/v1/push", `{"items":[5]}`, 400,
			`{"error":"bad body: '{' was expected at byte 10","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[]} x`, 400,
			`{"error":"bad body: nothing more was expected at byte 13` + showsBody},
		{"POST", "/api/v1/push", `{"items":[],"items":[]}`, 400,
			`{"error":"bad body: items is given twice at byte 12` + showsBody},
		{"POST", "/api/v1/push", `{"items":[{"queue":"q"}]}`, 400,
			`{"error":"bad body: payload is missing in item 0 at byte 10","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"payload":1}]}`, 400,
			`{"error":"bad body: queue is missing in item 0 at byte 10","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"","payload":1}]}`, 400,
			`{"error":"bad body: queue is missing in item 0 at byte 10","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":7,"payload":1}]}`, 400,
			`{"error":"bad body: queue must be a string at byte 19","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"q","partition":7,"payload":1}]}`, 400,
			`{"error":"bad body: partition must be a string at byte 35","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"q","payload":1,"transactionId":7}]}`, 400,
			`{"error":"bad body: transactionId must be a string at byte 51","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"\ud800","payload":1}]}`, 400,
			`{"error":"bad body: queue has an unpaired surrogate at byte 19","code":"bad_body"}`},
		{"POST", "/api/v1/push", "{\"items\":[{\"queue\":\"q\xff\",\"payload\":1}]}", 400,
			`{"error":"bad body: invalid UTF-8 at byte 21","code":"bad_body"}`},
		{"POST", "/api/v1/push", "{\"items\":[{\"queue\":\"q\",\"payload\":\"a\xffb\"}]}", 400,
			`{"error":"bad body: invalid UTF-8 at byte 35","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"q","payload":1},{"queue":"q","payload":1,"payload":2}]}`, 400,
			`{"error":"bad body: payload is given twice at byte 61","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"q","payload":1},{"queue":"q","payload":01}]}`, 400,
			`{"error":"bad body: bad number at byte 60","code":"bad_body"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"q","payload":1,"transactionId":"` + longName(65_536) + `"}]}`,
			400,
			`{"error":"transactionId of item 0 has 65536 bytes, at most 65535 are allowed","code":"bad_request"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"` + longName(405) + `","payload":1}]}`, 413,
			`{"error":"queue is too long: 405 bytes; queue and partition may have 411 together","code":"name_too_long"}`},
		{"POST", "/api/v1/push", `{"items":[{"queue":"q","payload":1,"partition":"` + longName(411) + `"}]}`, 413,
			`{"error":"partition is too long: 411 bytes; queue and partition may have 411 together","code":"name_too_long"}`},
		{"POST", "/api/v1/push", manyPartitions(100_001), 413,
			`{"error":"a push may have at most 100000 records: split it into several","code":"payload_too_large"}`},
	}
}

func fetchAndKVRejections() []rejectionCase {
	return []rejectionCase{
		{"POST", "/api/v1/fetch", `{`, 400, `{"error":"bad body: unexpected end at byte 1"}`},
		{"POST", "/api/v1/fetch", `{}`, 400, `{"error":"bad body: entries is missing at byte 0"}`},
		{"POST", "/api/v1/fetch", `{"entries":[{"queue":"q","offset":-1}]}`, 400,
			`{"error":"bad body: entry 0: offset is negative"}`},
		{"POST", "/api/v1/fetch", `{"entries":[{"queue":"q","offset":1.5}]}`, 400,
			`{"error":"bad body: offset must be an integer at byte 34"}`},
		{"POST", "/api/v1/fetch", `{"entries":[{"offset":1}]}`, 400, `{"error":"bad body: entry 0: queue is missing"}`},
		{"POST", "/api/v1/fetch", `{"entries":[` + strings.Repeat(`{"queue":"q"},`, 1024) + `{"queue":"q"}]}`, 400,
			`{"error":"too many entries: at most 1024 are allowed"}`},
		{"POST", "/api/v1/fetch/offsets", `{"entries":[{"queue":"q"}]}`, 400,
			`{"error":"bad body: entry 0: timestamp is missing"}`},
		{"POST", "/api/v1/fetch/offsets", `{"entries":[{"queue":"q","timestamp":null}]}`, 400,
			`{"error":"bad body: entry 0: timestamp is missing"}`},
		{"POST", "/api/v1/fetch/offsets", `{"entries":[{"timestamp":1}]}`, 400,
			`{"error":"bad body: entry 0: queue is missing"}`},
		{"POST", "/api/v1/fetch/offsets", `{"entries":[{"queue":"q","timestamp":1},{"queue":"q","timestamp":1.5}]}`,
			400, `{"error":"bad body: entry 1: timestamp is neither whole milliseconds since the epoch ` +
				`nor a time such as 2026-10-03T06:00:00Z"}`},
		{"POST", "/api/v1/fetch/offsets", `{"entries":[{"queue":"q","timestamp":"1790935200000"}]}`, 400,
			`{"error":"bad body: entry 0: timestamp is neither`},
		{"POST", "/api/v1/fetch/offsets", `{"entries":[{"queue":"q","timestamp":true}]}`, 400,
			`{"error":"bad body: entry 0: timestamp is neither`},
		{"POST", "/api/v1/fetch/offsets",
			`{"entries":[` + strings.Repeat(`{"queue":"q","timestamp":1},`, 1024) + `{"queue":"q","timestamp":1}]}`,
			400, `{"error":"too many entries: at most 1024 are allowed"}`},
		{"GET", "/api/v1/resources/queues/q", ``, 404, `{"error":"Queue not found"}`},
		{"GET", "/api/v1/resources/queues/%ff", ``, 400, `{"error":"a path segment is not percent-encoded UTF-8"}`},
		{"POST", "/api/v1/kv", `{"operations":[{"op":"get","ns":"n"`, 400,
			`{"error":"kv_bad_request","reason":"kv_bad_body","detail":"unexpected end at byte 35"}`},
		{"POST", "/api/v1/kv", "[{\"op\":\"get\",\"ns\":\"n\",\"key\":\"\xff\"}]", 400,
			`{"error":"kv_bad_request","reason":"kv_bad_body","detail":"invalid UTF-8 at byte 29"}`},
		{"POST", "/api/v1/kv", `[{"op":"putIfAbsent","ns":"n","key":"x\ud800","value":1,"forever":true}]`, 400,
			`{"error":"kv_bad_request","reason":"kv_bad_key","detail":"operation 0: key has an unpaired surrogate"}`},
		{"POST", "/api/v1/kv", `[{"op":"putIfAbsent","ns":"n","key":"\udfff\ud83d\ude00","value":1,"forever":true}]`,
			400, `{"error":"kv_bad_request","reason":"kv_bad_key"`},
		{"POST", "/api/v1/kv", `[{"op":"getMany","ns":"n","keys":["a","\ud83d\u0041"]}]`, 400,
			`{"error":"kv_bad_request","reason":"kv_bad_body"`},
		{"POST", "/api/v1/kv", `[{"op":"getPrefix","ns":"n","prefix":"a\ud800"}]`, 400,
			`{"error":"kv_bad_request","reason":"kv_prefix_required"`},
		{"POST", "/api/v1/kv", `[{"op":"fly","ns":"n","key":"k"}]`, 400,
			`{"error":"kv_bad_request","reason":"kv_unknown_op"`},
		{"POST", "/api/v1/kv", `[{"op":"put","ns":"n","key":"k","value":1}]`, 400,
			`{"error":"kv_bad_request","reason":"kv_expiry_not_specified"`},
		{"POST", "/api/v1/kv", `[{"op":"put","ns":"n","key":"k","value":1,"forever":true,"tenant":"t"}]`, 400,
			`{"error":"kv_bad_request","reason":"kv_tenant_not_an_input"`},
		{"POST", "/api/v1/kv", `[{"op":"put","ns":"n","key":"k","value":"` + longName(65_536) + `","forever":true}]`,
			413,
			`{"error":"payload_too_large"`},
		{"POST", "/api/v1/kv", `[{"op":"put","ns":"queen-s3","key":"k","value":1,"forever":true}]`, 403,
			`{"error":"read_only_namespace","reason":"kv_sink_namespace",` +
				`"detail":"this namespace is written by the S3 sink and is read-only over HTTP"}`},
		{"DELETE", "/api/v1/kv/queen-s3/k", ``, 403, `{"error":"read_only_namespace","reason":"kv_sink_namespace"`},
		{"GET", "/api/v1/kv/n/k?x=1", ``, 400,
			`{"error":"kv_bad_request","reason":"kv_no_query_string","detail":"a query string is not allowed here"}`},
		{"GET", "/api/v1/kv/n/k?", ``, 400, `{"error":"kv_bad_request","reason":"kv_no_query_string"`},
		{"GET", "/api/v1/kv/N/k", ``, 400, `{"error":"kv_bad_request","reason":"kv_bad_namespace"`},
		{"GET", "/api/v1/kv/n/", ``, 400, `{"error":"kv_bad_request","reason":"kv_bad_key"`},
		{"GET", "/api/v1/kv/n/%ff", ``, 400, `{"error":"kv_bad_request","reason":"kv_bad_key"`},
		{"PUT", "/api/v1/kv/n/k", `{"value":1,"forever":true,"k\u0065y":"x"}`, 400,
			`{"error":"kv_bad_request","reason":"kv_field_in_path","detail":"key is in the path and can't be in the body"}`},
		{"PUT", "/api/v1/kv/n/k", `{"value":1`, 400, `{"error":"kv_bad_request","reason":"kv_bad_body"`},
		{"PUT", "/api/v1/kv/n/k", ``, 400, `{"error":"kv_bad_request","reason":"kv_bad_body"`},
	}
}

func configureRejections() []rejectionCase {
	return []rejectionCase{
		{"POST", "/api/v1/configure", `{}`, 400, `"code":"bad_body"}`},
		{"POST", "/api/v1/configure", `{"queue":"q","mode":"x"}`, 400, `"code":"bad_request"}`},
		{"POST", "/api/v1/configure", `{"queue":"q","options":{"leaseTime":1.5}}`, 400, `"code":"bad_request"}`},
		{"POST", "/api/v1/configure", `{"queue":"q","options":{"leaseTime":"60"}}`, 400, `"code":"bad_request"}`},
		{"POST", "/api/v1/configure", `{"queue":"q","options":{"retentionEnabled":1}}`, 400, `"code":"bad_request"}`},
		{"POST", "/api/v1/configure", `{"queue":"q","options":{"retentionSinkHold":"a/b"}}`, 400,
			`"code":"bad_request"}`},
		{"POST", "/api/v1/configure", `{"queue":"q","options":{"retentionSinkHoldMaxSeconds":59}}`, 400,
			`"code":"bad_request"}`},
		{"POST", "/api/v1/configure", `{"queue":"q","options":{"dedupWindowSeconds":-1}}`, 400,
			`"code":"bad_request"}`},
		{"POST", "/api/v1/configure", `{"queue":"` + longName(412) + `"}`, 413, `"code":"name_too_long"}`},
	}
}

// TestInvalidRequestsAreRejected checks that each bad request gets its response and stores nothing.
func TestInvalidRequestsAreRejected(t *testing.T) {
	for _, c := range slices.Concat(pushRejections(), fetchAndKVRejections(), configureRejections()) {
		f := newFixture(t, nil)
		w := f.do(c.method, c.target, []byte(c.body))
		name := fmt.Sprintf("%s %s %.120s", c.method, c.target, c.body)
		if w.Code != c.status || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s:\n got %d %s\nwant %d %s", name, w.Code, w.Body, c.status, c.want)
		}
		if ct := w.Header().Get("Content-Type"); ct != "application/json" {
			t.Errorf("%s: content type %q", name, ct)
		}
		f.checkNoProposals(t, name)
	}
}

// TestBrokerErrors checks how broker errors are reported in each error format.
func TestBrokerErrors(t *testing.T) {
	push, get := `{"items":[{"queue":"q","payload":1}]}`, `[{"op":"get","ns":"n","key":"k"}]`
	for _, c := range []struct {
		err        error
		status     int
		code       string
		kv, reason string
	}{
		{raftnode.ErrNoLeader, 503, "no_leader", "kv_unavailable", "kv_no_leader"},
		{fmt.Errorf("propose: %w", context.DeadlineExceeded), 503, "timeout", "kv_unavailable", "kv_timeout"},
		{fmt.Errorf("%w (%w)", raftnode.ErrOutcomeUnknown, context.DeadlineExceeded), 503, "outcome_unknown",
			"kv_unavailable",
			"kv_timeout"},
		{fmt.Errorf("x: %w", sinkapi.ErrOutcomeUnknown), 503, "outcome_unknown", "kv_unavailable", "kv_timeout"},
		{fmt.Errorf("%w (%w)", raftnode.ErrOutcomeUnknown, raftlog.ErrDiskFull), 507, "storage_full", "storage_full",
			"storage_full"},
		{raftnode.ErrTooLarge, 413, "payload_too_large", "payload_too_large", ""},
		{errors.New("secret path /x"), 500, "internal", "kv_error", "kv_error"},
	} {
		f := newFixture(t, nil)
		f.proposeErr = c.err
		for target, body := range map[string]string{"/api/v1/push": push, "/api/v1/kv": get} {
			w := f.do("POST", target, []byte(body))

			want := `"code":"` + c.code + `"`
			if target == "/api/v1/kv" {
				want = `{"error":"` + c.kv + `","reason":"` + c.reason + `"`
			}
			retry := ""
			if c.status == 503 {
				retry = "1"
			}

			if w.Code != c.status || !strings.Contains(w.Body.String(), want) ||
				w.Header().Get("Retry-After") != retry {
				t.Errorf("%v on %s: %d %s, Retry-After %q",
					c.err, target, w.Code, w.Body, w.Header().Get("Retry-After"))
			}
			if strings.Contains(w.Body.String(), "secret") {
				t.Errorf("response leaks an internal error: %s", w.Body)
			}
		}
	}
}

// TestErrorTable checks that the table has every code once, and that each code has a status and a
// text. The status must agree with what the Kafka listener learns about the error.
func TestErrorTable(t *testing.T) {
	seen := map[protocol.Code]bool{}
	for _, code := range service.Codes() {
		e, status := service.NewError(code, ""), statusOf(code)
		if seen[code] || status < 400 || e.Text == "" || (status == 503 || status == 429) != (e.RetryAfter == 1) ||
			e.TooLarge() != (status == 413) || e.Retriable() != (status == 429 || status >= 500) {
			t.Errorf("invalid entry %+v with status %d", *e, status)
		}
		seen[code] = true
	}
}

// TestFailedStateReturns503 checks that a node whose state has failed returns 503 until it exits,
// so that clients try another node.
func TestFailedStateReturns503(t *testing.T) {
	f := newFixture(t, nil)
	f.expect(t, 201, "POST", "/api/v1/push", `{"items":[{"queue":"q","partition":"p","payload":1}]}`)
	if _, err := f.apply(command.KindPush, []byte("no push")); err == nil {
		t.Fatal("a malformed command was applied")
	}
	for path, body := range map[string]string{
		"/api/v1/push":  `{"items":[{"queue":"q","partition":"p","payload":2}]}`,
		"/api/v1/fetch": `{"entries":[{"queue":"q","partition":"p","offset":0}]}`,
	} {
		if w := f.do("POST", path, []byte(body)); w.Code != 503 || w.Header().Get("Retry-After") != "1" {
			t.Errorf("%s: %d %s", path, w.Code, w.Body)
		}
	}
}

func TestStorageFullNamesTheNode(t *testing.T) {
	e := service.AsError(fmt.Errorf("push: %w", &raftnode.DiskFullError{Node: "3"}))
	if statusOf(e.Code) != 507 || !strings.Contains(e.Text, "node 3") {
		t.Errorf("%d %s", statusOf(e.Code), e.Text)
	}
}
