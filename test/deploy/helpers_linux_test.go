package deploy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/test/harness"
)

// timeout limits each wait for a condition.
const timeout = 3 * time.Minute

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func repoPath(name string) string { return filepath.Join("../..", name) }

// tool returns the path of a program from tools.txt.
func tool(name string) string { return repoPath("bin/deploy-tools/bin/" + name) }

// readFile reads a file of the repository.
func readFile(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(repoPath(name))
	check(t, err)
	return string(data)
}

func writeFile(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	check(t, os.MkdirAll(filepath.Dir(path), 0o755))
	check(t, os.WriteFile(path, []byte(text), mode))
}

// output runs a command that must succeed, and returns its standard output.
func output(t *testing.T, cmd *exec.Cmd) []byte {
	t.Helper()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return out
}

// waitSuccess repeats a command until it succeeds.
func waitSuccess(t *testing.T, command func(...string) *exec.Cmd, args ...string) {
	t.Helper()
	harness.Eventually(t, timeout, func() (bool, string) {
		out, err := command(args...).CombinedOutput()
		return err == nil, fmt.Sprintf("%v: %v\n%s", args, err, out)
	})
}

// request returns the status and body of a response, or 0 and the error. token may be empty.
func request(t *testing.T, method, url, token, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	check(t, err)
	req.Header.Set("Content-Type", "application/json")
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	out, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(out)
}

// waitStatus waits until GET url returns the status want. It fails at once if server exits.
func waitStatus(t *testing.T, server *harness.Process, url string, want int) {
	t.Helper()
	harness.Eventually(t, timeout, func() (bool, string) {
		select {
		case <-server.Done():
			t.Fatalf("the server of %s has exited", url)
		default:
		}
		status, body := request(t, "GET", url, "", "")
		return status == want, fmt.Sprintf("GET %s: %d %s, want %d", url, status, body, want)
	})
}

// push stores one record in the queue "orders". It retries during an election.
func push(t *testing.T, url, token, id string) {
	t.Helper()
	items := harness.PushBody([]harness.Item{{Queue: "orders", Partition: "cust-1", TxID: id, Payload: "{}"}})
	harness.Eventually(t, timeout, func() (bool, string) {
		status, body := request(t, "POST", url+"/api/v1/push", token, string(items))
		if status != http.StatusCreated && status != http.StatusServiceUnavailable {
			t.Fatalf("push: %d %s", status, body)
		}
		return status == http.StatusCreated, body
	})
}

// produce stores one record in the queue "orders" with a Kafka client.
func produce(t *testing.T, address string, options ...kgo.Opt) {
	t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(address))...)
	check(t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	check(t, client.ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte("{}")}).FirstErr())
}

// verifyLake waits until the lake has the given number of records and matches the log. It runs
// `queen lake` in the broker's container, as docs/deploy.md does.
func verifyLake(t *testing.T, c *container, records int, flags ...string) {
	t.Helper()
	harness.Eventually(t, timeout, func() (bool, string) {
		out, err := c.command("queen", "lake", "cat", "s3://lake").CombinedOutput()
		return err == nil && strings.Count(string(out), `"transactionId"`) == records, string(out)
	})
	verify := []string{"queen", "lake", "verify", "s3://lake", "--broker", "http://localhost:6632"}
	waitSuccess(t, c.command, append(verify, flags...)...)
}

// checkSettings fails the test if a running broker has warned about an unknown variable.
func checkSettings(t *testing.T, c *container) {
	t.Helper()
	for _, line := range c.process.Lines() {
		if strings.Contains(line, "is ignored") {
			t.Errorf("%s: %s", c.name, line)
		}
	}
}
