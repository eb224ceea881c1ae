package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestCommandsSendTheTokenOnlyToTheBroker(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("followed a redirect to another server")
	}))
	defer other.Close()

	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Authorization"); got != "Bearer hunter2" {
			t.Errorf("%s: Authorization is %q", r.URL, got)
		}
		http.Redirect(w, r, other.URL, http.StatusTemporaryRedirect)
	}))
	defer broker.Close()

	for _, args := range [][]string{{"backup", "-"}, {"lake", "resume"}, {"lake", "verify", t.TempDir()}} {
		var stderr strings.Builder
		code := run(append(args, "--broker", broker.URL), []string{"QUEEN_TOKEN=hunter2\n"}, io.Discard, &stderr)
		if code != exitFailed || !strings.Contains(stderr.String(), "redirected to another server") {
			t.Errorf("%v: exit code %d: %s", args, code, &stderr)
		}
	}
}
