package audit_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/lake/audit"
)

// logAnswering returns the log of a broker that gives the same response to every request.
func logAnswering(t *testing.T, status int, body string) audit.Log {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}))
	t.Cleanup(server.Close)
	c, err := adminclient.New(brokerhttp.Options{Address: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	return audit.NewLog(c)
}

func TestFetchKeepsPayloadsByteForByte(t *testing.T) {
	const ts = "2026-10-03T06:37:37.501942Z"
	// This is the deepest nesting that a push allows.
	deepest := strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000)
	for _, payload := range []string{"{\r\n \"a\": 42.00,\"a\":\"\\u0041\"}", "null", deepest} {
		log := logAnswering(t, 200, fmt.Sprintf(`{"entries":[{"new":[1],"records":[{"offset":7,"transactionId":"t",`+
			`"payload":%s,"ts":%q}],"highWatermark":8,"logStartOffset":5}]}`, payload, ts))
		pages, err := log.Fetch(t.Context(), "q", audit.PageRequest{Partition: "p", Offset: 7})
		if err != nil || len(pages[0].Rows) != 1 || pages[0].Low != 5 || pages[0].High != 8 {
			t.Fatalf("%.200v, %v", pages, err)
		}
		r := pages[0].Rows[0]
		if r.Partition != "p" || r.Offset != 7 || r.TxID != "t" || r.TS.ISO() != ts || string(r.Payload) != payload {
			t.Errorf("%.200v", r)
		}
	}
}

// A failed read must return an error. If it looked like an empty log, an audit would conclude that
// the lake lacks no records.
func TestFailedReadIsNotAnEmptyLog(t *testing.T) {
	for body, status := range map[string]int{
		`not here`:                         404,
		`{}`:                               200,
		`{"entries":[{"records":[`:         200,
		`{"entries":[{"error":"BROKEN"}]}`: 200,
	} {
		log := logAnswering(t, status, body)
		if _, err := log.Fetch(t.Context(), "q", audit.PageRequest{}); err == nil {
			t.Errorf("Fetch accepts %s", body)
		}
		if _, err := log.Partitions(t.Context(), "q"); err == nil {
			t.Errorf("Partitions accepts %s", body)
		}
	}

	log := logAnswering(t, 200, `{"entries":[{"error":"`+protocol.UnknownPartition+`"}]}`)
	if partitions, err := log.Partitions(t.Context(), "q"); len(partitions) > 0 || err != nil {
		t.Errorf("a queue that does not exist: %v, %v", partitions, err)
	}
}
