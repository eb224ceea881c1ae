package console

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/golang-jwt/jwt/v5"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// TestMain builds the programs once, and removes them afterwards.
func TestMain(m *testing.M) {
	bins, err := harness.Build()
	if err != nil {
		panic(err)
	}
	m.Run()
	if os.Getenv(harness.BinDirVar) == "" {
		os.RemoveAll(filepath.Dir(bins.Queen))
	}
}

// newLake starts an S3 server, and returns the settings of a sink with short windows.
func newLake(t *testing.T, queues string) (*harness.Gateway, harness.Env) {
	gateway := harness.StartGateway(t, t.TempDir(), "lake", "acme-lake")
	return gateway, harness.SinkEnv(gateway.URL, "lake").With("QUEEN_S3_QUEUES", queues,
		"QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "500", "QUEEN_S3_DISCOVERY_INTERVAL_MS", "200",
		"QUEEN_S3_LEASE_TTL_MS", "6000", "QUEEN_S3_SHUTDOWN_GRACE_MS", "5000")
}

func push(t *testing.T, b *harness.Broker, queue string, payloads ...string) {
	t.Helper()
	var items []harness.Item
	for _, payload := range payloads {
		items = append(items, harness.Item{Queue: queue, Partition: "cust-1", Payload: payload})
	}
	if err := b.Push(items...); err != nil {
		t.Fatal(err)
	}
}

// call sends a request that must succeed, and decodes its response. header is "Name: value" or "".
func call(t *testing.T, method, url, header, body string, response any) {
	t.Helper()
	req, _ := http.NewRequest(method, url, strings.NewReader(body))
	if name, value, ok := strings.Cut(header, ": "); ok {
		req.Header.Set(name, value)
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	if resp.StatusCode >= 300 || (response != nil && json.Unmarshal(text, response) != nil) {
		t.Fatalf("%s %s: %s %s", method, url, resp.Status, text)
	}
}

// expectStatus waits until `queen status` has this exit code and matches a regular expression.
func expectStatus(t *testing.T, b *harness.Broker, code int, pattern string) {
	t.Helper()
	harness.Eventually(t, patience, func() (bool, string) {
		got, out := harness.RunCommand(t, "status", "--broker", strings.TrimPrefix(b.URL, "http://"))
		if strings.Contains(out, harness.SecretKey) {
			t.Fatalf("queen status printed the secret key:\n%s", out)
		}
		return got == code && regexp.MustCompile(pattern).MatchString(out), fmt.Sprintf("exit code %d\n%s", got, out)
	})
}

// expectProblem waits until the console and `queen status` both report exactly one error, with this
// title and advice.
func expectProblem(p *page, b *harness.Broker, title, advice string) {
	p.t.Helper()
	p.expect(".problem.error", "^"+title+".*What to do:.*"+advice)
	p.expect("#health", "1 problem")
	expectStatus(p.t, b, 1, "(?s)^Unhealthy: 1 problem\n\nERROR: "+title+".*What to do:.*"+advice)
}

// runShell runs a command in a shell without any setting, and returns its output.
func runShell(t *testing.T, dir, command, input string) []byte {
	t.Helper()
	bins, _ := harness.Build()
	cmd := exec.Command("sh", "-ec", command)
	cmd.Dir = dir
	path := filepath.Dir(bins.Queen) + ":" + filepath.Dir(bins.Python) + ":/usr/bin:/bin"
	cmd.Env = []string{"PATH=" + path, "HOME=" + dir}
	cmd.Stdin = strings.NewReader(input)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s\n%s\n%v: %.1000s", command, input, err, &stderr)
	}
	return out
}

// followQuerySteps follows the two steps of a queue's page, in a shell without any setting. It returns the
// results of the two queries: the count, and the rows.
func followQuerySteps(p *page, gateway *harness.Gateway) (count int, rows []map[string]any) {
	p.t.Helper()
	p.expect("#sql", "<SECRET_KEY>.*queen lake ddl.*<SECRET_KEY>.*SELECT")
	dir := p.t.TempDir()
	steps := p.copied("#sql")
	if len(steps) != 2 {
		p.t.Fatalf("the buttons copy %q", steps)
	}
	keys := strings.NewReplacer("<ACCESS_KEY>", harness.AccessKey, "<SECRET_KEY>", harness.SecretKey)
	runShell(p.t, dir, keys.Replace(steps[0]), "")

	// The machine may lack DuckDB's extension for S3, so the view reads the S3 server's directory.
	file := filepath.Join(dir, "views.sql")
	views, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, []byte(strings.ReplaceAll(string(views), "s3://lake", gateway.Lake("lake"))), 0o600)
	}
	if err != nil {
		p.t.Fatal(err)
	}
	_, script, _ := strings.Cut(steps[1], ";\n")

	var counts []map[string]int
	script = strings.Replace(script, "SELECT * ", "SELECT * REPLACE (payload::VARCHAR AS payload) ", 1)
	out := runShell(p.t, dir, "duckdb -bail -json", script)
	results := json.NewDecoder(strings.NewReader(string(out)))
	if results.Decode(&counts) != nil || len(counts) != 1 || results.Decode(&rows) != nil {
		p.t.Fatalf("%s\n%.1000s", script, out)
	}
	return counts[0]["count_star()"], rows
}

// expectQuery checks that the steps of a queue's page return these payloads.
func expectQuery(p *page, gateway *harness.Gateway, payloads ...string) {
	p.t.Helper()
	count, rows := followQuerySteps(p, gateway)
	isSame := func(row map[string]any, payload string) bool {
		payload = strings.ReplaceAll(payload, `\ud83d`, `\ufffd`) // DuckDB rejects an unpaired surrogate
		return row["payload"] == payload || (row["payload"] == nil && payload == "null")
	}
	if count != len(payloads) || !slices.EqualFunc(rows, payloads, isSame) {
		p.t.Errorf("the count is %d, and the rows are %.100v", count, rows)
	}
}

func TestEmptyBroker(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	p := openPage(t, b.URL)
	p.expect("#welcome", "No queues yet .*queen push orders")
	p.expect("#nodes", `1 \(this one\) Leader`)
	p.expect("#sink", "No sink is set up")
	p.screenshot("empty")
	expectStatus(t, b, 0, "(?s)^Healthy.*No queues")

	push(t, b, "orders", "1")
	p.expect("#queues tbody", "^orders .* 1 .*Not mirrored")
	b.Kill()
	p.expect("#offline", "This node does not respond")
	p.expect("#health", "Disconnected")
	p.screenshot("disconnected")
}

// TestOrders follows one queue from the overview to its records, and runs the SQL from the queue's
// page.
func TestOrders(t *testing.T) {
	gateway, env := newLake(t, "orders")
	b := harness.StartBroker(t, dataDir(t), env)
	push(t, b, "orders", `{"id":9007199254740993,"total":42.00}`, `{"id":2}`, `{"id":3}`)
	var popped struct {
		Messages []struct{ PartitionID, TransactionID string }
	}
	call(t, "GET", b.URL+"/api/v1/pop/queue/orders?consumerGroup=billing&subscriptionMode=all&batch=1", "", "", &popped)
	call(t, "POST", b.URL+"/api/v1/ack", "", fmt.Sprintf(
		`{"consumerGroup":"billing","partitionId":%q,"transactionId":%q,"status":"dlq"}`,
		popped.Messages[0].PartitionID, popped.Messages[0].TransactionID), nil)

	p := openPage(t, b.URL)
	p.expect("#health", "Healthy")
	// The row has the depth, the disk bytes, the consumer lag, the dead letters, and what the lake has.
	p.expect("#queues tbody", `^orders \S+/s \S+/s 3 \S+ \S*B 2 1 3 \d+ B [\d.]+ s Mirroring Node 1$`)
	p.expectLine("#lag")
	p.activate("orders")
	p.activate("Consumers")
	p.expect("#groups tbody", "^billing 2 ")
	p.activate("Lake")
	p.expect("#windows tbody", `^Window 1 [\d: -]+ 3 \d+ B 1 0$`)
	p.expect("#mirror", "In the lake 3 records, "+p.text(`#windows [data-label="Size"]`)+"$")
	expectStatus(t, b, 0, `(?s)^Healthy.*\norders +\S+ +3 +\S+ \S*B +2 +1 +1 +(-|\d+ B/s) +\S+ +node 1 +collecting`)

	expectQuery(p, gateway, `{"id":9007199254740993,"total":42.00}`, `{"id":2}`, `{"id":3}`)

	p.activate("Window 1")
	p.expect("#records tbody", `^cust-1 0 .* \{"id":9007199254740993,"total":42.00\} cust-1 1 .*\{"id":3\}$`)
	p.expect("#manifest", `"queue": "orders", "k": 1,.*"sha256"`)
	p.screenshot("window")
}

// produce pushes to all the queues, and consumes from the first queue, until the test ends.
func produce(t *testing.T, b *harness.Broker, queues ...string) {
	done := make(chan struct{})
	t.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		for round := 0; t.Context().Err() == nil; round++ {
			var items []harness.Item
			for i, queue := range queues {
				for n := range (120 + 60*(round/25%3) + round%7*10) / (1 + 2*i) {
					items = append(items, harness.Item{Queue: queue, Partition: fmt.Sprint("cust-", n%12),
						Payload: fmt.Sprintf(`{"order":%d,"status":"paid","total":%d.50}`, round*1000+n, n)})
				}
			}

			_ = b.TryPush(items...) // pushes may fail, because the test stops nodes
			_, _, _ = b.Do("GET", "/api/v1/pop/queue/"+queues[0]+
				"?consumerGroup=billing&subscriptionMode=all&autoAck=true&batch=220&partitions=12", nil)
			time.Sleep(250 * time.Millisecond)
		}
	}()
}

func TestFlushHintIsShownWhileTheLakeIsEmpty(t *testing.T) {
	_, env := newLake(t, "*")
	env = env.With("QUEEN_S3_MAX_WINDOW_MS", "3600000", "QUEEN_S3_ALIGN", "none")
	b := harness.StartBroker(t, dataDir(t), env)
	push(t, b, "-it's $HOME", "1")
	p := openPage(t, b.URL)
	p.expect("#window-due code", `^queen sink flush --broker \S+$`)
	p.activate("-it's $HOME")
	p.expect("#window-due code", `^queen sink flush --broker \S+ -- `+regexp.QuoteMeta(`'-it'\''s $HOME'`)+"$")

	harness.RunCommand(t, "sink", "flush", "--broker", b.URL)
	p.expect(".tiles", "In the lake 1 ")
	push(t, b, "-it's $HOME", "2")
	p.eval(`setInterval(async () => (window.view = await (await fetch("api/v1/console/overview")).json()), 200)`)
	p.waitFor("window.view?.sinks[0].windowDueSeconds > 0")
	p.do(chromedp.Reload())
	p.expect("#window-due, .tiles dt", "^Depth .* Lake lag$")
	p.activate("Queen")
	p.expect("#window-due, .tiles dt", "^Queues .* Lake lag$")
}

func TestCluster(t *testing.T) {
	// A node's share is rounded up, so with four queues one node could be left without any.
	queues := []string{"orders", "page-views", "payments", "refunds", "shipments"}
	_, env := newLake(t, strings.Join(queues, ","))
	c := harness.StartCluster(t, env.With("QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_MAX_WINDOW_MS", "5000"))
	leader := c.Nodes[1].Membership(t).Leader
	self, other := leader%3+1, (leader+1)%3+1
	produce(t, c.Nodes[self], queues...)

	p := openPage(t, c.Nodes[self].URL)
	p.expect("#health", "Healthy")
	p.expect("#nodes tbody", fmt.Sprintf(`%d Leader`, leader))
	for id := range c.Nodes { // a follower shows the queues of every node
		p.expect("#queues tbody", fmt.Sprintf(`\d s Mirroring Node %d`, id))
		p.expect("#lag .u-legend", fmt.Sprint("Node ", id))
	}
	p.expect(".tiles", `Pushed [1-9][\d,.K]*/s Consumed [1-9]`)
	p.expectLine("#rates")
	p.expectLine("#mirror-rate")

	if os.Getenv("SCREENSHOTS") != "" {
		time.Sleep(time.Minute) // fills the charts
	}
	p.screenshot("healthy")

	p.activate("Dark theme")
	p.waitFor(`getComputedStyle(document.body).backgroundColor == "rgb(15, 17, 23)"`)
	p.activate("orders")
	p.activate("Lake")
	p.expect("#windows tbody", "Window 1")
	p.screenshot("queue-dark")

	p.do(chromedp.Reload())
	p.activate("Light theme") // the dark theme has survived the reload
	p.activate("Queen")

	p.do(chromedp.EmulateViewport(390, 800))
	p.expect("#nodes", "Leader")
	p.screenshot("narrow")
	p.do(chromedp.EmulateViewport(1280, 720))

	// A stopped node is harder to detect than a killed node, because its connections stay open.
	c.Nodes[leader].Signal(syscall.SIGSTOP)
	p.expect(".problem", fmt.Sprintf("^A node is down Node %d 2 of 3 voters", leader))
	p.expect("#nodes tbody", fmt.Sprintf(`%d Unreachable`, leader))
	p.expect("#queues tbody", fmt.Sprintf(`^(.*? Node [%d%d]){5}$`, self, other))
	p.screenshot("node-lost")
	expectStatus(t, c.Nodes[self], 0, "^Working, with 1 warning\n\nWARNING: A node is down")

	c.Nodes[leader].Kill()
	c.Nodes[other].Kill()
	expectProblem(p, c.Nodes[self], "The cluster has lost its quorum", "Start the missing nodes")
	p.screenshot("lost-quorum")

	c.Nodes[self].Kill() // a node that starts without a quorum never becomes ready
	alone := c.Launch(self)
	expectStatus(t, alone, 1, "The cluster has lost its quorum")
	expectStatus(t, c.Launch(other, "QUEEN_RAFT_TOKEN", "another-token-of-the-test"), 1, "reject this node's token")
	expectStatus(t, c.Launch(4, "QUEEN_RAFT_JOIN", "true", "QUEEN_RAFT_PEERS", c.Peers(4)), 1, "is not a member")
}

func TestBackfill(t *testing.T) {
	gateway, env := newLake(t, "orders")
	dir := dataDir(t)
	b := harness.StartBroker(t, dir, nil)
	for range 75 { // 22.5 MB of payload, which the log compresses to a fraction
		payload := fmt.Sprintf(`"%0*d"`, 298, rand.Uint64())
		push(t, b, "orders", slices.Repeat([]string{payload}, 1000)...)
	}
	b.Kill()

	proxy := harness.StartProxy(t, gateway.URL)
	proxy.SetFault(harness.OnlyUploads(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		time.Sleep(time.Second)
		next.ServeHTTP(w, r)
	}))
	b = harness.StartBroker(t, dir, env.With("QUEEN_S3_ENDPOINT", proxy.URL, "QUEEN_S3_TARGET_MB", "1",
		"QUEEN_S3_FETCH_CONCURRENCY", "1", "GOMAXPROCS", "2"))
	p := openPage(t, b.URL)
	p.expect(".backfill", `^Backfill [1-9]\d% [\d.]+ MB of about 22\.[456] MB of payload `+
		`About [^/]+ left · Fetch concurrency 1$`)
	p.expect("#queues tbody", `Backfill \d+%`)
	p.expect(".tiles", `Mirror rate [1-9][\d.]* [kM]B/s`)
	p.expect("#sink", `Fetch concurrency 1`)
	expectStatus(t, b, 0, `orders .* [kM]B/s .* backfill \d+% of 22\.[456] MB, \S+ left`)

	harness.RunCommand(t, "sink", "concurrency", "2", "--broker", b.URL)
	p.expectLine("#mirror-rate")
	p.waitFor(`/ [1-9].*B.s, concurrency 1 → 2$/.test(document.querySelector("#mirror-rate .chart").ariaLabel)`)
	p.screenshot("backfill")
	p.do(chromedp.EmulateViewport(390, 800))
	p.screenshot("backfill-narrow")
	p.do(chromedp.EmulateViewport(1280, 720))
	if strings.Contains(p.text("body"), "iB") {
		t.Errorf("the page has binary units: %s", p.text("body"))
	}

	proxy.SetFault(nil)
	p.expect(".backfill", "^$")
	p.activate("orders")
	p.activate("Lake")
	p.activate("Older")
	p.expect("#windows footer", `^\d+–\d+ of \d\d`)
	p.activate("Older")
	p.expect("#windows tbody", `Window 1 `)
}

func TestSkippedBacklogIsShown(t *testing.T) {
	_, env := newLake(t, "orders")
	dir := dataDir(t)
	b := harness.StartBroker(t, dir, nil)
	push(t, b, "orders", "1")
	b.Kill()
	b = harness.StartBroker(t, dir, env.With("QUEEN_S3_START", "latest"))
	openPage(t, b.URL+"/#/lake?queue=orders").expect("#mirror", `Not mirrored Records before .* \(start: latest\)`)
}

func TestBucketDown(t *testing.T) {
	gateway, env := newLake(t, "orders")
	b := harness.StartBroker(t, dataDir(t), env)
	push(t, b, "orders", "1")
	b.WaitWindows(t, "orders", 1, patience)
	gateway.Kill()
	push(t, b, "orders", "2")

	p := openPage(t, b.URL)
	expectProblem(p, b, "The bucket is unreachable", "can be reached from here")
	p.screenshot("bucket-down")
	p.activate("orders")
	p.expect(".problem", "^The bucket is unreachable")
	p.activate("Lake")
	p.expect("#windows", "the bucket did not respond")
	p.screenshot("bucket-down-queue")
	// The probe reports the outage at once, while the queue's upload is still being retried.
	harness.Eventually(t, patience, func() (bool, string) {
		status, err := b.QueueStatus("orders")
		return status.LastError != nil, fmt.Sprintf("the queue has no error: %+v, %v", status, err)
	})

	gateway.SetAccount(t, harness.AccessKey, harness.SecretKey)
	p.expect("#windows tbody", "^Window 2 ")
	p.expect("#health", "Healthy")
	p.expect(".problem", "^Last error: Bucket unreachable")
	p.screenshot("recovered")
}

func TestCauses(t *testing.T) {
	gateway, env := newLake(t, "orders")
	first := harness.StartBroker(t, dataDir(t), env)
	push(t, first, "orders", "1")
	first.WaitWindows(t, "orders", 1, patience)
	first.Kill()

	p := openPage(t, "about:blank")
	for _, c := range []struct {
		name          string
		settings      []string
		title, advice string
	}{
		{"wrong-secret", []string{"QUEEN_S3_SECRET_KEY", harness.SecretKey + "-wrong"},
			"The bucket rejects the credentials", "secret key is wrong.*QUEEN_S3_SECRET_KEY"},
		{"missing-bucket", []string{"QUEEN_S3_BUCKET", "typo"},
			"The bucket does not exist", `no bucket "typo" at ` + gateway.URL},
		{"wrong-region", []string{"QUEEN_S3_REGION", "eu-west-1"},
			"The bucket is in another region", "QUEEN_S3_REGION"},
		{"disk-full", []string{"QUEEN_DISK_RESERVE_MB", "2000000000", "QUEEN_S3_EMBEDDED", ""},
			"The disk is full", "remove old records from the largest queues"},
		{"sink-unconfirmed", nil, "A new sink has found data in its lake", "queen cluster confirm"},
	} {
		b := harness.StartBroker(t, dataDir(t), env.With(c.settings...))
		// Ignore the error, because the push fails in the case "disk-full".
		_ = b.Push(harness.Item{Queue: "orders", Partition: "p", Payload: "1"})

		p.do(chromedp.Navigate(b.URL))
		expectProblem(p, b, c.title, c.advice)
		p.screenshot(c.name)
		if strings.Contains(p.text("body"), harness.SecretKey) {
			t.Errorf("%s: the page shows the secret key", c.name)
		}
		b.Kill()
	}
}

func TestIcebergTable(t *testing.T) {
	gateway, env := newLake(t, "orders")
	dir := dataDir(t)
	b := harness.StartBroker(t, dir, env)
	push(t, b, "orders", "1", "2") // mirrored as JSONL, which an Iceberg table cannot include
	b.WaitWindows(t, "orders", 1, patience)
	b.Kill()

	proxy := harness.StartProxy(t, gateway.URL)
	proxy.SetFault(harness.OnlyKeysWith("/iceberg/", harness.Reject(403, "AccessDenied", "Access Denied", nil)))
	b = harness.StartBroker(t, dir,
		env.With("QUEEN_S3_ENDPOINT", proxy.URL, "QUEEN_S3_FORMAT", "parquet", "QUEEN_S3_ICEBERG", "true"))
	push(t, b, "orders", "3")
	p := openPage(t, b.URL+"/#/lake?queue=orders")
	p.expect(".problem.warning", "^The Iceberg table cannot be published.*AccessDenied")
	p.expect("#iceberg", "None yet .* Behind the lake 2 windows")
	p.screenshot("iceberg-failing")
	expectStatus(t, b, 0, "WARNING: The Iceberg table cannot be published")

	proxy.SetFault(nil)
	p.expect(".problem.warning", "^The Iceberg table leaves out records")
	_, listing := harness.RunCommand(t, "sink", "acknowledge", "default", "--broker", b.URL)
	_, advised, _ := strings.Cut(listing, "run:\n  queen ")
	harness.RunCommand(t, append(strings.Fields(advised), "--broker", b.URL)...)
	p.expect("#health", "Healthy")
	p.expect("#iceberg", "up to window 2 Records 1 Behind the lake No Not in the table 2 records")
	p.screenshot("iceberg")
	expectStatus(t, b, 0, `EXCLUDED RECORDS\norders +\d +1 +0 +2\n`)
}

func TestFillOfATable(t *testing.T) {
	gateway, env := newLake(t, "orders")
	proxy := harness.StartProxy(t, gateway.URL)
	b := harness.StartBroker(t, dataDir(t), env.With("QUEEN_S3_ENDPOINT", proxy.URL, "QUEEN_S3_FORMAT", "parquet",
		"QUEEN_S3_ICEBERG", "true", "QUEEN_S3_ICEBERG_INTERVAL_MS", "1000", "QUEEN_S3_MEMORY_MB", "256"))
	push(t, b, "orders", `{"total":1}`)
	b.WaitTable(t, "orders", 1, patience)
	call(t, "POST", b.URL+"/api/v1/configure", "", `{"queue":"orders","columns":[{"name":"total","type":"long"}]}`, nil)
	p := openPage(t, b.URL+"/#/lake?queue=orders")
	p.expect("#typed-columns", "First window .* The next window .*NULL in 1 file .*queen queue columns fill orders")
	p.expect("#mirror", "State collecting")
	p.screenshot("fill-needed")

	proxy.SetFault(harness.OnlyKeysWith(".parquet", harness.Reject(403, "AccessDenied", "Access Denied", nil)))
	if status, text, err := b.Do("POST", "/api/v1/sinks/fill", []byte(`{"queue":"orders"}`)); status != 200 {
		t.Fatalf("%d %s: %v", status, text, err)
	}
	p.expect("#iceberg", "Filling columns 0 of 1 file, .* Last attempt to fill failed .*AccessDenied")
	p.screenshot("fill-failing")

	proxy.SetFault(harness.OnlyKeysWith(".parquet", harness.Reject(404, "NoSuchKey", "No such key", nil)))
	p.expect("#iceberg", "Not filled 1 file")
	p.screenshot("fill-skipped")

	proxy.SetFault(nil)
	call(t, "POST", b.URL+"/api/v1/sinks/fill", "", `{"queue":"orders","delay":true}`, nil)
	p.expect("#iceberg", "Filling columns Begins within a minute")
	call(t, "POST", b.URL+"/api/v1/sinks/fill", "", `{"queue":"orders","cancel":true}`, nil)
	p.expect("#iceberg", "Last fill Cancelled after 0 of")
	call(t, "POST", b.URL+"/api/v1/sinks/fill", "", `{"queue":"orders"}`, nil)
	p.expect("#iceberg", "Last fill Finished: 1 file")
	p.expect("#typed-columns tbody", "^total long total .* filled$")
}

func TestLogin(t *testing.T) {
	const secret, controlToken = "a-secret-of-at-least-thirty-two-bytes", "a-token-for-the-control-plane"
	gateway, env := newLake(t, "orders")
	port := fmt.Sprint(freeport.Reserve(t))
	b := harness.StartBroker(t, dataDir(t), env.With("JWT_ENABLED", "true", "JWT_SECRET", secret,
		"QUEEN_PROXY_EMBEDDED", "true", "QUEEN_PROXY_PORT", port, "QUEEN_PROXY_SHARED_HOSTS", "127.0.0.1",
		"QUEEN_PROXY_CP_TOKEN", controlToken, "QUEEN_ENCRYPTION_KEY", strings.Repeat("ab", 32)))
	proxy := "http://127.0.0.1:" + port

	sign := func(role string) string {
		token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"role": role}).SignedString([]byte(secret))
		return token
	}

	var acme struct {
		Key struct {
			APIKey string `json:"api_key"`
		}
	}
	control := "X-Queen-Cp-Token: " + controlToken
	call(t, "POST", proxy+"/api/cp/provision", control, `{"tenant_slug":"acme"}`, &acme)
	call(t, "POST", proxy+"/api/v1/push", "Authorization: Bearer "+acme.Key.APIKey,
		`{"items":[{"queue":"invoices","payload":"classified"}]}`, nil)

	call(t, "PUT", proxy+"/api/cp/clusters/acme/s3", control, fmt.Sprintf(`{"endpoint":%q,"region":"us-east-1",
		"pathStyle":true,"bucket":"acme-lake","accessKey":%q,"secretKey":%q,"queues":"*","start":"earliest",
		"maxWindowMs":1000}`, gateway.URL, harness.AccessKey, harness.SecretKey), nil)
	call(t, "POST", b.URL+"/api/v1/push", "Authorization: Bearer "+sign("admin"),
		`{"items":[{"queue":"orders","payload":1}]}`, nil)

	p := openPage(t, b.URL)
	signIn := func(token string) {
		t.Helper()
		p.waitFor(`document.activeElement.id == "token" && document.activeElement.value == ""`)
		p.press(token + kb.Enter)
	}

	p.expect("main", "^Sign in")
	p.screenshot("login")
	signIn("guess")
	p.expect("[role=alert]", "^This is not a valid token: it is mistyped .* queen token makes a token")
	signIn(sign("admin") + "x")
	p.expect("[role=alert]", "^The token's signature is wrong: it is mistyped.* queen token makes a token")
	signIn(sign("write-only"))
	p.expect("[role=alert]", "Insufficient permissions")
	p.screenshot("login-denied")

	signIn(sign("read-only"))
	p.expect("#queues tbody a", "^orders$")
	p.expect("#tenants tbody", "^acme Healthy s3://acme-lake/queen 1 ")
	p.screenshot("operator")

	p.activate("acme")
	p.activate("invoices")
	p.expect(".tiles", "^Depth 1 ")
	p.expect("nav, #latest", "^Overview Queues Docs Overview Consumers Lake Settings$")
	p.activate("Lake")
	p.expect("#mirror", "Owner Node 1")
	p.expect("#windows", "^$") // the operator must not see another tenant's windows

	p.activate("Sign out")
	p.expect("main", "^Sign in")
	p.waitFor("sessionStorage.length == 0")

	p.do(chromedp.Navigate(proxy))
	signIn("guess")
	p.expect("[role=alert]", "^The API key is missing or not valid[^.]*.$") // `queen token` cannot make one
	signIn(acme.Key.APIKey)
	p.expect("#queues tbody a", "^invoices$")
	p.expect("#sink", "s3://acme-lake/")
	p.expect("#nodes, #tenants", "^$")
	p.screenshot("tenant")

	p.activate("invoices")
	p.expect("#latest .payload", `^"classified"$`)
	p.activate("Lake")
	p.activate("Window 1")
	p.expect(".payload", `^"classified"$`)
	p.activate("Groups")
	p.expect("#groups", "No group has consumed")
}

func TestHostileNamesAndPayloads(t *testing.T) {
	const markup = `<img src=x onerror="window.attacked=1">`
	names := []string{markup, "..", "a/b?c#d&k=%2F+ '\"`", "\u202egpj.exe", "__proto__", strings.Repeat("W", 200)}
	payloads := []string{
		`9007199254740993`, `{"a":1.10,"a":1e999,  "b":-0}`, `"cut \ud83d"`, `null`,
		`"</pre><script>window.attacked=1</script>"`, fmt.Sprintf("%q", markup),
		`"` + strings.Repeat("x", 300_000) + `"`, `"after the long one"`,
	}

	for _, format := range []string{"jsonl", "parquet"} {
		t.Run(format, func(t *testing.T) {
			gateway, env := newLake(t, "*")
			dir := dataDir(t)
			b := harness.StartBroker(t, dir, nil)
			for _, name := range names {
				var items []harness.Item
				for i, payload := range payloads {
					items = append(items, harness.Item{
						Queue: name, Partition: markup, TxID: fmt.Sprint(i, markup), Payload: payload,
					})
				}
				if err := b.Push(items...); err != nil {
					t.Fatal(err)
				}
			}

			b.Kill()
			b = harness.StartBroker(t, dir, env.With("QUEEN_S3_FORMAT", format))
			call(t, "GET", b.URL+"/api/v1/pop/queue/__proto__?subscriptionMode=new&consumerGroup="+
				url.QueryEscape(markup), "", "", nil)

			p := openPage(t, b.URL)
			p.expect("#queues tbody", "(.*Mirroring){6}")
			p.screenshot("hostile-names")

			want, _ := json.Marshal(payloads)
			for _, name := range names {
				p.activate(strings.ReplaceAll(name, "\u202e", `\u{202e}`))
				p.activate("Consumers")
				p.expect("#groups", map[bool]string{true: markup, false: "No group"}[name == "__proto__"])
				p.activate("Lake")
				p.expect("#windows tbody", "Window 1")
				expectQuery(p, gateway, payloads...)

				p.activate("Window 1")
				p.waitFor(`JSON.stringify([...document.querySelectorAll(".payload")].map((e) => e.textContent))
					== JSON.stringify(%s.map((payload) => payload.slice(0, 500)))`, want)
				p.activate(payloads[6][:500])
				p.expect("#records", "Only the first 8 KiB")
				p.waitFor(`!window.attacked && !document.querySelector("main img, main script")`)
				p.screenshot("hostile-payloads")

				p.eval("history.back()")
				p.activate("Messages")
				p.waitFor(`JSON.stringify([...document.querySelectorAll("#messages .payload")].map((e) => e.textContent))
					== JSON.stringify(%s.reverse().map((payload) => payload.slice(0, 500)))`, want)
				p.activate(payloads[6][:500])
				p.expect(".record", "50,000 of 300,002 characters")
				p.waitFor(`!window.attacked && !document.querySelector("main img, main script")`)
				p.activate("Overview")
			}
		})
	}
}

func TestTenThousandQueues(t *testing.T) {
	b := harness.StartBroker(t, dataDir(t), nil)
	for from := 0; from < 10_000; from += 500 {
		var items []harness.Item
		for i := range 500 {
			items = append(items, harness.Item{Queue: fmt.Sprintf("queue-%05d", from+i), Partition: "p", Payload: "1"})
		}
		if err := b.Push(items...); err != nil {
			t.Fatal(err)
		}
	}

	p := openPage(t, b.URL+"/#/queues")
	p.expect("#queues footer", "^1–25 of 10,000")
	p.activate("Next")
	p.expect("#queues tbody a", `^queue-00025( \S+){23} queue-00049$`)
	p.screenshot("many-queues")

	p.press("/")
	// chromedp types the slash into the search field, although the page has cancelled the keydown.
	// Select the slash, so that the next keys replace it.
	p.eval("document.activeElement.select()")
	p.press("UE-0998")
	p.expect("#queues tbody a", `^queue-09980( \S+){9}$`)

	p.activate("queue-09987")
	p.expect("h1", "queue-09987")
	p.eval("history.back()")
	p.waitFor(`document.querySelector("#search")?.value == "UE-0998"`)
	expectStatus(t, b, 0, "and 9980 more")
}
