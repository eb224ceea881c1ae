package e2e

import (
	"encoding/json"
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

// The tests in this file check that no loss is silent: from the moment that a sink is configured,
// every acknowledged record is in the lake or listed as lost.

// retentionRounds is long enough for a retention of one second to run twice.
const retentionRounds = 12 * time.Second

// coverEnv returns the settings of a sink that mirrors all queues and starts at "latest", so that
// only its registration keeps it from skipping records.
func coverEnv(endpoint string) harness.Env {
	return quickSinkEnv(endpoint).
		With("QUEEN_S3_START", "latest", "QUEEN_S3_QUEUES", "*", "QUEEN_S3_LEASE_TTL_MS", "3000")
}

func numberedItems(queue string, n int) (items []harness.Item) {
	for i := range n {
		items = append(items, harness.Item{Queue: queue, Partition: fmt.Sprint("p", i%2), Payload: fmt.Sprint(i)})
	}
	return items
}

func pushRecords(t *testing.T, b *harness.Broker, queue string, n int) {
	t.Helper()
	if err := b.Push(numberedItems(queue, n)...); err != nil {
		t.Fatal(err)
	}
}

func shortRetention(queue string) string {
	return fmt.Sprintf(`{"queue":%q,"options":{"retentionEnabled":true,"retentionSeconds":1}}`, queue)
}

// countInLake returns how many records the manifests of a queue list as mirrored and as lost.
func countInLake(t *testing.T, lake, queue string) (mirrored, lost int64) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(lake, "queen/_queen/tenant=*", "queue="+queue, "windows/*.json"))
	if err != nil {
		t.Fatal(err)
	}

	for _, path := range paths {
		var manifest struct {
			Records int64
			Lost    []struct{ From, To int64 }
		}
		text, err := os.ReadFile(path)
		if err == nil {
			err = json.Unmarshal(text, &manifest)
		}
		if err != nil {
			t.Fatal(err)
		}

		mirrored += manifest.Records
		for _, r := range manifest.Lost {
			lost += r.To - r.From + 1
		}
	}
	return mirrored, lost
}

func waitForCounts(t *testing.T, lake, queue string, mirrored, lost int64) {
	t.Helper()
	harness.Eventually(t, 90*time.Second, func() (bool, string) {
		gotMirrored, gotLost := countInLake(t, lake, queue)
		return gotMirrored == mirrored && gotLost == lost,
			fmt.Sprintf("%s: %d records are mirrored and %d lost, want %d and %d",
				queue, gotMirrored, gotLost, mirrored, lost)
	})
}

func waitForRemoval(t *testing.T, b *harness.Broker, sink string) {
	t.Helper()
	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		return b.Count("sink="+sink+" records=") > 0, "no records were removed before sink " + sink + " read them"
	})
}

func TestWrongSecretSkipsNothing(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	dir := t.TempDir()
	b := harness.StartBroker(t, dir, nil)
	pushRecords(t, b, "orders", 7) // skipped, because they are older than the sink
	expectCleanExit(t, b)

	b = harness.StartBroker(t, dir, coverEnv(g.URL).With("QUEEN_S3_SECRET_KEY", "mistyped-secret"))
	pushRecords(t, b, "orders", 120)
	pushRecords(t, b, "new", 5)
	waitForText(t, b, "/status", "SignatureDoesNotMatch")
	expectCleanExit(t, b)

	b = harness.StartBroker(t, dir, coverEnv(g.URL))
	pushRecords(t, b, "orders", 1)
	waitForCounts(t, g.Lake("lake"), "orders", 121, 0)
	waitForCounts(t, g.Lake("lake"), "new", 5, 0)
	waitForText(t, b, "/metrics/prometheus", `queen_s3_records_lost_total{queue="orders"} 0`)
}

// The restart also adds a queue, so for a while the nodes have different settings.
func TestRollingRestartAfterWrongSecretSkipsNothing(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	env := coverEnv(g.URL).With("QUEEN_S3_QUEUES", "orders", "QUEEN_S3_SECRET_KEY", "mistyped-secret")
	c := harness.StartCluster(t, env)
	pushRecords(t, c.Nodes[1], "orders", 100)

	for id := 1; id <= 3; id++ {
		c.Stop(id)
		if id == 1 {
			// These records are skipped, because no node mirrors "clicks" yet. Node 1 must skip
			// them too, although it is down and has not seen them.
			pushRecords(t, c.Nodes[2], "clicks", 100)
		}

		c.Launch(id, "QUEEN_S3_SECRET_KEY", harness.SecretKey, "QUEEN_S3_QUEUES", "orders,clicks").WaitHealthy(t)
		pushRecords(t, c.Nodes[id], "orders", 10)
		pushRecords(t, c.Nodes[id], "clicks", 10)
	}

	waitForCounts(t, g.Lake("lake"), "orders", 130, 0)
	waitForCounts(t, g.Lake("lake"), "clicks", 30, 0)
}

func TestRetentionWaitsUntilTheSinkFindsANewQueue(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	b := harness.StartBroker(t, t.TempDir(), coverEnv(g.URL).With("QUEEN_S3_DISCOVERY_INTERVAL_MS", "2000"))
	waitForText(t, b, "/status", `"reachable":true`)
	time.Sleep(time.Second) // the sink has listed the queues, and does so again in 20 s
	requestOK(t, b, "POST", "/api/v1/configure", shortRetention("new"))
	pushRecords(t, b, "new", 89)
	waitForCounts(t, g.Lake("lake"), "new", 89, 0)
}

func TestRetentionWaitsWhileAllWorkersWaitForTheBucket(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	b := harness.StartBroker(t, t.TempDir(), coverEnv(proxy.URL).With("QUEEN_S3_LEASE_TTL_MS", ""))
	busy := onePerQueue("busy", 140)
	pushWithin(t, b, time.Minute, busy...)
	for _, item := range busy {
		waitForCounts(t, g.Lake("lake"), item.Queue, 1, 0)
	}
	proxy.SetFault(harness.Down)
	pushWithin(t, b, time.Minute, onePerQueue("busy", 140)...)
	time.Sleep(5 * time.Second) // wait until the busy queues have taken all workers
	requestOK(t, b, "POST", "/api/v1/configure", shortRetention("new"))
	pushRecords(t, b, "new", 217)
	time.Sleep(retentionRounds)
	proxy.SetFault(nil)
	waitForCounts(t, g.Lake("lake"), "new", 217, 0)
}

func TestDeleteWaitsForTheLakeOrListsTheLoss(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	lake := g.Lake("lake")
	proxy := harness.StartProxy(t, g.URL)
	defaults := harness.SinkEnv(proxy.URL, "lake").
		With("QUEEN_S3_START", "", "QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "")
	b := harness.StartBroker(t, t.TempDir(), defaults)
	deleteQueue := func(queue, want string, flags ...string) {
		t.Helper()
		args := append([]string{"queue", "delete", queue, "--yes", "--broker", b.URL}, flags...)
		code, out := harness.RunCommand(t, args...)
		if code != 0 || out != "deleted queue "+queue+want {
			t.Fatalf("exit code %d:\n%s", code, out)
		}
	}
	const stays = ": its lake stays\n"
	const lost = " record(s) were not mirrored by sink \"default\": the status reports them as lost\n"

	pushRecords(t, b, "orders", 100)
	deleteQueue("orders", stays)
	if mirrored, _ := countInLake(t, lake, "orders"); mirrored != 100 {
		t.Fatalf("%d of 100 records are in the lake after the delete", mirrored)
	}
	pushRecords(t, b, "orders", 1)
	deleteQueue("orders", stays)
	waitForCounts(t, lake, "orders", 101, 0)

	pushRecords(t, b, "brief", 5)
	deleteQueue("brief", "\n5"+lost, "--no-wait")
	waitForCounts(t, lake, "brief", 0, 5)
	waitForText(t, b, "/metrics/prometheus", `queen_s3_records_lost_total{queue="brief"} 5`)
	for key := range harness.Keys(t, lake) {
		if strings.Contains(key, "queue=brief/") && !strings.Contains(key, "/_queen/") {
			t.Errorf("a window without records has the object %s", key)
		}
	}

	proxy.SetFault(harness.Down)
	pushRecords(t, b, "orders", 3)
	expectCommand(t, b, 1, "queue delete orders --yes", "was not deleted", "queen queue delete orders --no-wait")
	deleteQueue("orders", stays+"3"+lost, "--no-wait")
	code, out := harness.RunCommand(t, "lake", "verify", lake, "--broker", b.URL, "--wait", "1s")
	if code != 1 || !strings.Contains(out, "has 3 records not mirrored yet") {
		t.Errorf("before the loss is listed, verify exits with code %d:\n%s", code, out)
	}
	proxy.SetFault(nil)
	mustRunCommand(t, "lake", "verify", lake, "--broker", b.URL, "--wait", "2m")
	waitForCounts(t, lake, "orders", 101, 3)
	harness.MustBeClean(t, lake, b.URL)
}

func TestDeleteCountsALossWhileANodeAndTheBucketAreDown(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	proxy := harness.StartProxy(t, g.URL)
	proxy.SetFault(harness.Down)
	c := harness.StartCluster(t, coverEnv(proxy.URL))
	c.Stop(3)
	b := c.Nodes[1]
	pushRecords(t, b, "orders", 100)
	if status, out, err := b.Do("GET", "/api/v1/pop/queue/orders", nil); status != http.StatusOK {
		t.Errorf("pop: %d %s %v", status, out, err)
	}

	code, out := harness.RunCommand(t, "queue", "delete", "orders", "--yes", "--no-wait", "--broker", b.URL)
	if code != 0 || !strings.Contains(out, "100 record(s) were not mirrored") {
		t.Fatalf("the delete exits with code %d:\n%s", code, out)
	}
	proxy.SetFault(nil)
	waitForCounts(t, g.Lake("lake"), "orders", 0, 100)
}

// In a cluster, the node that gets the delete may not be the owner of the queue.
func TestDeleteOnAnyNodeWaitsForTheOwner(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	c := harness.StartCluster(t, coverEnv(g.URL).With("QUEEN_S3_MAX_WINDOW_MS", ""))
	for id, b := range c.Nodes {
		queue := fmt.Sprint("q", id)
		pushRecords(t, c.Nodes[1], queue, 10)
		out := requestOK(t, b, "DELETE", "/api/v1/resources/queues/"+queue, "")
		if mirrored, _ := countInLake(t, g.Lake("lake"), queue); mirrored != 10 || strings.Contains(out, "lost") {
			t.Errorf("node %d: %d of 10 records are in the lake after %s", id, mirrored, out)
		}
	}
}

// startTenantNode starts a single node with the proxy and the control plane.
func startTenantNode(t *testing.T) (*tenantCell, *harness.Broker) {
	c := &tenantCell{t: t}
	c.ports[1] = freeport.Reserve(t)
	return c, harness.StartBroker(t, t.TempDir(), tenantNodeEnv(c.ports[1]))
}

func tenantNodeEnv(proxyPort int) harness.Env {
	return harness.Env{
		"QUEEN_PROXY_EMBEDDED": "true", "QUEEN_S3_EMBEDDED": "true", "QUEEN_PROXY_SHARED_HOSTS": "127.0.0.1",
		"QUEEN_PROXY_CP_TOKEN": walkthroughToken, "QUEEN_ENCRYPTION_KEY": strings.Repeat("ab", 32),
		"QUEEN_S3_SAFE_GUARD_MS": "100", "QUEEN_S3_DISCOVERY_INTERVAL_MS": "100",
		"QUEEN_PROXY_PORT": fmt.Sprint(proxyPort),
	}
}

func TestDisabledTenantSinkCoversNewQueuesUntilItIsDeleted(t *testing.T) {
	t.Parallel()
	c, b := startTenantNode(t)
	acme := c.provision("acme", "jsonl")
	call := func(method, path, body string) string {
		t.Helper()
		status, out := c.call(1, method, path, body, http.Header{"Authorization": {"Bearer " + acme.key}})
		if status/100 != 2 {
			t.Fatalf("%s %s: %d %s", method, path, status, out)
		}
		return out
	}

	c.control("PUT", "clusters/acme/s3", fmt.Sprintf(`{"enabled":false,"endpoint":%q,"region":"us-east-1",`+
		`"pathStyle":true,"bucket":"acme","accessKey":"acme","queues":"*","maxWindowMs":1000}`, acme.store.URL))
	harness.Eventually(t, time.Minute, func() (bool, string) {
		out := requestOK(t, b, "GET", "/status", "")
		return !strings.Contains(out, acme.uuid), out
	})

	call("POST", "/api/v1/configure", `{"queue":"new","options":{"maxWaitTimeSeconds":1}}`)
	call("POST", "/api/v1/push", string(harness.PushBody(numberedItems("new", 20))))
	waitForRemoval(t, b, "default")
	acme.putSink("hidden-acme")
	waitForCounts(t, acme.store.Lake("acme"), "new", 0, 20) // the loss is listed although no record follows

	// Change the sink to mirror only "new", but name a bucket that does not exist. The old settings
	// stay in use, so the sink must still mirror the queue "brief".
	narrower := `{"endpoint":%q,"region":"us-east-1","pathStyle":true,"bucket":%q,"accessKey":"acme","queues":"new"}`
	c.control("PUT", "clusters/acme/s3", fmt.Sprintf(narrower, acme.store.URL, "no-such-bucket"))
	waitForText(t, b, "/status", "the previous ones stay in use")
	call("POST", "/api/v1/push", string(harness.PushBody(numberedItems("brief", 6))))
	call("DELETE", "/api/v1/resources/queues/brief", "")
	waitForCounts(t, acme.store.Lake("acme"), "brief", 6, 0)

	c.control("PUT", "clusters/acme/s3", fmt.Sprintf(narrower, acme.store.URL, "acme"))
	harness.Eventually(t, time.Minute, func() (bool, string) {
		out := call("GET", "/api/v1/sinks", "")
		return !strings.Contains(out, `"all":true`), out
	})

	c.control("DELETE", "clusters/acme/s3", "")
	if out := call("GET", "/api/v1/sinks", ""); strings.TrimSpace(out) != `{"sinks":[]}` {
		t.Errorf("after the DELETE: %s", out)
	}
}

func TestOperatorUnregistersASinkThatIsGone(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	dir := t.TempDir()
	b := harness.StartBroker(t, dir, coverEnv(g.URL))
	run := func(wantCode int, want string, args ...string) {
		t.Helper()
		code, out := harness.RunCommand(t, append(args, "--broker", b.URL)...)
		if code != wantCode || !strings.Contains(out, want) {
			t.Fatalf("%q: exit code %d, want %d and %q in:\n%s", args, code, wantCode, want, out)
		}
	}
	run(0, "s3://lake/queen", "sink", "list")
	run(1, "in the settings of this node", "sink", "unregister", "default")
	expectCleanExit(t, b)

	b = harness.StartBroker(t, dir, coverEnv(g.URL).With("QUEEN_S3_QUEUES", "orders"))
	expectLine(t, b.Process, "queen sink unregister", "queue=*")
	run(1, "in the settings of this node", "sink", "unregister", "default", "--queue", "orders")
	run(0, "orders", "sink", "unregister", "default", "--queue", "*")
	run(1, "no such sink or queue", "sink", "unregister", "default", "--queue", "*")
	expectCleanExit(t, b)

	b = harness.StartBroker(t, dir, nil)
	pushRecords(t, b, "orders", 1)
	run(1, `the lake lacks records of 1 queue(s)`, "sink", "unregister", "default")
	run(0, "no sink is registered", "sink", "unregister", "default", "--abandon")
	if out := requestOK(t, b, "DELETE", "/api/v1/resources/queues/orders", ""); strings.Contains(out, "lost") {
		t.Errorf("the delete reports a loss: %s", out)
	}
}

func TestSinkThatStillRunsOnAnotherNodeStaysRegistered(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	c := harness.StartCluster(t, coverEnv(g.URL))
	c.Stop(1)
	c.Launch(1, "QUEEN_S3_QUEUES", "orders").WaitHealthy(t)
	mustRunCommand(t, "sink", "unregister", "default", "--queue", "*", "--broker", c.Nodes[1].URL)
	waitForText(t, c.Nodes[1], "/api/v1/sinks", `"all":true`)
}

func TestOpenWindowOfADeletedQueueIsPendingUntilItIsMirrored(t *testing.T) {
	t.Parallel()
	g := harness.StartGateway(t, t.TempDir(), "lake")
	lake := g.Lake("lake")
	proxy := harness.StartProxy(t, g.URL)
	dir := t.TempDir()
	b := harness.StartBroker(t, dir, coverEnv(proxy.URL))
	pushRecords(t, b, "orders", 10)
	b.WaitWindows(t, "orders", 1, time.Minute)

	proxy.SetFault(harness.OnlyUploads(harness.Reject(http.StatusServiceUnavailable, "SlowDown", "", nil)))
	pushRecords(t, b, "orders", 20)
	waitForText(t, b, "/api/v1/kv/queen-s3/s3:default:orders:intent", `"k":2`)

	out := requestOK(t, b, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	if !strings.Contains(out, `"pending":[{"sink":"default","records":20}]`) {
		t.Errorf("the delete does not report the open window: %s", out)
	}
	code, out := harness.RunCommand(t, "lake", "verify", lake, "--broker", b.URL, "--wait", "1s")
	if code != 1 || !strings.Contains(out, "has 20 records not mirrored yet") {
		t.Errorf("verify exits with code %d:\n%s", code, out)
	}
	b.Kill()

	proxy.SetFault(nil)
	harness.StartBroker(t, dir, coverEnv(proxy.URL))
	waitForCounts(t, lake, "orders", 30, 0)
}
