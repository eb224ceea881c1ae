package deploy

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"queen/test/harness"
)

// timeout limits each wait for a condition. The longest wait is for the replacement of three pods.
const timeout = 6 * time.Minute

// needTools skips a test unless make has installed the programs of tools.txt.
func needTools(t *testing.T) {
	t.Helper()
	if os.Getenv("QUEEN_TEST_DEPLOY") == "" {
		t.Skip("run by make deploy-files")
	}
}

// queenImage returns the image under test. It skips the test unless make has built an image.
func queenImage(t *testing.T) string {
	t.Helper()
	if os.Getenv("QUEEN_TEST_DEPLOY") != "all" {
		t.Skip("run by make deploy-test")
	}
	return os.Getenv("QUEEN_TEST_IMAGE")
}

// gatewayImage returns the S3 server of the compose file. The tests also use its shell.
func gatewayImage(t *testing.T) string {
	t.Helper()
	return regexp.MustCompile(`versity/versitygw:\S+`).FindString(readFile(t, "deploy/compose.yaml"))
}

func uniqueName() string { return "queen-test-" + strings.ToLower(rand.Text()[:8]) }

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

// writeFile writes a file in dir, and returns its path.
func writeFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	check(t, os.WriteFile(path, []byte(text), 0o644))
	return path
}

func withInput(cmd *exec.Cmd, text string) *exec.Cmd {
	cmd.Stdin = strings.NewReader(text)
	return cmd
}

// output runs a command that must succeed, and returns its standard output.
func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}

// expectFailure runs a command that must fail, and whose output must contain each of texts.
func expectFailure(t *testing.T, cmd *exec.Cmd, texts ...string) {
	t.Helper()
	out, err := cmd.CombinedOutput()
	for _, text := range texts {
		if err == nil || !strings.Contains(string(out), text) {
			t.Fatalf("%s: %v, want a failure with %q\n%s", cmd, err, text, out)
		}
	}
}

// waitOutput repeats a command until it succeeds with an output that contains text.
func waitOutput(t *testing.T, text string, command func() *exec.Cmd) {
	t.Helper()
	harness.Eventually(t, timeout, func() (bool, string) {
		cmd := command()
		out, err := cmd.CombinedOutput()
		if err == nil && strings.Contains(string(out), text) {
			return true, ""
		}
		<-time.After(time.Second) // these commands cost much CPU, which the brokers need
		return false, fmt.Sprintf("%s: %v, want %q\n%s", cmd, err, text, out)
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

// push stores one record in the queue "orders" of a broker without authentication.
func push(t *testing.T, url, id string) {
	t.Helper()
	pushItems(t, url, harness.Item{Queue: "orders", Partition: "cust-1", TxID: id, Payload: "{}"})
}

func pushItems(t *testing.T, url string, items ...harness.Item) {
	t.Helper()
	status, body := request(t, "POST", url+"/api/v1/push", "", string(harness.PushBody(items)))
	if status != http.StatusCreated {
		t.Fatalf("push: %d %s", status, body)
	}
}

// produce stores one record in a queue with a Kafka client.
func produce(t *testing.T, address, queue string, options ...kgo.Opt) {
	t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(address))...)
	check(t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	check(t, client.ProduceSync(ctx, &kgo.Record{Topic: queue, Value: []byte("{}")}).FirstErr())
}

// runner returns a command that runs queen in the container of a broker.
type runner func(args ...string) *exec.Cmd

// expectOnce checks that the JSON lines of records have each of the transaction ids, and none twice.
func expectOnce(t *testing.T, records string, ids ...string) {
	t.Helper()
	count := map[string]int{}
	for line := range strings.Lines(records) {
		var record struct{ TransactionID string }
		check(t, json.Unmarshal([]byte(line), &record))
		count[record.TransactionID]++
		if count[record.TransactionID] == 2 {
			t.Errorf("the record %s is there twice", record.TransactionID)
		}
	}
	for _, id := range ids {
		if count[id] == 0 {
			t.Errorf("the acknowledged record %s is missing", id)
		}
	}
}

// verifyLake checks that the lake matches the log, and has each of the transaction ids exactly once.
func verifyLake(t *testing.T, queen runner, broker string, ids ...string) {
	t.Helper()
	output(t, queen("sink", "flush", "--from=1s")) // the whole range would include the writes that a restore has undone
	output(t, queen("lake", "verify", "--broker", broker, "--wait", "2m"))
	expectOnce(t, output(t, queen("lake", "cat", "--queue", "orders")), ids...)
	t.Logf("the lake matches the log, and was searched for %d acknowledged records", len(ids))
}

// checkLog fails the test if a broker has warned about a variable that has no effect.
func checkLog(t *testing.T, logs *exec.Cmd) {
	t.Helper()
	out, err := logs.CombinedOutput()
	check(t, err)
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, "is ignored") || strings.Contains(line, "ignoring QUEEN") {
			t.Errorf("%s: %s", logs, line)
		}
	}
}
