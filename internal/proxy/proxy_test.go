package proxy_test

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/node"
	"queen/internal/testutil/proxytest"
	"queen/stages/record"
)

// exampleRequest returns a request for a route. The request names the queue "orders" or the KV
// entry ns/key.
func exampleRequest(route api.Route) (path, body string) {
	bodies := map[string]string{
		"POST /api/v1/push":               proxytest.GuidePush,
		"POST /api/v1/fetch":              `{"entries":[{"queue":"orders","partition":"private"}]}`,
		"POST /api/v1/fetch/offsets":      `{"entries":[{"queue":"orders","partition":"private","timestamp":0}]}`,
		"POST /api/v1/partitions/changed": `{"entries":[{"queue":"orders"}]}`,
		"POST /api/v1/kv":                 `{"operations":[{"op":"get","ns":"ns","key":"key"}]}`,
		"PUT /api/v1/kv/:ns/*key":         `{"value":1,"forever":true}`,
		"POST /api/v1/configure":          `{"queue":"orders"}`,
	}
	path = strings.NewReplacer(":queue", "orders", ":", "", "*", "").Replace(route.Pattern)
	query, body := proxytest.ConsumerRequest(route, "orders")
	return path + query, cmp.Or(bodies[route.Method+" "+route.Pattern], body)
}

func isMissingResource(resp proxytest.Response) bool {
	return resp.Outcome == "404" || resp.Outcome == "404 not_found"
}

func TestEveryRouteThroughTheProxy(t *testing.T) {
	f := openProxy(t, t.TempDir())
	f.Provision("acme")
	otherKey, _ := f.Provision("globex")
	check := func(key, denial string, levels ...service.Access) {
		for _, route := range node.Routes() {
			path, body := exampleRequest(route)
			// An API key may not replace another key's timer, so each key uses its own timer.
			body = strings.Replace(body, `"timerKey":"k"`, fmt.Sprintf(`"timerKey":"k%d"`, len(f.Secrets)), 1)

			resp := f.WithKey(key, route.Method, path, body, "Host", "acme.example.com")
			allowed := route.Scope != api.ScopeNode && slices.Contains(levels, route.Access)
			if !allowed && strings.HasPrefix(path, protocol.IcebergPath) { // Iceberg errors have their own format
				resp.Expect(denial[:3], `"code":`+denial[:3])
			} else if !allowed && route.Access != service.AccessPublic {
				resp.Expect(denial)
			} else if path == protocol.ExcludePath {
				resp.Expect("400 bad_request", "is not registered")
			} else if path == protocol.ErasePath { // the POST, which no tenant may send
				resp.Expect("400 bad_request", "eras")
			} else if resp.Outcome != "201" && resp.Outcome != "204" && !isMissingResource(resp) {
				resp.Expect("200")
			}
		}
	}

	newKey := func(scopes string) string {
		var key protocol.CreatedKey
		f.Control("POST", "keys", `{"cluster_id":"acme","scopes":[`+scopes+`]}`).Expect("201").Decode(&key)
		f.Secrets = append(f.Secrets, key.APIKey)
		return key.APIKey
	}

	const read, write, readWrite = service.AccessReadOnly, service.AccessWriteOnly, service.AccessReadWrite
	check("", "401 unauthorized")
	check(proxytest.Token, "401 unauthorized")
	check("qk_live_"+strings.Repeat("A", 43), "401 unauthorized")
	check(otherKey, "403 forbidden")
	check(newKey(`"produce"`), "403 forbidden", write)
	check(newKey(`"read"`), "403 forbidden", read)
	check(newKey(`"consume"`), "403 forbidden", read, service.AccessConsume)
	check(newKey(`"produce","read"`), "403 forbidden", read, write)
	check(newKey(`"produce","consume"`), "403 forbidden", read, write, readWrite, service.AccessConsume)

	admin := newKey(`"admin"`)
	check(admin, "403 forbidden", read, write, readWrite, service.AccessConsume, service.AccessAdmin)
	f.SetStatus("clusters/acme", "suspended")
	check(admin, "403 cluster_suspended")
}

func TestForgedHeadersReachNoOtherTenant(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_TENANCY_HEADER=true", "QUEEN_KV_TRUSTED_PROXY=1")
	victimKey, victim := f.Provision("acme")
	key, _ := f.Provision("globex")
	f.WithKey(victimKey, "POST", "/api/v1/push", `{"items":[`+
		`{"queue":"orders","partition":"private","payload":"classified"},`+
		`{"queue":"orders","partition":"classified","payload":1},{"queue":"classified","payload":1}]}`).Expect("201")
	f.WithKey(victimKey, "PUT", "/api/v1/kv/ns/key", `{"value":"classified","forever":true}`).Expect("200")
	before := f.Control("GET", "clusters/acme/queues", "").Expect("200", "classified").Body

	for _, tenant := range []record.TenantID{victim.BrokerTenant, record.ProxyTenant, record.DefaultTenant} {
		forged := []string{record.TenantHeader, tenant.String(), "X-Forwarded-Host", "acme", "Forwarded", "host=acme"}
		for _, route := range node.Routes() {
			path, body := exampleRequest(route)
			if resp := f.WithKey(key, route.Method, path, body, forged...); strings.Contains(resp.Body, "classified") {
				t.Errorf("%s: %s", resp.Request, resp.Body)
			}
		}
		f.WithKey(key, "GET", "/api/v1/kv/px.tenants/slug/acme", "", forged...).Expect("200", `"found":false`)
	}
	f.Control("GET", "clusters/acme/queues", "").Expect("200", before)
	f.WithKey(victimKey, "GET", "/api/v1/kv/ns/key", "").Expect("200", "classified")

	for _, path := range []string{"/health/../metrics", "/%6detrics", "//metrics", "/api/v1/../cp/tenants"} {
		f.WithKey(key, "GET", path, "").Expect("404 no_such_route")
	}
	for _, path := range []string{"/api/%63p/tenants", "/api/cp/../../metrics", "/api%2Fcp/tenants"} {
		f.WithKey(key, "GET", path, "").Expect("401 unauthorized")
	}
}

func TestHostRouting(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, cluster := f.Provision("acme")
	f.Provision("globex")
	for host, want := range map[string]string{
		"acme":                    "201",
		"ACME.example.com.:443":   "201",
		"Shared.example.com:6711": "201",
		"globex.acme.example.com": "403 forbidden",
		"shared.example.com.evil": "421 cluster_unknown",
		"[::1]:6711":              "421 cluster_unknown",
		cluster.ID:                "421 cluster_unknown",
	} {
		f.Push(key, "Host", host).Expect(want)
		f.Send("GET", "/livez", "", "Host", host).Expect("200")
	}
}

func TestImportedKeyWorksUntilItIsDeleted(t *testing.T) {
	f := openProxy(t, t.TempDir())
	f.Provision("acme")
	key := "qk_test_" + strings.Repeat("k", 43)
	hash := fmt.Sprintf("%x", sha256.Sum256([]byte(key)))
	f.Secrets = append(f.Secrets, key, hash)
	create := func(hash string) proxytest.Response {
		return f.Control("POST", "keys", `{"cluster_id":"acme","scopes":["produce"],"key_hash":"`+hash+`"}`)
	}

	var created protocol.CreatedKey
	create(key).Expect("400 invalid")
	create(strings.ToUpper(hash)).Expect("201").Decode(&created)
	create(hash).Expect("409 conflict")
	f.Control("GET", "clusters/acme/keys", "").Expect("200", created.ID)

	f.Push(hash).Expect("401 unauthorized")
	f.Push(key).Expect("201")

	f.Control("DELETE", "keys/"+key, "").Expect("404 key_unknown")
	f.Control("DELETE", "keys/"+created.ID, "").Expect("200")
	f.Push(key).Expect("401 unauthorized")
}

func TestStatusesApplyToRequestsAndSinks(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect("200")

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
		f.SetStatus("tenants/acme", tt.tenant)
		f.SetStatus("clusters/acme", tt.cluster)
		f.Push(key).Expect(tt.push)
		f.WithKey(key, "GET", "/api/v1/resources/queues", "").Expect(tt.read)
		if sinks := f.sinks(); (len(sinks) == 1) != (tt.read == "200") {
			t.Errorf("%+v: the sinks are %v", tt, sinks)
		}
	}
}

func TestKVEntriesCountAsUsageAndCanBeBlocked(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.Provision("acme")
	f.Provision("globex")
	batch := func(ops ...string) proxytest.Response {
		return f.WithKey(key, "POST", "/api/v1/kv", "["+strings.Join(ops, ",")+"]")
	}
	var puts []string
	for i := range 1250 { // more than one page
		puts = append(puts, fmt.Sprintf(`{"op":"put","ns":"n%d","key":"%04d","value":1234,"forever":true}`, i%2, i))
	}
	for ops := range slices.Chunk(puts, 250) {
		batch(ops...).Expect("200")
	}
	f.Control("GET", "clusters/acme/usage", "").Expect("200", `"kv_rows":1250,"kv_bytes":12500,`)
	f.Control("GET", "clusters/globex/usage", "").Expect("200", `"kv_rows":0,"kv_bytes":0,`)

	f.SetStatus("clusters/acme", "push_blocked")
	const get, blocked = `{"op":"get","ns":"n0","key":"0000"}`, "403 push_blocked"
	f.WithKey(key, "PUT", "/api/v1/kv/n/k", `{"value":1,"forever":true}`).Expect(blocked)
	batch(get, `{"op":"putIfAbsent","ns":"n","key":"k","value":1,"forever":true}`).Expect(blocked)
	batch(`{"op":"incr","ns":"n","key":"k","delta":1,"forever":true}`).Expect(blocked)
	batch(get).Expect("200", "1234")
	f.WithKey(key, "DELETE", "/api/v1/kv/n0/0000", "").Expect("200")
	f.Control("GET", "clusters/acme/usage", "").Expect("200", `"kv_rows":1249,`)
}

func TestFloodOfLongPollsLeavesRoomForOthers(t *testing.T) {
	const share = 12 // one tenant gets half of the 24 connections that requests may use
	f := openProxy(t, t.TempDir(), "QUEEN_MAX_CONNECTIONS=32")
	flooder, _ := f.Provision("acme")
	other, _ := f.Provision("globex")
	f.Control("POST", "clusters/acme/configure", `{"queue":"orders"}`).Expect("200")

	responses := make(chan proxytest.Response)
	for range 2 * share {
		go func() {
			responses <- f.WithKey(flooder, "POST", "/api/v1/fetch",
				`{"entries":[{"queue":"orders","partition":"p","offset":0}],"maxWaitMs":30000}`)
		}()
	}
	for range share {
		(<-responses).Expect("429 rate_limited")
	}

	f.Push(other).Expect("201")
	f.close() // completes the long polls
	for range share {
		(<-responses).Expect("200")
	}
}

func TestTenantCannotUseUpTheLimits(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_MAX_QUEUES=4", "QUEEN_MAX_PARTITIONS=8", "QUEEN_MAX_BODY_BYTES=1000")
	key, _ := f.Provision("acme")
	other, _ := f.Provision("globex")
	push := func(queue, partition string) proxytest.Response {
		return f.WithKey(key, "POST", "/api/v1/push",
			fmt.Sprintf(`{"items":[{"queue":%q,"partition":%q,"payload":1}]}`, queue, partition))
	}
	push("a", "1").Expect("201")
	push("b", "1").Expect("201")
	push("c", "1").Expect("409 limit_exceeded", "QUEEN_MAX_QUEUES")
	push("a", "2").Expect("201")
	push("a", "3").Expect("201")
	push("a", "4").Expect("409 limit_exceeded", "removeEmptyPartitions, delete queues or raise QUEEN_MAX_PARTITIONS")
	push("a", strings.Repeat("x", 1000)).Expect("413")
	f.Push(other).Expect("201")
	push("a", "1").Expect("201")
}
