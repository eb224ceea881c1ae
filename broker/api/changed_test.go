package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// hookedRecorder calls a function before the response's first byte is written.
type hookedRecorder struct {
	*httptest.ResponseRecorder
	hook func()
}

func (r hookedRecorder) WriteHeader(status int) {
	r.hook()
	r.ResponseRecorder.WriteHeader(status)
}

// TestChangedDoesNotBlockPushes checks that the state is not locked between the entries of a
// request: a push in the middle of the response completes, and the last entry shows it.
func TestChangedDoesNotBlockPushes(t *testing.T) {
	f := newFixture(t, nil)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", manyGroups(1000))
	body := `{"entries":[` + strings.Repeat(`{"queue":"c","limit":1000},`, 10) + `{"queue":"d"}]}`
	w := hookedRecorder{ResponseRecorder: httptest.NewRecorder(), hook: func() {
		f.expect(t, http.StatusCreated, "POST", "/api/v1/push",
			`{"items":[{"queue":"d","partition":"late","payload":1}]}`)
	}}
	f.handler.ServeHTTP(w, httptest.NewRequest("POST", "/api/v1/partitions/changed", strings.NewReader(body)))
	if !strings.Contains(w.Body.String(), `"late"`) {
		t.Errorf("status %d: the last entry was read before the push", w.Code)
	}
}
