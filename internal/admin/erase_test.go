package admin

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"queen/broker/protocol"
	"queen/internal/sinkstate"
)

// The node has no sink, so that refusal shows that a request was decoded.
func TestEraseChecksItsRequest(t *testing.T) {
	records := func(n int, element string) string {
		return `{"queue":"q","records":{"p":[` + element + strings.Repeat(","+element, n-1) + `]}}`
	}
	const decoded, scattered = "this node runs no sink", "[1791010800000000,123456789012]"

	synctest.Test(t, func(t *testing.T) {
		_, handler := serve(t)
		for _, c := range []struct{ method, query, body, status, text string }{
			{"GET", "?queue=q", "", "200", `{"queue":"q","erasure":null}`},
			{"GET", "", "", "400", "queue is required"},
			{"POST", "", `{"records":{"p":[[1,0]]}}`, "400", "queue is required"},
			{"POST", "", `{"queue":"q","confirm":1}`, "400", decoded},
			{"POST", "", `{"queue":"q","confirm":1,"trimLog":true}`, "400", "confirm excludes"},
			{"POST", "", records(sinkstate.MaxErasedRecords, scattered), "400", decoded},
			{"POST", "", records(sinkstate.MaxErasedRecords+1, "[]"), "400", "more than 1000000 records"},
			{"POST", "", records(1, "[1,2,3,4]"), "400", "neither [ts, offset]"},
			{"POST", "", records(1, `[1,"2"]`), "400", "neither [ts, offset]"},
			{"POST", "", strings.Repeat(" ", 32<<20+1), "413", "QUEEN_MAX_BODY_BYTES"},
		} {
			w := httptest.NewRecorder()
			target := "http://localhost" + protocol.ErasePath + c.query
			handler.ServeHTTP(w, httptest.NewRequest(c.method, target, strings.NewReader(c.body)))
			if fmt.Sprint(w.Code) != c.status || !strings.Contains(w.Body.String(), c.text) {
				t.Errorf("%s%s %.60s: %d %s, want %s %s", c.method, c.query, c.body, w.Code, w.Body, c.status, c.text)
			}
		}
	})
}
