package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
)

func TestStartingNodeAnswersProbesAndHoldsOtherRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		startup := NewStartup("1", nil, 1)
		expect := func(path string, status int, text string) {
			w := httptest.NewRecorder()
			startup.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
			if w.Code != status || !strings.Contains(w.Body.String(), text) {
				t.Errorf("%s: %d %s, want %d %s", path, w.Code, w.Body, status, text)
			}
		}
		expect("/livez", http.StatusOK, "alive")
		expect("/health", http.StatusServiceUnavailable, "settling")
		expect("/api/v1/dlq", http.StatusServiceUnavailable, "no_leader")

		go expect("/api/v1/dlq", http.StatusTeapot, "")
		synctest.Wait()
		// Only one request may wait, so the next request must be rejected at once. If it waited
		// too, the first request would time out meanwhile.
		expect("/api/v1/dlq", http.StatusServiceUnavailable, "no_leader")
		startup.Finish(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusTeapot)
		}))
		expect("/health", http.StatusTeapot, "")
	})
}

func TestHealthFailsWhileApplyIsStalled(t *testing.T) {
	f := newFixture(t, nil)
	f.status.Stalled = true
	if w := f.do("GET", "/health", nil); w.Code != http.StatusServiceUnavailable ||
		!strings.Contains(w.Body.String(), `"status":"stalled"`) {
		t.Errorf("health: %d %s", w.Code, w.Body)
	}
}
