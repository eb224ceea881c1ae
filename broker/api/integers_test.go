package api

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// An integer that float64 cannot represent is returned as it was sent: in a payload, in a document,
// and as the value of a counter (P60).
func TestLargeIntegersAreNotRounded(t *testing.T) {
	const beyond = 1<<53 + 1
	value := fmt.Sprintf(`{"n":%d}`, beyond)
	f := newFixture(t, nil)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", fmt.Sprintf(`{"items":[{"queue":"q","payload":%s}]}`,
		value))
	if got := string(fetchOne(t, f, "q", "Default", 0)); got != value {
		t.Errorf("a payload: %s", got)
	}
	f.expect(t, http.StatusOK, "POST", "/api/v1/kv",
		fmt.Sprintf(`{"operations":[{"op":"put","ns":"n","key":"k","value":%s,"forever":true}]}`, value))
	for _, resp := range []string{
		f.expect(t, http.StatusOK, "GET", "/api/v1/kv/n/k", ""),
		f.expect(t, http.StatusOK, "POST", "/api/v1/kv", `{"operations":[{"op":"getPrefix","ns":"n","prefix":"k"}]}`),
	} {
		if !strings.Contains(resp, value) {
			t.Errorf("a document: %s", resp)
		}
	}
	f.expect(t, http.StatusOK, "POST", "/api/v1/kv",
		fmt.Sprintf(`{"operations":[{"op":"put","ns":"n","key":"c","value":%d,"forever":true}]}`, beyond-1))
	if got := f.expect(t, http.StatusOK, "POST", "/api/v1/kv",
		`{"operations":[{"op":"incr","ns":"n","key":"c","delta":1,"forever":true}]}`); !strings.Contains(got,
		fmt.Sprintf(`"value":%d,`, beyond)) {
		t.Errorf("a counter: %s", got)
	}
}
