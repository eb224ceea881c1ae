package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// The tests in this file check that a sink's name and its lake belong together.

// expectCommand runs a command against a broker until it has the exit code and prints the texts.
func expectCommand(t *testing.T, b *harness.Broker, wantCode int, command string, texts ...string) {
	t.Helper()
	harness.Eventually(t, time.Minute, func() (bool, string) {
		code, out := harness.RunCommand(t, append(strings.Fields(command), "--broker", b.URL)...)
		ok := code == wantCode
		for _, text := range texts {
			ok = ok && strings.Contains(out, text)
		}
		return ok, fmt.Sprintf("queen %s: exit code %d, want %d and %q in:\n%s", command, code, wantCode, texts, out)
	})
}

func TestNodeWithAnotherPrefixOrNameMirrorsNothing(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	lake := g.Lake("lake")
	c := harness.StartCluster(t, coverEnv(g.URL))

	for round, wrong := range [][]string{
		{"QUEEN_S3_PREFIX", "staging"}, // before the first commit
		{"QUEEN_S3_PREFIX", "staging"},
		{"QUEEN_S3_SINK", "staging"},
	} {
		c.Stop(3)
		b := c.Launch(3, wrong...)
		b.WaitHealthy(t)

		for i := range 6 {
			pushRecords(t, b, fmt.Sprint("q", i), 10)
		}
		for i := range 6 {
			waitForCounts(t, lake, fmt.Sprint("q", i), int64(10*(round+1)), 0)
		}
		expectCommand(t, c.Nodes[1], 1, "status", "staging", "s3://lake/queen", "copies nothing to the bucket")
	}
	if _, err := os.Stat(filepath.Join(lake, "staging")); err == nil {
		t.Error("the node has written to its own prefix")
	}

	c.Stop(3)
	c.Launch(3).WaitHealthy(t)
	expectCommand(t, c.Nodes[1], 0, "status", "Healthy")
	harness.MustBeClean(t, lake, c.Nodes[1].URL)
}

func TestCorrectedPrefixGetsTheOpenWindow(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	denied := harness.Reject(http.StatusForbidden, "AccessDenied", "", nil)
	proxy.SetFault(harness.OnlyKeysWith("/team/", harness.OnlyUploads(denied)))
	b := harness.StartBroker(t, t.TempDir(), coverEnv(proxy.URL).With("QUEEN_S3_PREFIX", "team"))
	pushRecords(t, b, "orders", 20)
	waitForText(t, b, "/api/v1/kv/queen-s3/s3:default:orders:intent", `"prefix":"team"`)
	b.Kill()

	b = harness.StartBroker(t, b.Dir, coverEnv(proxy.URL))
	waitForCounts(t, g.Lake("lake"), "orders", 20, 0)
	harness.MustBeClean(t, g.Lake("lake"), b.URL)
}

func TestCorrectedEndpointAndNameKeepTheStartAndTheLosses(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	nowhere := fmt.Sprint("http://127.0.0.1:", freeport.Reserve(t))
	b := harness.StartBroker(t, t.TempDir(), coverEnv(nowhere).With("QUEEN_S3_SINK", "mistyped"))
	pushRecords(t, b, "orders", 7)
	requestOK(t, b, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	pushRecords(t, b, "orders", 100)
	expectCleanExit(t, b)

	b = harness.StartBroker(t, b.Dir, coverEnv(g.URL))
	pushRecords(t, b, "orders", 1)
	waitForCounts(t, g.Lake("lake"), "orders", 101, 7)
	if _, out := harness.RunCommand(t, "sink", "list", "--broker", b.URL); strings.Contains(out, "mistyped") {
		t.Errorf("the old name is still registered:\n%s", out)
	}
}

func TestAnotherEndpointMustServeTheNewestManifest(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	b := harness.StartBroker(t, t.TempDir(), coverEnv(g.URL))
	pushRecords(t, b, "orders", 10)
	b.WaitWindows(t, "orders", 1, time.Minute)
	expectCleanExit(t, b)

	other := harness.StartGateway(t, t.TempDir(), "lake")
	b = harness.StartBroker(t, b.Dir, coverEnv(other.URL))
	pushRecords(t, b, "orders", 5)
	expectCommand(t, b, 1, "status", "does not serve the newest manifest", g.URL, other.URL)
	expectCleanExit(t, b)

	harness.StartBroker(t, b.Dir, coverEnv(harness.StartProxy(t, g.URL).URL))
	waitForCounts(t, g.Lake("lake"), "orders", 15, 0)
	if keys := harness.Keys(t, other.Lake("lake")); len(keys) > 0 {
		t.Errorf("the other store has %v", keys)
	}
}

func TestMoveAfterACommit(t *testing.T) {
	t.Parallel()
	for mode, want := range map[string]int64{"--continue": 1, "--again": 101} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			g := harness.StartGateway(t, t.TempDir(), "lake")
			lake := g.Lake("lake")
			env := coverEnv(g.URL).With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true")
			b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_S3_PREFIX", "mistyped"))
			pushRecords(t, b, "orders", 100)
			b.WaitTable(t, "orders", 1, time.Minute)
			expectCleanExit(t, b)

			b = harness.StartBroker(t, b.Dir, env)
			pushRecords(t, b, "orders", 1)
			expectCommand(t, b, 1, "status", "s3://lake/mistyped", "s3://lake/queen", "queen sink move")
			expectCommand(t, b, 64, "sink move default "+mode, "add --yes")
			if mirrored, _ := countInLake(t, lake, "orders"); mirrored > 0 {
				t.Fatalf("%d records were mirrored before the move", mirrored)
			}
			left := fmt.Sprintf("%d records only in s3://lake/mistyped", 101-want)
			expectCommand(t, b, 0, "sink move default --yes "+mode, left, "has moved")
			waitForCounts(t, lake, "orders", want, 0)
			b.WaitTable(t, "orders", 2, time.Minute)
			expectCommand(t, b, 0, "status", "Healthy")
			expectCommand(t, b, 0, "lake verify --prefix queen "+lake, "s3://lake/mistyped")
		})
	}
}

// This test follows "Mirror a queue again" in docs/reference/operations.md. It waits two minutes
// for late requests.
func TestQueueIsMirroredAgainInAnotherFormat(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	lake := g.Lake("lake")
	b := harness.StartBroker(t, t.TempDir(), coverEnv(g.URL))
	pushRecords(t, b, "orders", 7)
	requestOK(t, b, "DELETE", "/api/v1/resources/queues/orders", "")
	pushRecords(t, b, "orders", 100)
	waitForCounts(t, lake, "orders", 107, 0)
	expectCleanExit(t, b)

	b = harness.StartBroker(t, b.Dir, coverEnv(g.URL).With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true"))
	b.WaitTable(t, "orders", 2, time.Minute)
	expectCommand(t, b, 64, "sink remirror orders", "7 records only in the lake, and 100 to be mirrored again")
	_, out := harness.RunCommand(t, "sink", "remirror", "orders", "--yes", "--broker", b.URL)
	expectCommand(t, b, 0, "status", "is paused until it can be mirrored again")

	pushRecords(t, b, "orders", 1)
	pushRecords(t, b, "other", 3)
	waitForCounts(t, lake, "other", 3, 0)

	for _, word := range strings.Fields(out) {
		if dir, ok := strings.CutPrefix(word, "s3://lake/"); ok {
			if err := os.RemoveAll(filepath.Join(lake, dir)); err != nil {
				t.Fatal(err)
			}
		}
	}
	b.WaitTable(t, "orders", 3, 4*time.Minute)
	waitForCounts(t, lake, "orders", 101, 0)
	expectCommand(t, b, 0, "status", "Healthy")
	expectCommand(t, b, 0, "lake verify "+lake, "ok")
}

func TestTenantMovesWithAPutAndCannotRenameItsSink(t *testing.T) {
	t.Parallel()
	c, b := startTenantNode(t)
	acme := c.provision("acme", "jsonl")

	push := func(n int) {
		t.Helper()
		body := string(harness.PushBody(numberedItems("orders", n)))
		key := http.Header{"Authorization": {"Bearer " + acme.key}}
		if status, out := c.call(1, "POST", "/api/v1/push", body, key); status != 201 {
			t.Fatalf("push: %d %s", status, out)
		}
	}
	settings := func(sink, prefix string) string {
		return fmt.Sprintf(`{"endpoint":%q,"region":"us-east-1","pathStyle":true,"bucket":"acme","accessKey":"acme",`+
			`"queues":"*","maxWindowMs":200,"sink":%q,"prefix":%q}`, acme.store.URL, sink, prefix)
	}

	push(5)
	waitForCounts(t, acme.store.Lake("acme"), "orders", 5, 0)
	waitForText(t, b, "/status", `"windowsCommitted":1`)

	token := http.Header{"X-Queen-Cp-Token": {walkthroughToken}}
	for _, prefix := range []string{"queen", "other"} {
		status, out := c.call(1, "PUT", "/api/cp/clusters/acme/s3", settings("renamed", prefix), token)
		if status != 409 {
			t.Errorf("a rename got %d %s", status, out)
		}
	}

	c.control("PUT", "clusters/acme/s3", settings("default", "new/queen"))
	waitForText(t, b, "/status", `"prefix":"new/queen"`)
	push(3)
	waitForCounts(t, filepath.Join(acme.store.Lake("acme"), "new"), "orders", 3, 0)
}
