package node

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/testutil/fakes3"
)

// TestEncryptedQueueIsMirroredOnlyWithKey checks a queue with encryptionEnabled. Its payloads are
// plaintext in responses and in the lake, but never on disk, and no output contains the key. A node
// without the key does not mirror the queue, and reports why. Once the node has the key again,
// mirroring continues.
func TestEncryptedQueueIsMirroredOnlyWithKey(t *testing.T) {
	const key = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "queen-secret-key"})
	defer store.Close()
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	var transcript strings.Builder
	startNode := func(settings ...string) (*Node, *logBuffer) {
		return openNode(t, dir, append(settings, "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*",
			"QUEEN_S3_ENDPOINT="+endpoint, "QUEEN_S3_REGION=us-east-1",
			"QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_BUCKET=lake", "QUEEN_S3_ACCESS_KEY=queen",
			"QUEEN_S3_SECRET_KEY=queen-secret-key",
			"QUEEN_S3_START=earliest", "QUEEN_S3_MAX_WINDOW_MS=100", "QUEEN_S3_SAFE_GUARD_MS=0",
			"QUEEN_S3_DISCOVERY_INTERVAL_MS=20")...)
	}
	request := func(n *Node, method, path, body string) string {
		_, text := doRequest(t, method, n.URL()+path, body)
		transcript.WriteString(text)
		return text
	}

	stopNode := func(n *Node, logs *logBuffer) {
		for _, path := range []string{
			"/status", "/metrics", "/metrics/prometheus", "/api/v1/resources/queues", "/health",
		} {
			request(n, "GET", path, "")
		}
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
		transcript.WriteString(logs.String())
	}
	const push = `{"items":[{"queue":"orders","payload":{"order":"hunter2"}},` +
		`{"queue":"orders","payload":"hunter2"},{"queue":"plain","payload":1}]}`

	n, logs := startNode("QUEEN_ENCRYPTION_KEY=" + key)
	request(n, "POST", "/api/v1/configure", `{"queue":"orders","options":{"encryptionEnabled":true}}`)
	request(n, "POST", "/api/v1/push", push)
	awaitRecords(t, n, 3)
	verifyLake(t, n, store, 3)
	stopNode(n, logs)

	n, logs = startNode()
	if got := request(n, "POST", "/api/v1/fetch", `{"entries":[{"queue":"orders"}]}`); !strings.Contains(got,
		`"payload":{"encrypted":"`) {
		t.Errorf("without the key fetch shows %s", got)
	}
	if got := request(n, "POST", "/api/v1/push", push); !strings.Contains(got, "encryption_required") {
		t.Errorf("without the key a push returns %s", got)
	}
	awaitStatusText(t, n, "this node has none: start this node with that QUEEN_ENCRYPTION_KEY")
	request(n, "POST", "/api/v1/push", `{"items":[{"queue":"plain","payload":2}]}`)
	awaitRecords(t, n, 1) // the other queue is still mirrored
	stopNode(n, logs)

	n, logs = startNode("QUEEN_ENCRYPTION_KEY=" + key)
	request(n, "POST", "/api/v1/push", push)
	awaitRecords(t, n, 3)
	verifyLake(t, n, store, 7)
	stopNode(n, logs)

	if text := transcript.String(); strings.Contains(text, key) || strings.Contains(text, "queen-secret-key") {
		t.Errorf("the key leaks in\n%s", text)
	}
	for _, secret := range []string{key, "hunter2"} {
		checkNotOnDisk(t, dir, secret)
	}
}

// verifyLake audits the lake against the broker.
func verifyLake(t *testing.T, n *Node, store *fakes3.Server, records int64) {
	t.Helper()
	var problems []string
	c, err := adminclient.New(brokerhttp.Options{Address: n.URL(), Transport: newClient().Transport})
	if err != nil {
		t.Fatal(err)
	}
	opts := audit.Options{Options: lake.Options{Prefix: "queen"}, Log: audit.NewLog(c)}
	summary, err := audit.Verify(t.Context(), fakeLakeStore{store}, opts,
		func(f lake.Problem) { problems = append(problems, f.String()) })
	if err != nil || len(problems) > 0 || summary.Records != records || summary.Compared != records {
		t.Errorf("%s, %v %q", summary, err, problems)
	}
}

// awaitStatusText waits until /status contains a text.
func awaitStatusText(t *testing.T, n *Node, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		_, status := doRequest(t, "GET", n.URL()+"/status", "")
		if strings.Contains(status, text) {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting for %q in the status: %s", text, status)
		case <-tick.C:
		}
	}
}

// checkNotOnDisk fails the test for each file below a directory that contains a text.
func checkNotOnDisk(t *testing.T, dir, secret string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		if strings.Contains(string(data), secret) {
			t.Errorf("%s contains %q", path, secret)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
