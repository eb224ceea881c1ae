package controlplane_test

import (
	"fmt"
	"testing"

	"queen/internal/testutil/proxytest"
)

// The sink never reaches its bucket, so it cannot write a manifest that lists the records of the
// deleted queues as lost. Until it does, those queues count against QUEEN_MAX_QUEUES.
func TestDeletedQueuesCountWhileASinkNeedsThem(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_MAX_QUEUES=4")
	key, _ := f.Provision("acme")
	other, _ := f.Provision("globex")
	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect("200")
	push := func(queue string) proxytest.Response {
		return f.WithKey(key, "POST", "/api/v1/push", fmt.Sprintf(`{"items":[{"queue":%q,"payload":1}]}`, queue))
	}
	for _, queue := range []string{"a", "b", "a"} { // deleting "a" twice counts as one queue
		push(queue).Expect("201")
		f.WithKey(key, "DELETE", "/api/v1/resources/queues/"+queue+"?wait=false", "").Expect("200")
	}
	push("c").Expect("409 limit_exceeded", "2 exist", "2 deleted")
	f.WithKey(key, "POST", "/api/v1/configure", `{"queue":"b"}`).Expect("200")
	push("c").Expect("409 limit_exceeded", "2 exist", "1 deleted")
	f.Push(other).Expect("201")

	// Without the sink, the deleted queues no longer count. The broker still remembers their lost
	// records, in case the sink comes back.
	f.Control("DELETE", "clusters/acme/s3?abandon=true", "").Expect("200")
	f.WithKey(key, "DELETE", "/api/v1/resources/queues/b", "").Expect("200")
	push("c").Expect("201")
	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect("200")
	f.WithKey(key, "GET", "/api/v1/sinks", "").Expect("200", `"queue":"a"`, `"queue":"b"`)
	push("d").Expect("409 limit_exceeded", "2 deleted")
}
