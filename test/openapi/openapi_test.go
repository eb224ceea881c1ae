package openapi

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

func TestResponsesMatchDescription(t *testing.T) {
	f := startFuzzer(t)
	text, err := os.ReadFile(filepath.Join(f.bins.Root, "docs", "reference", "openapi.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	description := string(text)

	t.Run("a wrong description fails", func(t *testing.T) {
		wrong := strings.NewReplacer(
			"'201':", "'202':", // the status of a push
			" engine: {", " motor: {", // a field of /health and of other responses
			"required: [status, engine,", "required: [status,",
			"application/octet-stream", "application/zip", // the content type of a backup
		).Replace(description)
		out, err := f.run(t, wrong, f.broker, "--max-examples=1", "--phases=examples,fuzzing", "--mode=positive",
			"--include-operation-id-regex=^(push|getHealth|getBackup)$")

		for _, want := range []string{
			"Undocumented status code", "'engine' was unexpected", "Undocumented Content-Type",
		} {
			if err == nil || !strings.Contains(out, want) {
				t.Errorf("want the failure %q, got %v:\n%s", want, err, out)
			}
		}
	})

	// The control plane comes first, so that /status shows the sinks of tenants. Changes of
	// membership come last, because they can leave the cluster without a quorum.
	for _, part := range []struct{ name, url, filter string }{
		{name: "control plane", url: f.proxy, filter: "--include-tag=Control plane"},
		{name: "data", url: f.broker, filter: "--exclude-tag-regex=Control plane|Membership"},
		{name: "recovery", url: f.recovered, filter: "--include-operation-id=confirmCluster"},
		{name: "membership", url: f.broker, filter: "--include-tag=Membership"},
	} {
		t.Run(part.name, func(t *testing.T) {
			args := []string{part.filter, "--max-examples=" + cmp.Or(os.Getenv("EXAMPLES"), "50")}
			if seed := os.Getenv("SEED"); seed != "" {
				args = append(args, "--seed="+seed)
			}

			out, err := f.run(t, description, part.url, args...)
			t.Logf("\n%s", out)
			if err != nil {
				t.Error(err)
			}
		})
	}

	successes, err := os.ReadFile(f.successes)
	if err != nil {
		t.Fatal(err)
	}
	succeeded := strings.Fields(string(successes))
	operations := regexp.MustCompile(`operationId: (\w+)`).FindAllStringSubmatch(description, -1)
	t.Logf("%d successful requests to %d operations", len(succeeded), len(operations))
	for _, operation := range operations {
		if !slices.Contains(succeeded, operation[1]) {
			t.Errorf("%s never returned a 2xx: give it what it needs in hooks.py", operation[1])
		}
	}
}

// fuzzer runs Schemathesis against one node.
type fuzzer struct {
	bins          harness.Binaries
	broker, proxy string // URLs
	recovered     string // the URL of another broker, which is unconfirmed
	headers       map[string]string
	successes     string // a file to which hooks.py appends the operation ID of each 2xx response
	settings      []byte // JSON that is passed to hooks.py
}

// startFuzzer starts a cluster of one node. That node has authentication, a proxy, and a sink that
// has written a window. startFuzzer also starts a second node, which waits to be added to the
// cluster.
func startFuzzer(t *testing.T) *fuzzer {
	t.Helper()
	const secret = "a-secret-of-the-test-with-32-bytes"
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"role": "admin", "sub": "fuzzer"}).
		SignedString([]byte(secret))
	if err != nil {
		t.Fatal(err)
	}

	g := harness.StartGateway(t, t.TempDir(), "lake", "tenants")
	env := harness.SinkEnv(g.URL, "lake").With("QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "1000",
		"QUEEN_ENCRYPTION_KEY", strings.Repeat("ab", 32), "QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true")
	c := harness.NewCluster(t, env)
	port := fmt.Sprint(freeport.Reserve(t))

	// The example request of the operation unregisterSink needs a sink that is registered but does
	// not run. So the node first starts once with the sink "retired".
	c.Launch(1, "QUEEN_RAFT_PEERS", c.Peers(1), "QUEEN_S3_SINK", "retired", "QUEEN_S3_PREFIX", "retired",
		"QUEEN_S3_QUEUES", "unused").WaitHealthy(t)
	c.Stop(1)

	// The examples of moveSink and remirrorQueue need a sink with a commit, and a node that has another
	// prefix for that sink. The long TTL keeps the node's settings announced after it has stopped.
	archive := []string{"QUEEN_RAFT_PEERS", c.Peers(1), "QUEEN_S3_SINK", "archive", "QUEEN_S3_QUEUES", "clicks",
		"QUEEN_S3_INSTANCE", "archiver", "QUEEN_S3_LEASE_TTL_MS", "3600000", "QUEEN_S3_ICEBERG", "false"}
	b := c.Launch(1, append(archive, "QUEEN_S3_PREFIX", "old")...)
	b.WaitHealthy(t)
	if err := b.Push(harness.Item{Queue: "clicks", Partition: "p", Payload: `1`}); err != nil {
		t.Fatal(err)
	}
	b.WaitWindows(t, "clicks", 1, time.Minute)
	c.Stop(1)

	b = c.Launch(1, append(archive, "QUEEN_S3_PREFIX", "new")...)
	if _, err := b.WaitLine("mirrors nothing", time.Minute); err != nil {
		t.Fatal(err)
	}
	c.Stop(1)

	b = c.Launch(1, "QUEEN_RAFT_PEERS", c.Peers(1))
	b.WaitHealthy(t)
	if err := b.Push(harness.Item{Queue: "mirrored", Partition: "p", Payload: `{"order":0}`}); err != nil {
		t.Fatal(err)
	}
	b.WaitTable(t, "mirrored", 1, time.Minute)

	// The example of excludeQueue needs a paused queue.
	if err := b.Push(harness.Item{Queue: "users", Partition: "p", Payload: `1`}); err != nil {
		t.Fatal(err)
	}
	code, out := harness.RunCommand(t, "queue", "configure", "users", "sinkEnabled=false", "--broker", b.URL)
	if code != 0 {
		t.Fatal(out)
	}

	// Restart with authentication. It was off until now, because the harness sends no token.
	c.Stop(1)
	b = c.Launch(1, "QUEEN_RAFT_PEERS", c.Peers(1), "JWT_ENABLED", "true", "JWT_SECRET", secret,
		"QUEEN_PROXY_EMBEDDED", "true", "QUEEN_PROXY_PORT", port, "QUEEN_PROXY_CP_TOKEN", secret)
	b.WaitHealthy(t)
	c.Launch(2, "QUEEN_RAFT_PEERS", c.Peers(1, 2), "QUEEN_RAFT_JOIN", "true", "QUEEN_S3_EMBEDDED", "false")

	// Only a cluster that was restored or recovered accepts the operation confirmCluster.
	other := harness.StartBroker(t, t.TempDir(), nil)
	if err := other.Push(harness.Item{Queue: "clicks", Partition: "p", Payload: `1`}); err != nil {
		t.Fatal(err)
	}
	other.Kill()
	other = harness.StartBroker(t, other.Dir,
		harness.Env{"QUEEN_RAFT_FORCE_RECOVER": "1", "JWT_ENABLED": "true", "JWT_SECRET": secret})

	f := &fuzzer{
		recovered: other.URL,
		bins:      bins,
		broker:    b.URL,
		proxy:     "http://127.0.0.1:" + port,
		headers:   map[string]string{"Authorization": "Bearer " + token, "X-Queen-Cp-Token": secret},
		successes: filepath.Join(t.TempDir(), "successes"),
	}
	f.settings, err = json.Marshal(map[string]any{
		"broker":    f.broker,
		"proxy":     f.proxy,
		"headers":   f.headers,
		"successes": f.successes,
		"learner":   map[string]any{"id": 2, "raft": c.Env(2)["QUEEN_RAFT_LISTEN"], "http": "127.0.0.1:2"},
		"sink": map[string]any{
			"endpoint": g.URL, "region": "us-east-1", "bucket": "tenants", "pathStyle": true, "queues": "*",
			"accessKey": harness.AccessKey, "secretKey": harness.SecretKey,
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// run returns the report of Schemathesis, and an error if a check has failed.
func (f *fuzzer) run(t *testing.T, description, url string, args ...string) (string, error) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "openapi.yaml"), []byte(description), 0o600); err != nil {
		t.Fatal(err)
	}
	here := filepath.Join(f.bins.Root, "test", "openapi")
	cmd := exec.Command(f.bins.Python, "-B", "-m", "schemathesis.cli", "--no-color",
		"--config-file", filepath.Join(here, "schemathesis.toml"), "run", "openapi.yaml", "--url", url)
	cmd.Args = append(cmd.Args, args...)
	for name, value := range f.headers {
		cmd.Args = append(cmd.Args, "--header", name+": "+value)
	}
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "SCHEMATHESIS_HOOKS="+filepath.Join(here, "hooks.py"),
		"QUEEN_TEST_OPENAPI="+string(f.settings))
	out, err := cmd.CombinedOutput()
	return string(out), err
}
