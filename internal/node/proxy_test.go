package node

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/api"
	"queen/broker/service"
	"queen/internal/config"
	"queen/internal/controlplane"
	"queen/stages/record"
)

const (
	controlToken = "token-of-the-control-plane"
	s3Secret     = "secret-of-the-bucket"
)

// proxyFixture is a node with the proxy. It checks that no response or log line has a secret.
type proxyFixture struct {
	t       *testing.T
	node    *Node
	secrets []string
}

// openProxy starts a node with the proxy. The given settings override the defaults of the fixture.
func openProxy(t *testing.T, dir string, settings ...string) *proxyFixture {
	t.Helper()
	n, logs := openNode(t, dir, append(settings,
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=0", "QUEEN_PROXY_CP_TOKEN="+controlToken,
		"QUEEN_PROXY_SHARED_HOSTS=127.0.0.1,shared.example.com", "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32),
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_SHUTDOWN_GRACE_MS=100", "QUEEN_S3_LEASE_TTL_MS=1000")...)
	f := &proxyFixture{t: t, node: n, secrets: []string{controlToken, s3Secret}}
	t.Cleanup(func() { f.checkNoSecret(logs.String()) })
	return f
}

func (f *proxyFixture) checkNoSecret(text string) {
	f.t.Helper()
	for _, secret := range f.secrets {
		if strings.Contains(text, secret) {
			f.t.Errorf("%s is in %s", secret, text)
		}
	}
}

type proxyResponse struct {
	t       *testing.T
	request string
	outcome string // the status, and the code if there is one: "403 forbidden"
	body    string
}

func (r proxyResponse) expect(outcome string, texts ...string) proxyResponse {
	r.t.Helper()
	if r.outcome != outcome || slices.ContainsFunc(texts, func(s string) bool { return !strings.Contains(r.body, s) }) {
		r.t.Errorf("%s: got %s %.500s, want %s %q", r.request, r.outcome, r.body, outcome, texts)
	}
	return r
}

func (r proxyResponse) decode(into any) {
	r.t.Helper()
	if err := json.Unmarshal([]byte(r.body), into); err != nil {
		r.t.Fatal(r.request, err)
	}
}

// send sends a request to the proxy port. headers are pairs of name and value.
func (f *proxyFixture) send(method, path, body string, headers ...string) proxyResponse {
	f.t.Helper()
	out := proxyResponse{t: f.t, request: fmt.Sprintf("%s %s %.200s %q", method, path, body, headers)}
	req, err := http.NewRequest(method, f.node.ProxyURL()+path, strings.NewReader(body))
	if err != nil {
		panic(err)
	}
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	req.Host = req.Header.Get("Host")

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		out.outcome = err.Error()
		return out
	}
	defer resp.Body.Close()

	text, _ := io.ReadAll(resp.Body)
	var e controlplane.ErrorResponse
	_ = json.Unmarshal(text, &e)
	out.outcome = strings.TrimSpace(fmt.Sprint(resp.StatusCode, " ", e.Code))
	out.body = string(text)
	f.checkNoSecret(fmt.Sprint(resp.Header, out.body))
	return out
}

func (f *proxyFixture) control(method, path, body string) proxyResponse {
	return f.send(method, controlplane.PathPrefix+path, body, controlplane.TokenHeader, controlToken)
}

func (f *proxyFixture) withKey(key, method, path, body string, headers ...string) proxyResponse {
	return f.send(method, path, body, append(headers, "Authorization", "Bearer "+key)...)
}

func (f *proxyFixture) push(key string, headers ...string) proxyResponse {
	return f.withKey(key, "POST", "/api/v1/push", guidePush, headers...)
}

// provision creates a tenant. It returns an API key with all scopes, and the tenant's ClusterInfo.
func (f *proxyFixture) provision(slug string) (string, *controlplane.ClusterInfo) {
	f.t.Helper()
	var resp controlplane.ProvisionResponse
	f.control("POST", "provision", `{"tenant_slug":"`+slug+`"}`).expect("201").decode(&resp)
	f.secrets = append(f.secrets, resp.Key.APIKey)
	return resp.Key.APIKey, resp.Cluster
}

func (f *proxyFixture) setStatus(path, status string) {
	f.t.Helper()
	f.control("PUT", path+"/status", `{"status":"`+status+`"}`).expect("200", `"status":"`+status)
}

func (f *proxyFixture) close() {
	f.t.Helper()
	if err := f.node.Close(f.t.Context()); err != nil {
		f.t.Fatal(err)
	}
}

// exampleRequest returns a request for a route. The request names the queue "orders" or the KV
// entry ns/key.
func exampleRequest(route api.Route) (path, body string) {
	bodies := map[string]string{
		"POST /api/v1/push":               guidePush,
		"POST /api/v1/fetch":              `{"entries":[{"queue":"orders","partition":"private"}]}`,
		"POST /api/v1/fetch/offsets":      `{"entries":[{"queue":"orders","partition":"private","timestamp":0}]}`,
		"POST /api/v1/partitions/changed": `{"entries":[{"queue":"orders"}]}`,
		"POST /api/v1/kv":                 `{"operations":[{"op":"get","ns":"ns","key":"key"}]}`,
		"PUT /api/v1/kv/:ns/*key":         `{"value":1,"forever":true}`,
		"POST /api/v1/configure":          `{"queue":"orders"}`,
	}
	path = strings.NewReplacer(":queue", "orders", ":", "", "*", "").Replace(route.Pattern)
	query, body := consumerRequest(route, "orders")
	return path + query, cmp.Or(bodies[route.Method+" "+route.Pattern], body)
}

// consumerRequest returns the query string and the body that a route for consumers requires.
func consumerRequest(route api.Route, queue string) (query, body string) {
	const ack = `{"partitionId":"1","transactionId":"1"}`
	name := route.Pattern[strings.LastIndex(route.Pattern, "/")+1:]
	if route.Method != "POST" {
		return map[string]string{"pop": "?namespace=" + queue, "dlq": "?queue=" + queue}[name], ""
	}
	return "", map[string]string{
		"ack":          ack,
		"batch":        `{"acknowledgments":[` + ack + `]}`,
		"transaction":  `{"operations":[{"type":"push","queue":"` + queue + `","payload":1}]}`,
		"locks":        `{"operations":[{"op":"get","name":"l"}]}`,
		"subscription": `{"subscriptionTimestamp":0}`,
		"timers": `{"operations":[{"op":"schedule","queue":"` + queue +
			`","timerKey":"k","delayMs":1000000000,"payload":"MQ=="}]}`,
	}[name]
}

func isMissingResource(resp proxyResponse) bool {
	return resp.outcome == "404" || resp.outcome == "404 not_found"
}

func TestEveryRouteThroughTheProxy(t *testing.T) {
	f := openProxy(t, t.TempDir())
	f.provision("acme")
	otherKey, _ := f.provision("globex")
	check := func(key, denial string, levels ...service.Access) {
		for _, route := range api.Routes() {
			path, body := exampleRequest(route)
			// An API key may not replace another key's timer, so each key uses its own timer.
			body = strings.Replace(body, `"timerKey":"k"`, fmt.Sprintf(`"timerKey":"k%d"`, len(f.secrets)), 1)

			resp := f.withKey(key, route.Method, path, body, "Host", "acme.example.com")
			allowed := route.Scope != api.ScopeNode && slices.Contains(levels, route.Access)
			if !allowed && strings.HasPrefix(path, api.IcebergPath) { // Iceberg errors have their own format
				resp.expect(denial[:3], `"code":`+denial[:3])
			} else if !allowed && route.Access != service.AccessPublic {
				resp.expect(denial)
			} else if resp.outcome != "201" && resp.outcome != "204" && !isMissingResource(resp) {
				resp.expect("200")
			}
		}
	}

	newKey := func(scopes string) string {
		var key controlplane.CreatedKey
		f.control("POST", "keys", `{"cluster_id":"acme","scopes":[`+scopes+`]}`).expect("201").decode(&key)
		f.secrets = append(f.secrets, key.APIKey)
		return key.APIKey
	}

	const read, write, readWrite = service.AccessReadOnly, service.AccessWriteOnly, service.AccessReadWrite
	check("", "401 unauthorized")
	check(controlToken, "401 unauthorized")
	check("qk_live_"+strings.Repeat("A", 43), "401 unauthorized")
	check(otherKey, "403 forbidden")
	check(newKey(`"produce"`), "403 forbidden", write)
	check(newKey(`"read"`), "403 forbidden", read)
	check(newKey(`"consume"`), "403 forbidden", read, service.AccessConsume)
	check(newKey(`"produce","read"`), "403 forbidden", read, write)
	check(newKey(`"produce","consume"`), "403 forbidden", read, write, readWrite, service.AccessConsume)

	admin := newKey(`"admin"`)
	check(admin, "403 forbidden", read, write, readWrite, service.AccessConsume, service.AccessAdmin)
	f.setStatus("clusters/acme", "suspended")
	check(admin, "403 cluster_suspended")
}

func TestForgedHeadersReachNoOtherTenant(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_TENANCY_HEADER=true", "QUEEN_KV_TRUSTED_PROXY=1")
	victimKey, victim := f.provision("acme")
	key, _ := f.provision("globex")
	f.withKey(victimKey, "POST", "/api/v1/push", `{"items":[`+
		`{"queue":"orders","partition":"private","payload":"classified"},`+
		`{"queue":"orders","partition":"classified","payload":1},{"queue":"classified","payload":1}]}`).expect("201")
	f.withKey(victimKey, "PUT", "/api/v1/kv/ns/key", `{"value":"classified","forever":true}`).expect("200")
	before := f.control("GET", "clusters/acme/queues", "").expect("200", "classified").body

	for _, tenant := range []string{victim.BrokerTenant.String(), record.ProxyTenant, record.DefaultTenant} {
		forged := []string{record.TenantHeader, tenant, "X-Forwarded-Host", "acme", "Forwarded", "host=acme"}
		for _, route := range api.Routes() {
			path, body := exampleRequest(route)
			if resp := f.withKey(key, route.Method, path, body, forged...); strings.Contains(resp.body, "classified") {
				t.Errorf("%s: %s", resp.request, resp.body)
			}
		}
		f.withKey(key, "GET", "/api/v1/kv/px.tenants/slug/acme", "", forged...).expect("200", `"found":false`)
	}
	f.control("GET", "clusters/acme/queues", "").expect("200", before)
	f.withKey(victimKey, "GET", "/api/v1/kv/ns/key", "").expect("200", "classified")

	for _, path := range []string{"/health/../metrics", "/%6detrics", "//metrics", "/api/v1/../cp/tenants"} {
		f.withKey(key, "GET", path, "").expect("404 no_such_route")
	}
	for _, path := range []string{"/api/%63p/tenants", "/api/cp/../../metrics", "/api%2Fcp/tenants"} {
		f.withKey(key, "GET", path, "").expect("401 unauthorized")
	}
}

func TestHostRouting(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, cluster := f.provision("acme")
	f.provision("globex")
	for host, want := range map[string]string{
		"acme":                    "201",
		"ACME.example.com.:443":   "201",
		"Shared.example.com:6711": "201",
		"globex.acme.example.com": "403 forbidden",
		"shared.example.com.evil": "421 cluster_unknown",
		"[::1]:6711":              "421 cluster_unknown",
		cluster.ID:                "421 cluster_unknown",
	} {
		f.push(key, "Host", host).expect(want)
		f.send("GET", "/livez", "", "Host", host).expect("200")
	}
}

func TestImportedKeyWorksUntilItIsDeleted(t *testing.T) {
	f := openProxy(t, t.TempDir())
	f.provision("acme")
	key := "qk_test_" + strings.Repeat("k", 43)
	hash := fmt.Sprintf("%x", sha256.Sum256([]byte(key)))
	f.secrets = append(f.secrets, key, hash)
	create := func(hash string) proxyResponse {
		return f.control("POST", "keys", `{"cluster_id":"acme","scopes":["produce"],"key_hash":"`+hash+`"}`)
	}

	var created controlplane.CreatedKey
	create(key).expect("400 invalid")
	create(strings.ToUpper(hash)).expect("201").decode(&created)
	create(hash).expect("409 conflict")
	f.control("GET", "clusters/acme/keys", "").expect("200", created.ID)

	f.push(hash).expect("401 unauthorized")
	f.push(key).expect("201")

	f.control("DELETE", "keys/"+key, "").expect("404 key_unknown")
	f.control("DELETE", "keys/"+created.ID, "").expect("200")
	f.push(key).expect("401 unauthorized")
}

func TestStatusesApplyToRequestsAndSinks(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.provision("acme")
	f.control("PUT", "clusters/acme/s3", sinkBody(withSecret)).expect("200")

	const blocked, suspended = "403 push_blocked", "403 cluster_suspended"
	for _, tt := range []struct{ tenant, cluster, push, read string }{
		{"active", "push_blocked", blocked, "200"},
		{"grace", "active", blocked, "200"},
		{"grace", "suspended", suspended, suspended},
		{"suspended", "push_blocked", suspended, suspended},
		{"deleting", "active", suspended, suspended},
		{"active", "deleting", suspended, suspended},
		{"active", "active", "201", "200"},
	} {
		f.setStatus("tenants/acme", tt.tenant)
		f.setStatus("clusters/acme", tt.cluster)
		f.push(key).expect(tt.push)
		f.withKey(key, "GET", "/api/v1/resources/queues", "").expect(tt.read)
		if sinks := f.sinks(); (len(sinks) == 1) != (tt.read == "200") {
			t.Errorf("%+v: the sinks are %v", tt, sinks)
		}
	}
}

func TestKVEntriesCountAsUsageAndCanBeBlocked(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.provision("acme")
	f.provision("globex")
	batch := func(ops ...string) proxyResponse {
		return f.withKey(key, "POST", "/api/v1/kv", "["+strings.Join(ops, ",")+"]")
	}
	var puts []string
	for i := range 1250 { // more than one page
		puts = append(puts, fmt.Sprintf(`{"op":"put","ns":"n%d","key":"%04d","value":1234,"forever":true}`, i%2, i))
	}
	for ops := range slices.Chunk(puts, 250) {
		batch(ops...).expect("200")
	}
	f.control("GET", "clusters/acme/usage", "").expect("200", `"kv_rows":1250,"kv_bytes":12500,`)
	f.control("GET", "clusters/globex/usage", "").expect("200", `"kv_rows":0,"kv_bytes":0,`)

	f.setStatus("clusters/acme", "push_blocked")
	const get, blocked = `{"op":"get","ns":"n0","key":"0000"}`, "403 push_blocked"
	f.withKey(key, "PUT", "/api/v1/kv/n/k", `{"value":1,"forever":true}`).expect(blocked)
	batch(get, `{"op":"putIfAbsent","ns":"n","key":"k","value":1,"forever":true}`).expect(blocked)
	batch(`{"op":"incr","ns":"n","key":"k","delta":1,"forever":true}`).expect(blocked)
	batch(get).expect("200", "1234")
	f.withKey(key, "DELETE", "/api/v1/kv/n0/0000", "").expect("200")
	f.control("GET", "clusters/acme/usage", "").expect("200", `"kv_rows":1249,`)
}

func TestFloodOfLongPollsLeavesRoomForOthers(t *testing.T) {
	const share = 12 // one tenant gets half of the 24 connections that requests may use
	f := openProxy(t, t.TempDir(), "QUEEN_MAX_CONNECTIONS=32")
	flooder, _ := f.provision("acme")
	other, _ := f.provision("globex")
	f.control("POST", "clusters/acme/configure", `{"queue":"orders"}`).expect("200")

	responses := make(chan proxyResponse)
	for range 2 * share {
		go func() {
			responses <- f.withKey(flooder, "POST", "/api/v1/fetch",
				`{"entries":[{"queue":"orders","partition":"p","offset":0}],"maxWaitMs":30000}`)
		}()
	}
	for range share {
		(<-responses).expect("429 rate_limited")
	}

	f.push(other).expect("201")
	f.close() // completes the long polls
	for range share {
		(<-responses).expect("200")
	}
}

func TestTenantCannotUseUpTheLimits(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_MAX_QUEUES=4", "QUEEN_MAX_PARTITIONS=8", "QUEEN_MAX_BODY_BYTES=1000")
	key, _ := f.provision("acme")
	other, _ := f.provision("globex")
	push := func(queue, partition string) proxyResponse {
		return f.withKey(key, "POST", "/api/v1/push",
			fmt.Sprintf(`{"items":[{"queue":%q,"partition":%q,"payload":1}]}`, queue, partition))
	}
	push("a", "1").expect("201")
	push("b", "1").expect("201")
	push("c", "1").expect("409 limit_exceeded", "QUEEN_MAX_QUEUES")
	push("a", "2").expect("201")
	push("a", "3").expect("201")
	push("a", "4").expect("409 limit_exceeded", "removeEmptyPartitions, delete queues or raise QUEEN_MAX_PARTITIONS")
	push("a", strings.Repeat("x", 1000)).expect("413")
	f.push(other).expect("201")
	push("a", "1").expect("201")
}

func TestProxyPortInUseIsReported(t *testing.T) {
	address := strings.TrimPrefix(openProxy(t, t.TempDir()).node.ProxyURL(), "http://")
	host, port, _ := strings.Cut(address, ":")
	c, configErr := config.FromEnv([]string{
		"PORT=0", "QUEEN_BIND_ADDR=localhost", "QUEEN_RAFT_DIR=" + t.TempDir(),
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_BIND_ADDR=" + host, "QUEEN_PROXY_PORT=" + port,
	})
	n, err := New(Options{Config: c, Now: time.Now, Fatal: func(err error) { t.Error(err) }})
	if err := cmp.Or(configErr, err); err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(n.Open(t.Context()))
	if !strings.Contains(got, address) || !strings.Contains(got, "QUEEN_PROXY_PORT") {
		t.Error(got)
	}
}
