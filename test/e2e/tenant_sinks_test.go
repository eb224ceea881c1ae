package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

const walkthroughToken = "the-control-plane-token-of-the-test"

// tenantCell is three nodes with the embedded proxy.
type tenantCell struct {
	*harness.Cluster
	t     *testing.T
	ports [4]int // the port of each node's proxy, by node ID
}

func (c *tenantCell) launch(id int, pairs ...string) *harness.Broker {
	return c.Launch(id, append(pairs, "QUEEN_PROXY_PORT", fmt.Sprint(c.ports[id]))...)
}

func (c *tenantCell) proxyURL(id int) string { return fmt.Sprint("http://127.0.0.1:", c.ports[id]) }

// call sends a request to the proxy of a node. Status 0 means that there was no response.
func (c *tenantCell) call(id int, method, path, body string, header http.Header) (status int, response string) {
	req, err := http.NewRequest(method, c.proxyURL(id)+path, strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	req.Header = header
	req.Header.Set("Content-Type", "application/json")
	resp, err := (&http.Client{Timeout: time.Minute}).Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	out, _ := io.ReadAll(resp.Body) // callers check the content
	return resp.StatusCode, string(out)
}

func (c *tenantCell) control(method, path, body string) string {
	c.t.Helper()
	status, out := c.call(1, method, "/api/cp/"+path, body, http.Header{"X-Queen-Cp-Token": {walkthroughToken}})
	if status/100 != 2 {
		c.t.Fatalf("%s %s: %d %s", method, path, status, out)
	}
	return out
}

// testTenant is a tenant with its own S3 server and account.
type testTenant struct {
	cell                    *tenantCell
	slug, format, uuid, key string
	store                   *harness.Gateway
	acknowledged            atomic.Int64
}

type provisionResponse struct {
	Cluster struct {
		UUID string `json:"broker_tenant_uuid"`
	}
	Key struct {
		APIKey string `json:"api_key"`
	}
}

func (c *tenantCell) provision(slug, format string) *testTenant {
	var resp provisionResponse
	if err := json.Unmarshal([]byte(c.control("POST", "provision", `{"tenant_slug":"`+slug+`"}`)), &resp); err != nil {
		c.t.Fatal(err)
	}
	n := &testTenant{cell: c, slug: slug, format: format, uuid: resp.Cluster.UUID, key: resp.Key.APIKey}
	n.store = harness.StartGateway(c.t, c.t.TempDir(), slug)
	n.store.SetAccount(c.t, slug, "hidden-"+slug)
	n.putSink("hidden-" + slug)
	return n
}

func (n *testTenant) putSink(secret string) {
	n.cell.control("PUT", "clusters/"+n.slug+"/s3", n.sinkSettings(secret))
}

func (n *testTenant) sinkSettings(secret string) string {
	return fmt.Sprintf(`{"endpoint":%q,"region":"us-east-1","pathStyle":true,`+
		`"bucket":%[2]q,"accessKey":%[2]q,"secretKey":%q,"queues":"*","format":%q,"maxWindowMs":1000}`,
		n.store.URL, n.slug, secret, n.format)
}

// push sends the next record to one of three queues. If the record is not acknowledged, the next
// call sends the same record again.
func (n *testTenant) push(node int) (status int) {
	i := n.acknowledged.Load()
	body := harness.PushBody([]harness.Item{{
		Queue: fmt.Sprint("orders-", i%3), Partition: "p", TxID: fmt.Sprint(i), Payload: fmt.Sprintf(`"%s %d"`,
			n.slug, i),
	}})
	status, _ = n.cell.call(node, "POST", "/api/v1/push", string(body),
		http.Header{"Authorization": {"Bearer " + n.key}})
	if status == http.StatusCreated {
		n.acknowledged.Add(1)
	}
	return status
}

// waitMirrored waits until the lake has each acknowledged record exactly once. It also waits for as
// many further records as more says.
func (n *testTenant) waitMirrored(more int64) {
	n.cell.t.Helper()
	want := n.acknowledged.Load() + more
	harness.Eventually(n.cell.t, time.Minute, func() (bool, string) {
		_, lines := harness.RunCommand(n.cell.t, "lake", "cat", n.store.Lake(n.slug))
		for i := range want {
			if count := strings.Count(lines, fmt.Sprintf(`"%s %d"`, n.slug, i)); count != 1 {
				return false, fmt.Sprintf("record %d of %s is in its lake %d times", i, n.slug, count)
			}
		}
		return true, ""
	})
}

// waitUntilGone waits until no node has the tenant in its status, or in a metric whose name begins
// with metricPrefix.
func (n *testTenant) waitUntilGone(metricPrefix string) {
	n.cell.t.Helper()
	mentions := map[string]*regexp.Regexp{
		"/status":             regexp.MustCompile(n.uuid),
		"/metrics/prometheus": regexp.MustCompile("(?m)^" + metricPrefix + ".*" + n.uuid),
	}
	for _, b := range n.cell.Nodes {
		for path, mention := range mentions {
			harness.Eventually(n.cell.t, time.Minute, func() (bool, string) {
				status, out, _ := b.Do("GET", path, nil)
				return status == http.StatusOK && !mention.Match(out), string(out)
			})
		}
	}
}

// This test follows the walk-through of docs/tenants.md on three nodes, under load.
func TestTenantsMirrorToTheirOwnBuckets(t *testing.T) {
	t.Parallel()
	c := &tenantCell{t: t, Cluster: harness.NewCluster(t, harness.Env{
		"QUEEN_PROXY_EMBEDDED": "true", "QUEEN_S3_EMBEDDED": "true", "QUEEN_PROXY_SHARED_HOSTS": "127.0.0.1",
		"QUEEN_PROXY_CP_TOKEN": walkthroughToken, "QUEEN_ENCRYPTION_KEY": strings.Repeat("ab", 32),
		"QUEEN_S3_SAFE_GUARD_MS": "100", "QUEEN_S3_DISCOVERY_INTERVAL_MS": "100", "QUEEN_S3_LEASE_TTL_MS": "3000",
	})}
	var processes []*harness.Broker
	for id := 1; id <= 3; id++ {
		c.ports[id] = freeport.Reserve(t)
		processes = append(processes, c.launch(id))
	}
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
	}

	acme, globex := c.provision("acme", "parquet"), c.provision("globex", "jsonl")
	tenants := []*testTenant{acme, globex}

	ctx, stopLoad := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stopLoad()
	for _, n := range tenants {
		load.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				n.push(i%3 + 1)
				<-time.After(20 * time.Millisecond)
			}
		})
	}

	bothProgress := func(after string) {
		t.Helper()
		t.Log(after)
		acme.waitMirrored(10)
		globex.waitMirrored(10)
	}
	bothProgress("started")

	acme.putSink("hidden-but-wrong")
	waitForText(t, c.Nodes[2], "/status", "the previous ones stay in use", "SignatureDoesNotMatch")
	bothProgress("a wrong secret was set")

	acme.store.SetAccount(t, "acme", "hidden-rotated") // the old secret is revoked first
	acme.putSink("hidden-rotated")
	bothProgress("the secret was rotated")

	waitForText(t, c.Nodes[3], "/status", `"ownedHere":true`)
	c.Nodes[3].Kill()
	bothProgress("an owner was killed")

	processes = append(processes, c.launch(3, "QUEEN_ENCRYPTION_KEY", strings.Repeat("cd", 32)))
	waitForText(t, c.Nodes[3], "/status", `"phase":"error"`, "QUEEN_ENCRYPTION_KEY")
	waitForText(t, c.Nodes[3], "/metrics/prometheus", `queen_s3_healthy{tenant="`+acme.uuid+`"} 0`)
	bothProgress("it came back with another key")

	status, out := c.call(3, "PUT", "/api/cp/clusters/acme/s3", acme.sinkSettings("hidden-rotated"),
		http.Header{"X-Queen-Cp-Token": {walkthroughToken}})
	if status != http.StatusConflict || !strings.Contains(out, "restart node 3 with the QUEEN_ENCRYPTION_KEY") {
		t.Errorf("a secret for the node with another key: %d %s", status, out)
	}

	c.control("PUT", "tenants/globex/status", `{"status":"suspended"}`)
	globex.waitUntilGone("queen_s3_") // the sink stops, but the queues still take disk space
	if status := globex.push(1); status != http.StatusForbidden {
		t.Errorf("a suspended tenant's push got %d", status)
	}
	acme.waitMirrored(10)
	c.control("PUT", "tenants/globex/status", `{"status":"active"}`)
	bothProgress("a tenant was suspended and resumed")

	stopLoad()
	load.Wait()
	for _, n := range tenants {
		n.waitMirrored(0)
		code, out := harness.RunCommand(t, "lake", "verify", n.store.Lake(n.slug), "--broker", c.proxyURL(1),
			"--token", n.key)
		t.Log(out)
		if code != 0 ||
			!strings.Contains(out, fmt.Sprintf(" %d compared with the log", n.acknowledged.Load())) {
			t.Errorf("the audit of %s failed; %d records were acknowledged", n.slug, n.acknowledged.Load())
		}
	}

	before := harness.Keys(t, globex.store.Lake("globex"))
	c.control("PUT", "tenants/globex/status", `{"status":"deleting"}`)
	harness.Eventually(t, time.Minute, func() (bool, string) {
		out := c.control("POST", "tenants/globex/purge", "")
		return strings.Contains(out, `"done":true`), out
	})
	c.control("DELETE", "tenants/globex", "")
	globex.waitUntilGone("")

	after := harness.Keys(t, globex.store.Lake("globex"))
	for key, sum := range before {
		if after[key] != sum || !strings.Contains(key, globex.uuid) {
			t.Errorf("%s was deleted or changed, or belongs to another tenant", key)
		}
	}

	for _, n := range tenants {
		harness.MustBeClean(t, n.store.Lake(n.slug), "")
	}
	for _, b := range processes {
		if b.Count("hidden-")+b.Count(acme.key)+b.Count(walkthroughToken) > 0 {
			t.Error("a secret is in the log")
		}
	}
}
