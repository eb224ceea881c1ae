package node

import (
	"fmt"
	"testing"
)

// The sink never reaches its bucket, so it cannot write a manifest that lists the records of the
// deleted queues as lost. Until it does, those queues count against QUEEN_MAX_QUEUES.
func TestDeletedQueuesCountWhileASinkNeedsThem(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_MAX_QUEUES=4")
	key, _ := f.provision("acme")
	other, _ := f.provision("globex")
	f.control("PUT", "clusters/acme/s3", sinkBody(withSecret)).expect("200")
	push := func(queue string) proxyResponse {
		return f.withKey(key, "POST", "/api/v1/push", fmt.Sprintf(`{"items":[{"queue":%q,"payload":1}]}`, queue))
	}
	for _, queue := range []string{"a", "b", "a"} { // deleting "a" twice counts as one queue
		push(queue).expect("201")
		f.withKey(key, "DELETE", "/api/v1/resources/queues/"+queue+"?wait=false", "").expect("200")
	}
	push("c").expect("409 limit_exceeded", "2 exist", "2 deleted")
	f.withKey(key, "POST", "/api/v1/configure", `{"queue":"b"}`).expect("200")
	push("c").expect("409 limit_exceeded", "2 exist", "1 deleted")
	f.push(other).expect("201")

	// Without the sink, the deleted queues no longer count. The broker still remembers their lost
	// records, in case the sink comes back.
	f.control("DELETE", "clusters/acme/s3", "").expect("200")
	f.withKey(key, "DELETE", "/api/v1/resources/queues/b", "").expect("200")
	push("c").expect("201")
	f.control("PUT", "clusters/acme/s3", sinkBody(withSecret)).expect("200")
	f.withKey(key, "GET", "/api/v1/sinks", "").expect("200", `"queue":"a"`, `"queue":"b"`)
	push("d").expect("409 limit_exceeded", "2 deleted")
}
