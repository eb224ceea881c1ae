package abuse

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"queen/broker/protocol"
	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

const (
	controlPlaneToken = "the-control-plane-token-of-the-abuse-test"
	hangLimit         = 5 * time.Minute // so long that a busy machine does not reach it
)

var client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}, Timeout: hangLimit}

// abuser is a broker with two tenants. The first sends expensive requests, and the second is the
// victim.
type abuser struct {
	*harness.Broker
	env       harness.Env
	proxyURL  string
	kafkaAddr string
	headers   [2]http.Header // with the API key of each tenant
	scale     float64        // multiplies the size of the attacker's state
}

// startBroker starts a broker with a Kafka listener. Attacker and victim are its default tenant.
func startBroker(t *testing.T, env harness.Env) *abuser {
	port := fmt.Sprint(freeport.Reserve(t))
	env = env.With("QUEEN_KAFKA_PORT", port, "QUEEN_BODY_MEMORY_MB", fmt.Sprint(bodyMiB))
	b := harness.StartBroker(t, t.TempDir(), env)
	return &abuser{Broker: b, env: env, proxyURL: b.URL, kafkaAddr: "127.0.0.1:" + port}
}

// startTenants starts a broker with a sink and the proxy, and creates the two tenants.
func startTenants(t *testing.T) *abuser {
	gateway := harness.StartGateway(t, t.TempDir(), "lake")
	port := fmt.Sprint(freeport.Reserve(t))
	a := startBroker(t, harness.SinkEnv(gateway.URL, "lake").With(
		"QUEEN_ENCRYPTION_KEY", strings.Repeat("ab", 32),
		"QUEEN_MAX_PARTITIONS", "40000000",
		"QUEEN_MAX_QUEUES", "100000",
		"QUEEN_PROXY_CP_TOKEN", controlPlaneToken,
		"QUEEN_PROXY_EMBEDDED", "true",
		"QUEEN_PROXY_PORT", port,
		"QUEEN_PROXY_SHARED_HOSTS", "127.0.0.1",
		"QUEEN_S3_AUTO_COLUMNS", "true",
		"QUEEN_S3_FORMAT", "parquet",
		"QUEEN_S3_ICEBERG", "true",
		"QUEEN_S3_ICEBERG_INTERVAL_MS", "1000",
		"QUEEN_S3_MAX_WINDOW_MS", "1000",
		"QUEEN_S3_MEMORY_MB", fmt.Sprint(sinkMiB),
		"QUEEN_S3_QUEUES", mirroredQueue,
		"QUEEN_S3_SAFE_GUARD_MS", "0",
	))

	a.proxyURL = "http://127.0.0.1:" + port
	a.scale = *scale
	if _, err := a.WaitLine("the proxy is on", hangLimit); err != nil {
		t.Fatal(err)
	}

	for i := range a.headers {
		body, err := a.send(t.Context(), "POST /api/cp/provision", fmt.Sprintf(`{"tenant_slug":"t%d"}`, i))
		if err != nil {
			t.Fatal(err)
		}

		var resp struct {
			Key struct {
				APIKey string `json:"api_key"`
			}
		}
		if err := json.Unmarshal(body, &resp); err != nil {
			t.Fatal(err)
		}
		a.headers[i] = http.Header{"Authorization": {"Bearer " + resp.Key.APIKey}}
	}
	return a
}

// waitFor waits until the broker serves a GET of the default tenant.
func (a *abuser) waitFor(t *testing.T, path string) {
	t.Helper()
	harness.Eventually(t, hangLimit, func() (bool, string) {
		_, err := call(t.Context(), http.MethodGet, a.URL+path, nil, "")
		return err == nil, fmt.Sprint(err)
	})
}

// peakMemoryMiB returns the broker's largest RssAnon until stop is closed.
func (a *abuser) peakMemoryMiB(stop <-chan struct{}) (peak float64, _ error) {
	for {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", a.Pid())) // if empty, the scan fails
		_, value, _ := strings.Cut(string(status), "RssAnon:")
		var kib float64
		if _, err := fmt.Sscan(value, &kib); err != nil {
			return peak, fmt.Errorf("cannot read the memory of the broker, which may have exited: %w", err)
		}
		peak = max(peak, kib/1024)

		select {
		case <-stop:
			return peak, nil
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// address returns the method, URL and headers for a request such as "GET /health".
func (a *abuser) address(request string, operator bool) (method, url string, header http.Header) {
	method, path, _ := strings.Cut(request, " ")
	switch {
	case strings.HasPrefix(path, protocol.ControlPlanePath):
		return method, a.proxyURL + path, http.Header{protocol.ControlPlaneHeader: {controlPlaneToken}}
	case operator:
		return method, a.URL + path, http.Header{}
	}
	return method, a.proxyURL + path, a.headers[0]
}

// send sends a request as the first tenant, and returns the body of a successful response.
func (a *abuser) send(ctx context.Context, req, body string) ([]byte, error) {
	method, url, header := a.address(req, false)
	return call(ctx, method, url, header, body)
}

// pushAsVictim pushes one record as the second tenant.
func (a *abuser) pushAsVictim(ctx context.Context) error {
	item := fmt.Sprintf(`{"queue":"q","transactionId":%q,"payload":%q}`, uuid.New(), strings.Repeat("x", 300))
	resp, err := call(ctx, http.MethodPost, a.proxyURL+"/api/v1/push", a.headers[1], array("items", 0, 1, item))
	if err == nil && !strings.Contains(string(resp), `"queued"`) {
		return fmt.Errorf("the record was not stored: %s", resp)
	}
	return err
}

// call returns the body of a successful response.
func call(ctx context.Context, method, url string, header http.Header, body string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	maps.Copy(req.Header, header)
	req.Header.Set("Content-Type", "application/json")

	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %.300s", method, url, resp.Status, text)
	}
	return text, err
}
