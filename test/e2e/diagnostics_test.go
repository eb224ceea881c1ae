package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// quickSinkEnv returns the settings of a sink that commits a window within a fraction of a second.
func quickSinkEnv(endpoint string) harness.Env {
	return harness.SinkEnv(endpoint, "lake").With("QUEEN_S3_MAX_WINDOW_MS", "100", "QUEEN_S3_SAFE_GUARD_MS", "50",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS", "50")
}

// requestOK returns the body of a response, which must have status 200.
func requestOK(t *testing.T, b *harness.Broker, method, path, body string) string {
	t.Helper()
	status, out, err := b.Do(method, path, []byte(body))
	if err != nil || status != http.StatusOK {
		t.Fatalf("%s %s: %d %s %v", method, path, status, out, err)
	}
	return string(out)
}

// expectLine waits for a log line that contains message, and checks that the line has all the
// fields.
func expectLine(t *testing.T, p *harness.Process, message string, fields ...string) {
	t.Helper()
	line, err := p.WaitLine(message, 20*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	for _, field := range fields {
		if !strings.Contains(line, field) {
			t.Errorf("no %s in %s", field, line)
		}
	}
}

func expectCleanExit(t *testing.T, b *harness.Broker) {
	t.Helper()
	b.Signal(syscall.SIGTERM)
	if code, err := b.Wait(time.Minute); err != nil || code != 0 {
		t.Fatalf("after SIGTERM: exit %d, %v", code, err)
	}
}

func TestBrokenStderrDoesNotAffectBroker(t *testing.T) {
	t.Parallel()
	for _, reader := range []string{"exits", "stalls", "recovers"} {
		t.Run(reader, func(t *testing.T) {
			t.Parallel()
			fifo := filepath.Join(t.TempDir(), "stderr")
			if err := syscall.Mkfifo(fifo, 0o600); err != nil {
				t.Fatal(err)
			}
			pipe, err := os.OpenFile(fifo, os.O_RDONLY|syscall.O_NONBLOCK, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer pipe.Close()

			g := harness.StartGateway(t, t.TempDir(), "lake")
			b := harness.StartBroker(t, t.TempDir(), quickSinkEnv(g.URL), "sh", "-c", `exec "$1" 2>"$0"`, fifo)
			if reader == "exits" {
				pipe.Close()
			}

			dropped := regexp.MustCompile(`\nqueen_log_lines_dropped_total [1-9]`)
			harness.Eventually(t, 2*time.Minute, func() (bool, string) {
				for range 100 { // each ineffective option causes a warning
					requestOK(t, b, "POST", "/api/v1/configure", `{"queue":"`+strings.Repeat("q", 250)+
						`","options":{"maxSize":1,"priority":1,"ttl":1,"leaseTime":0,"retryLimit":-1,`+
						`"retentionSeconds":1,"retentionBytes":1000,"deadLetterQueue":false}}`)
				}
				return dropped.MatchString(requestOK(t, b, "GET", "/metrics/prometheus", "")), "no line was dropped"
			})

			push(t, b)
			b.WaitWindows(t, "orders", 1, time.Minute)
			if reader == "recovers" {
				expectLine(t, harness.Start(t, exec.Command("cat", fifo)), "dropped log lines", "lines=")
			}
			expectCleanExit(t, b)
		})
	}
}

func TestSIGHUPIsIgnored(t *testing.T) {
	t.Parallel()
	b := harness.StartBroker(t, t.TempDir(), nil)
	b.Signal(syscall.SIGHUP)
	expectLine(t, b.Process, "ignoring SIGHUP")
	push(t, b)
	expectCleanExit(t, b)
}

func TestLivenessNeedsNoQuorum(t *testing.T) {
	t.Parallel()
	peers := fmt.Sprintf("1=127.0.0.1:%d/127.0.0.1:1,2=127.0.0.1:2/127.0.0.1:2,3=127.0.0.1:3/127.0.0.1:3",
		freeport.Reserve(t))
	b := harness.LaunchBroker(t, t.TempDir(), harness.Env{"QUEEN_RAFT_PEERS": peers, "QUEEN_RAFT_TOKEN": "token"})
	expectLine(t, b.Process, "listening")
	requestOK(t, b, "GET", "/livez", "")
	if status, _, err := b.Do("GET", "/health", nil); status != http.StatusServiceUnavailable {
		t.Errorf("/health without a quorum: %d %v", status, err)
	}
}

func TestLogLevelHidesLowerLevels(t *testing.T) {
	t.Parallel()
	b := harness.StartBroker(t, t.TempDir(), harness.Env{"QUEEN_LOG_LEVEL": "warn", "QUEEN_TYPO": "1"})
	expectCleanExit(t, b)
	if b.Count(" INFO ") != 0 || b.Count("QUEEN_TYPO") != 1 {
		t.Error("want the warning and no INFO line")
	}
}

func TestPprofHasItsOwnPort(t *testing.T) {
	t.Parallel()
	address := freeport.Address(t)
	b := harness.StartBroker(t, t.TempDir(), harness.Env{"QUEEN_PPROF_ADDR": address})
	requestOK(t, &harness.Broker{URL: "http://" + address}, "GET", "/debug/pprof/heap", "")
	if status, _, err := b.Do("GET", "/debug/pprof/heap", nil); status != http.StatusNotFound {
		t.Errorf("profile on the API port: %d %v", status, err)
	}
}

func TestAdministrativeChangesAreLogged(t *testing.T) {
	t.Parallel()
	b := harness.StartBroker(t, t.TempDir(), nil)
	requestOK(t, b, "POST", "/api/v1/configure", `{"queue":"orders","options":{"retentionSeconds":60}}`)
	expectLine(t, b.Process, "queue configured", "client=127.0.0.1:", "queue=orders", `"retentionSeconds":60`)
	requestOK(t, b, "DELETE", "/api/v1/resources/queues/orders", "")
	expectLine(t, b.Process, "queue deleted", "client=127.0.0.1:", "queue=orders")
	if _, _, err := b.Do("DELETE", "/api/v1/system/raft/membership/members/1", nil); err != nil {
		t.Fatal(err)
	}
	expectLine(t, b.Process, "membership change requested", "nodes=[1]", "ok=false")
}
