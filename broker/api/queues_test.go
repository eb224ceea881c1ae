package api

import (
	"net/http"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/stages/record"
)

// TestRetentionAdvancesLogStart checks that removed records are below logStart in every response,
// and that a reader who asks for a removed record learns where to continue.
func TestRetentionAdvancesLogStart(t *testing.T) {
	f := newFixture(t, nil)
	f.expect(t, http.StatusOK, "POST", "/api/v1/configure", `{"queue":"q","options":{"maxWaitTimeSeconds":4}}`)
	for range 8 { // each push advances the clock by one second
		f.expect(t, http.StatusCreated, "POST", "/api/v1/push",
			`{"items":[{"queue":"q","payload":1},{"queue":"q","payload":2}]}`)
	}

	if _, err := f.Propose(t.Context(), command.KindRetain,
		command.Retain{MaxAppends: 100, Queues: []record.QueueID{1}}.Append(nil)); err != nil {
		t.Fatal(err)
	}

	const low = `"highWatermark":16,"logStartOffset":8`
	for _, c := range []struct{ method, target, body, want string }{
		{"POST", "/api/v1/fetch", `{"entries":[{"queue":"q","offset":7}]}`,
			`"records":[],` + low + `,"error":"OFFSET_OUT_OF_RANGE"`},
		{"POST", "/api/v1/fetch", `{"entries":[{"queue":"q","offset":8}]}`, `[{"offset":8,`},
		{"POST", "/api/v1/fetch/offsets", `{"entries":[{"queue":"q","timestamp":0}]}`, `"offset":8,`},
		{"POST", "/api/v1/partitions/changed", `{"entries":[{"queue":"q"}]}`, `"lastOffset":15,"logStart":8,`},
		{"POST", "/api/v1/partitions/changed", `{"entries":[{"queue":"q"}]}`, `"removedBefore":"20`},
		{"GET", "/api/v1/resources/queues/q", "", `"messages":8,`},
		{"GET", "/api/v1/resources/queues", "", `"messages":8}`},
	} {
		if got := f.expect(t, http.StatusOK, c.method, c.target, c.body); !strings.Contains(got, c.want) {
			t.Errorf("%s %s: %s, want %s", c.method, c.target, got, c.want)
		}
	}
}

// TestSegmentCountExcludesRemovedSegments checks that queues report the number of segments that
// exist, without the segments that were removed.
func TestSegmentCountExcludesRemovedSegments(t *testing.T) {
	f := newFixture(t, nil)
	f.expect(t, http.StatusOK, "POST", "/api/v1/configure", `{"queue":"q","options":{"maxWaitTimeSeconds":1}}`)

	check := func(want string) {
		t.Helper()
		for _, target := range []string{"/api/v1/resources/queues", "/api/v1/resources/queues/q"} {
			if got := f.expect(t, http.StatusOK, "GET", target, ""); !strings.Contains(got,
				`"segments":{"segments":`+want+`,`) {
				t.Errorf("%s: %s, want %s segments", target, got, want)
			}
		}
	}

	check("0")
	for range 3 {
		f.expect(t, http.StatusCreated, "POST", "/api/v1/push", `{"items":[{"queue":"q","payload":1}]}`)
		check("1")

		// Each command advances the clock by one second, so the last command removes all records.
		for range 2 {
			if _, err := f.Propose(t.Context(), command.KindRetain,
				command.Retain{MaxAppends: 100, Queues: []record.QueueID{1}}.Append(nil)); err != nil {
				t.Fatal(err)
			}
		}

		// Flush first, because Reclaim keeps any segment that recovery would still read.
		if err := f.st.Flush(); err != nil {
			t.Fatal(err)
		}
		removed, err := f.st.Reclaim()
		if err != nil || len(removed) != 1 {
			t.Fatalf("%+v, %v", removed, err)
		}
		if err := f.segments.Remove(removed); err != nil {
			t.Fatal(err)
		}
		check("0")
	}
}

// TestDeletedQueueIsRecreatedEmpty checks that a deleted queue is gone at once. A push creates a
// new queue with another id, whose offsets start at 0.
func TestDeletedQueueIsRecreatedEmpty(t *testing.T) {
	f := newFixture(t, nil)
	const push = `{"items":[{"queue":"a/b","payload":1,"transactionId":"t"}]}`
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", push)
	first := f.expect(t, http.StatusOK, "POST", "/api/v1/partitions/changed", `{"entries":[{"queue":"a/b"}]}`)

	for _, want := range []string{
		`{"deleted":true,"existed":true,"queue":"a/b"}`,
		`{"deleted":false,"existed":false,"queue":"a/b","message":"Queue not found"}`,
	} {
		if got := f.expect(t, http.StatusOK, "DELETE", "/api/v1/resources/queues/a%2Fb", ""); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	if got := f.expect(t, http.StatusOK, "POST", "/api/v1/fetch",
		`{"entries":[{"queue":"a/b","offset":0}]}`); !strings.Contains(got, protocol.UnknownPartition) {
		t.Error(got)
	}

	if got := f.expect(t, http.StatusCreated, "POST", "/api/v1/push", push); !strings.Contains(got,
		`"status":"queued","offset":0`) {
		t.Errorf("deduplicated against the deleted queue: %s", got)
	}
	if again := f.expect(t, http.StatusOK, "POST", "/api/v1/partitions/changed",
		`{"entries":[{"queue":"a/b"}]}`); again == first {
		t.Errorf("the queue still has the same incarnation: %s", again)
	}
}
