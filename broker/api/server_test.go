package api

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// rawRequest sends bytes to a real server on a connection of its own, and returns the response and
// its body.
func rawRequest(t *testing.T, addr, request string) (*http.Response, string) {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if _, err := io.WriteString(c, request); err != nil {
		t.Fatal(err)
	}
	method, _, _ := strings.Cut(request, " ")
	r, err := http.ReadResponse(bufio.NewReader(c), &http.Request{Method: method})
	if err != nil {
		t.Fatal(err)
	}

	body, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return r, string(body)
}

// Over a real connection, too, paths are neither redirected nor cleaned, and a body that is too
// large ends the connection.
func TestRealServer(t *testing.T) {
	f := newFixture(t, func(o *options) { o.MaxBody = 1000 })
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent()) // pebble's own goroutines end later, in the cleanup
	server := httptest.NewServer(f.handler)
	defer server.Close()
	addr := server.Listener.Addr().String()

	for _, path := range []string{"//health", "/x/../health", "/./health", "/health//", "/%2e%2e/health",
		"/api/v1/kv/n/../../health"} {
		r, body := rawRequest(t, addr, "GET "+path+" HTTP/1.1\r\nHost: q\r\nConnection: close\r\n\r\n")
		want := http.StatusNotFound
		if strings.Contains(path, "/kv/") {
			want = http.StatusOK // the key is "../../health"
		}
		if r.StatusCode != want || r.Header.Get("Location") != "" {
			t.Errorf("%s: %d %s", path, r.StatusCode, body)
		}
	}

	_, body := rawRequest(t, addr, "GET /api/v1/kv/n/é%2Fé HTTP/1.1\r\nHost: q\r\nConnection: close\r\n\r\n")
	if !strings.Contains(body, `"key":"é/é"`) {
		t.Errorf("raw bytes in a path: %s", body)
	}

	r, _ := rawRequest(t, addr, "POST /api/v1/push HTTP/1.1\r\nHost: q\r\nContent-Length: 1001\r\n\r\n")
	if r.StatusCode != http.StatusRequestEntityTooLarge || !r.Close {
		t.Errorf("too large: %d, close %v", r.StatusCode, r.Close)
	}

	r, body = rawRequest(t, addr, "HEAD /health HTTP/1.1\r\nHost: q\r\nConnection: close\r\n\r\n")
	if r.StatusCode != http.StatusOK || len(body) != 0 {
		t.Errorf("HEAD: %d %q", r.StatusCode, body)
	}
}

// TestMetrics compares a whole scrape with testdata/metrics.txt.
func TestMetrics(t *testing.T) {
	other := prometheus.NewRegistry()
	lag := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "queen_s3_lag_seconds", Help: "lag"}, []string{"queue"})
	other.MustRegister(lag)
	lag.WithLabelValues("a\"b\nc").Set(3)

	now := time.Date(2026, 10, 2, 10, 0, 4, 500_000_000, time.UTC)
	f := newFixture(t, func(o *options) {
		o.Gatherers = []prometheus.Gatherer{other}
		o.Now = func() time.Time { return now }
	})

	two := `{"items":[{"queue":"q","payload":1,"transactionId":"a"},{"queue":"q","payload":2,"transactionId":"b"}]}`
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", two) // at 10:00:01 on the log's clock
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", two) // at 10:00:02, only duplicates

	r := httptest.NewRequest("GET", "/metrics/prometheus", nil)
	r.Header.Set("Accept", "application/openmetrics-text; version=1.0.0, application/vnd.google.protobuf")
	w := httptest.NewRecorder()
	f.handler.ServeHTTP(w, r)

	want, err := os.ReadFile("testdata/metrics.txt")
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(string(want), w.Body.String()); d != "" {
		t.Errorf("testdata/metrics.txt (-want +got):\n%s", d)
	}
	if ct := w.Header().Get("Content-Type"); !strings.HasPrefix(ct, "text/plain; version=0.0.4") {
		t.Errorf("content type %s", ct)
	}
}

// A follower reports queen_raft_leader 0, and a node that has applied nothing yet leaves out
// queen_raft_safe_lag_seconds.
func TestFollowerMetrics(t *testing.T) {
	f := newFixture(t, nil)
	f.status.Role, f.status.Leader = "follower", "2"
	if text := f.expect(t, http.StatusOK, "GET", "/metrics/prometheus", ""); !strings.Contains(text,
		"\nqueen_raft_leader 0\n") || !strings.Contains(text, "\nqueen_raft_safe_lag_seconds 0\n") {
		t.Error(text)
	}
	f.st, _ = statetest.New(t, vfs.NewMem())
	if text := f.expect(t, http.StatusOK, "GET", "/metrics/prometheus", ""); strings.Contains(text,
		"queen_raft_safe_lag_seconds") {
		t.Error(text)
	}
}

func TestStatusBlock(t *testing.T) {
	for _, c := range []struct {
		report func(record.TenantID) any
		want   string
	}{
		{nil, `{"status":"ok","engine":"raft"}`},
		{func(record.TenantID) any { return map[string]any{"mode": "in-process"} },
			`{"status":"ok","engine":"raft","s3":{"mode":"in-process"}}`},
	} {
		f := newFixture(t, func(o *options) { o.Status = c.report })
		if got := f.expect(t, http.StatusOK, "GET", "/status", ""); got != c.want {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}
}

// TestHealth checks when a node reports that it is not ready.
func TestHealth(t *testing.T) {
	for _, c := range []struct {
		role, leader string
		caughtUp     bool
		failure      string
		status       int
	}{
		{"leader", "1", true, "", 200},
		{"follower", "2", true, "", 200},
		{"follower", "2", false, "", 503},
		{"candidate", "", true, "", 200}, // during an election
		{"candidate", "", false, "", 503},
		{"leader", "1", true, "disk failed", 503},
	} {
		f := newFixture(t, nil)
		f.status.Role, f.status.Leader, f.status.CaughtUp, f.status.Failure = c.role, c.leader, c.caughtUp, c.failure

		w := f.do("GET", "/health", nil)
		if w.Code != c.status {
			t.Errorf("%+v: %d %s", c, w.Code, w.Body)
		}
		if c.failure != "" && !strings.Contains(w.Body.String(), `"failure":"disk failed"`) {
			t.Errorf("%s", w.Body)
		}
	}
}

func TestOptions(t *testing.T) {
	_, err := New(Options{})
	for _, want := range []string{"service", "broker"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s is not in %v", want, err)
		}
	}
}
