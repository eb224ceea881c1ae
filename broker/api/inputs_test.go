package api

import (
	"strings"
	"testing"
)

func TestChangesRejectUnknownParametersAndMembers(t *testing.T) {
	f := newFixture(t, func(o *options) { o.Members = struct{ Members }{} }) // any use of Members panics
	for _, route := range Routes() {
		if route.Method == "GET" {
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
		if route.Method == "DELETE" || strings.HasPrefix(path, membershipPath) {
			expectRejected("", `{"dry":true}`, `\"dry\"`)
		}
	}
	f.contains(t, 400, "DELETE dlq?queue=q&group=g", "", `\"group\"`, "consumerGroup")
	f.contains(t, 400, "DELETE dlq?queue=q&id=1&id=2", "", "id is given 2 times")
	f.contains(t, 400, "DELETE messages/1/a?dryRun=true;x", "", "not percent-encoded")
	f.contains(t, 400, "POST kv", `[{"op":"delete","ns":"ns","key":"key","expected":1}]`, `\"expected\"`)
	f.checkNoProposals(t, "rejected requests")
}

func TestDeletesAcceptWhatThePublicClientsSend(t *testing.T) {
	f := newFixture(t, nil)
	for _, body := range []string{"", "{}"} {
		f.contains(t, 200, "DELETE consumer-groups/g?deleteMetadata=true", body)
		f.contains(t, 200, "DELETE consumer-groups/g/queues/q?deleteMetadata=false", body)
		f.contains(t, 200, "DELETE dlq?queue=q&consumerGroup=", body)
		f.contains(t, 200, "DELETE timers/q/key?txn=t", body)
		f.contains(t, 200, "DELETE resources/queues/q", body)
	}
	f.contains(t, 200, "DELETE kv/ns/key", `{"expect":1,"required":false,"forever":false,"unset":null}`)
}
