package node

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"queen/broker/state"
	"queen/internal/controlplane"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const withSecret = `,"secretKey":"` + s3Secret + `"`

// sinkBody returns valid settings of a sink, followed by more fields.
func sinkBody(more string) string {
	return `{"endpoint":"http://127.0.0.1:1","region":"r","bucket":"b","accessKey":"id","queues":"*"` + more + `}`
}

func (f *proxyFixture) sinks() []controlplane.Sink {
	f.t.Helper()
	sinks, err := f.node.controlPlane.Sinks(f.t.Context())
	if err != nil {
		f.t.Fatal(err)
	}
	return sinks
}

// stored returns one line for each queue and KV entry of a broker tenant.
func (f *proxyFixture) stored(tenant string) (lines []string) {
	f.t.Helper()
	id := record.TenantID(uuid.MustParse(tenant))
	names, err := f.node.broker.State().DocumentNames(f.t.Context(), id, 1000)
	if err != nil {
		f.t.Fatal(err)
	}

	err = f.node.broker.State().Read(func(r *state.Reader) error {
		for _, q := range r.Queues(id) {
			lines = append(lines, q.Name)
		}
		for _, name := range names {
			entry, _, _ := r.Document(id, name.NS, name.Key)
			lines = append(lines, fmt.Sprint(name, entry.Version, string(entry.Value)))
		}
		return nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return lines
}

func TestControlPlaneNeedsItsToken(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.provision("acme")
	off := openProxy(t, t.TempDir(), "QUEEN_PROXY_CP_TOKEN=")
	for _, route := range controlplane.Routes() {
		path := controlplane.PathPrefix + strings.ReplaceAll(route.Pattern, "{ref}", "acme")
		for _, token := range []string{"", key, controlToken + "x"} {
			f.withKey(key, route.Method, path, "", controlplane.TokenHeader, token).expect("401 unauthorized")
			off.send(route.Method, path, "", controlplane.TokenHeader, token).expect("404 not_found")
		}
	}
}

func TestControlPlaneChangesRejectUnknownParametersAndFields(t *testing.T) {
	f := openProxy(t, t.TempDir())
	for _, route := range controlplane.Routes() {
		if route.Method == "GET" {
			continue
		}
		path := strings.Replace(route.Pattern, "{ref}", "acme", 1)
		f.control(route.Method, path+"?dryrun=true", "").expect("400 invalid", `query parameter \"dryrun\"`)
		if route.Method == "DELETE" || strings.HasSuffix(path, "/purge") {
			f.control(route.Method, path, `{"dryRun":true}`).expect("400 invalid", `\"dryRun\"`)
		}
	}
	f.control("DELETE", "clusters/acme/s3?dryRun", "").expect("400 invalid", "true or false")
	f.control("DELETE", "tenants/acme?force=yes", "").expect("400 invalid", "true or false")
}

func TestTenantsAndClusters(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, acme := f.provision("acme")
	before := f.stored(record.ProxyTenant)

	adopt := func(id string) string { return `{"tenant_id":"acme","slug":"x","broker_tenant_uuid":"` + id + `"}` }
	for _, tt := range []struct{ method, path, body, want string }{
		{"POST", "bootstrap", `{"tenant_slug":"acme"}`, "200"},
		{"POST", "bootstrap", `{"tenant_slug":"x","cluster_slug":"acme"}`, "409 conflict"},
		{"POST", "provision", `{"tenant_slug":"acme"}`, "409 conflict"},
		{"POST", "provision", `{"tenant_slug":"x","scopes":[]}`, "400 invalid"},
		{"POST", "provision", `{"tenant_slug":"x","scopes":["root"]}`, "400 invalid"},
		{"POST", "tenants", `{"slug":"a/b"}`, "400 invalid"},
		{"POST", "tenants", `{"slug":"` + acme.ID + `"}`, "400 invalid"},
		{"POST", "tenants", `{"slug":1}`, "400 invalid"},
		{"POST", "tenants", `{"slug":"x","plan":"pro"}`, "400 invalid"},
		{"POST", "tenants", strings.Repeat(" ", 1<<20+1), "413 body_too_large"},
		{"POST", "clusters", `{"tenant_id":"x","slug":"x"}`, "404 tenant_unknown"},
		{"POST", "clusters", `{"slug":"x"}`, "400 invalid"},
		{"POST", "clusters", `{"tenant_id":"acme","tenant_slug":"x","slug":"x"}`, "400 invalid"},
		{"POST", "clusters", `{"tenant_slug":"` + acme.TenantID + `","slug":"x"}`, "400 invalid"},
		{"POST", "clusters", `{"tenant_slug":"x","slug":"a/b"}`, "400 invalid"},
		{"POST", "clusters", `{"tenant_slug":"x","slug":"acme"}`, "409 conflict"},
		{"POST", "clusters", adopt(strings.ToUpper(acme.BrokerTenant.String())), "409 conflict"},
		{"POST", "clusters", adopt(record.ProxyTenant), "409 system_tenant"},
		{"POST", "clusters", adopt(record.InternalTenant), "409 system_tenant"},
		{"PUT", "clusters/acme/status", `{"status":"grace"}`, "400 invalid"},
		{"GET", "clusters/" + acme.ID, "", "200"},
		{"GET", "clusters/acme%00", "", "404 cluster_unknown"},
		{"PUT", "clusters/acme/overrides", "{}", "404 not_found"},
	} {
		f.control(tt.method, tt.path, tt.body).expect(tt.want)
	}
	if after := f.stored(record.ProxyTenant); !slices.Equal(before, after) {
		t.Errorf("the entries changed from %q to %q", before, after)
	}

	f.control("POST", "bootstrap", `{"tenant_slug":"globex"}`).expect("201", `"api_key":"qk_live_`)
	f.control("GET", "tenants", "").expect("200", `"acme"`, `"globex"`)
	f.push(key).expect("201")

	var usage controlplane.Usage
	f.control("GET", "clusters/acme/usage", "").
		expect("200", `"queues":1,"partitions":2,"messages":3,"messages_pushed":3`).decode(&usage)
	if usage.Bytes == 0 {
		t.Error("the usage has no bytes")
	}
	f.control("GET", "clusters/globex/usage", "").expect("200", `"queues":0`)
}

func TestClusterCreatesItsMissingTenantOnce(t *testing.T) {
	f := openProxy(t, t.TempDir())
	var first, second controlplane.ClusterInfo
	f.control("POST", "clusters", `{"tenant_slug":"acme","slug":"acme-main"}`).expect("201").decode(&first)
	f.control("POST", "clusters", `{"tenant_slug":"acme","slug":"acme-test"}`).expect("201").decode(&second)
	f.control("GET", "tenants/acme", "").expect("200", first.TenantID, `"status":"active"`)
	if second.TenantID != first.TenantID {
		t.Errorf("the clusters belong to the tenants %s and %s", first.TenantID, second.TenantID)
	}
}

// The test checks each documented error of the control plane's S3 settings. It also checks which
// error wins if a request has two faults. For example, an invalid body for an unknown cluster gets
// 400, not 404.
func TestS3ResponseTable(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir, "QUEEN_ENCRYPTION_KEY=")
	f.provision("acme")
	f.control("POST", "clusters", `{"tenant_id":"acme","slug":"old","broker_tenant_uuid":"`+record.DefaultTenant+`"}`).
		expect("201")
	everyMethod := func(slug, body, want string) {
		t.Helper()
		for method, body := range map[string]string{"PUT": body, "GET": "", "DELETE": ""} {
			f.control(method, "clusters/"+slug+"/s3", body).expect(want)
		}
	}

	for _, body := range []string{
		``, `[]`, `null`, `{} {}`, `"` + s3Secret + `"`, `{"secretKey":" "}`, `{"secretKey":["` + s3Secret + `"]}`,
		`{"secretKey":"` + strings.Repeat("s", 4097) + `"}`, `{"enabled":"` + s3Secret + `"}`,
		`{"prefix":"` + strings.Repeat("p", 32<<10) + `"}`,
	} {
		f.control("PUT", "clusters/nobody/s3", body).expect("400 invalid")
	}
	everyMethod("nobody", "{}", "404 cluster_unknown")

	const path = "clusters/acme/s3"
	for _, owner := range []string{"tenants/acme", "clusters/acme"} {
		f.setStatus(owner, "deleting")
		everyMethod("old", "{}", "409 system_tenant")
		f.control("PUT", path, "{}").expect("409 deleting")
		f.control("GET", path, "").expect("404 s3_unset")
		f.control("DELETE", path, "").expect("200", `{"cluster":"acme","removed":false}`)
		f.setStatus(owner, "active")
	}

	for field, text := range map[string]string{
		`"secretKey":null`:               "secretKey is required",
		`"maxWindowMs":50`:               "maxWindowMs=50 is outside 100..=86400000",
		`"memoryMb":1`:                   "shared by all sinks",
		`"color":1`:                      "is not a setting",
		`"secretkey":"` + s3Secret + `"`: "looks like a secret",
		`"format":"` + s3Secret + `"`:    "format=***",
	} {
		f.control("PUT", path, sinkBody(withSecret+","+field)).expect("400 invalid", text)
	}
	f.control("PUT", path, sinkBody(withSecret)).expect("409 encryption_required")
	f.control("GET", path, "").expect("404 s3_unset")

	f.close()
	f = openProxy(t, dir, "QUEEN_PROXY_TENANT_HEADER=false")
	everyMethod("acme", "{}", "409 system_tenant")

	f.close()
	f = openProxy(t, dir, "QUEEN_S3_EMBEDDED=false")
	everyMethod("nobody", "[]", "404 s3_unavailable")
}

func TestS3SecretIsKeptRotatedAndEncrypted(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir)
	_, acme := f.provision("acme")
	const path = "clusters/acme/s3"

	var last controlplane.SinkResponse
	for _, tt := range []struct {
		fields string
		writes bool
		secret string // of the running sink
	}{
		{withSecret, true, s3Secret},
		{` , "enabled": null`, false, s3Secret},
		{withSecret, true, s3Secret},
		{`,"enabled":false`, true, ""},
		{`,"format":"parquet"`, true, s3Secret},
		{`,"secretKey":"new-` + s3Secret + `"`, true, "new-" + s3Secret},
	} {
		before := last.UpdatedAt
		resp := f.control("PUT", path, sinkBody(tt.fields))
		resp.expect("200", `"secretKeySet":true`, `"bucket":"b"`, acme.BrokerTenant.String()).decode(&last)
		f.control("GET", path, "").expect("200", resp.body)

		secret := ""
		for _, sink := range f.sinks() {
			secret += sink.SecretKey.Reveal()
		}
		if (last.UpdatedAt > before) != tt.writes || secret != tt.secret {
			t.Errorf("%+v: updatedAt went from %s to %s, the secret is %q", tt, before, last.UpdatedAt, secret)
		}
	}
	f.checkNoSecret(fmt.Sprint(f.stored(record.ProxyTenant), f.sinks()))

	f.close()
	f = openProxy(t, dir, "QUEEN_ENCRYPTION_KEY="+strings.Repeat("cd", 32))
	if sinks := f.sinks(); len(sinks) != 1 || sinks[0].Err == nil {
		t.Errorf("with another key: %v", sinks)
	}

	f.control("PUT", path, sinkBody(`,"enabled":false`)).expect("200")
	f.control("DELETE", path, "").expect("200", `{"cluster":"acme","removed":true}`)
	f.control("GET", path, "").expect("404 s3_unset")
}

func TestTenantLearnsWhatItsLakeLacksBeforeItStopsMirroring(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.provision("acme")
	const path, unmirrored = "clusters/acme/s3", `"unmirrored":{"queues":1,"queue":"orders","oldest":1`
	f.control("PUT", path, sinkBody(withSecret+`,"enabled":false`)).expect("200")
	f.push(key).expect("201")
	f.control("PUT", path, sinkBody(`,"enabled":false,"queues":"orders"`)).expect("200")
	f.control("PUT", path, sinkBody(`,"queues":"other"`)).expect("409 conflict", "orders", "abandon=true")
	f.control("GET", path, "").expect("200", `"queues":"orders"`)
	f.control("PUT", path, sinkBody("")).expect("200")
	f.control("PUT", path+"?abandon=false", sinkBody(`,"queues":"other"`)).expect("409 conflict")
	f.control("PUT", path+"?abandon=true", sinkBody(`,"enabled":false,"queues":"other"`)).expect("200", unmirrored)
	f.control("PUT", path+"?abandon=false", sinkBody(`,"queues":"other"`)).expect("200")

	f.control("PUT", path, sinkBody("")).expect("200")
	f.push(key).expect("201")
	f.control("DELETE", path+"?dry_run=true", "").expect("400 invalid")
	f.control("DELETE", path+"?dryRun=true", "").expect("200", `"removed":false`, unmirrored)
	f.control("DELETE", path, "").expect("200", `"removed":true`, unmirrored)
}

func TestPurgeAndDelete(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, acme := f.provision("acme")
	tenant := acme.BrokerTenant.String()
	writeAsSink := func(op sinkapi.Op) {
		if _, _, err := f.node.broker.KV(tenant).Batch(t.Context(), []sinkapi.Op{op}); err != nil {
			t.Fatal(err)
		}
	}

	f.push(key).expect("201")
	f.withKey(key, "PUT", "/api/v1/kv/ns/key", `{"value":1,"forever":true}`).expect("200")
	f.control("PUT", "clusters/acme/s3", sinkBody(withSecret+`,"enabled":false`)).expect("200")
	const newKey = `{"cluster_id":"acme","scopes":["read"]}`
	for range 90 { // more keys than one KV batch can delete
		f.control("POST", "keys", newKey).expect("201")
	}

	f.control("POST", "tenants/acme/purge", "").expect("409 not_deleting")
	f.control("DELETE", "tenants/acme?force=true", "").expect("409 not_deleting")
	f.setStatus("tenants/acme", "deleting")
	f.control("POST", "keys", newKey).expect("409 deleting")
	f.control("POST", "clusters", `{"tenant_id":"acme","slug":"x"}`).expect("409 deleting")
	f.control("POST", "clusters/acme/configure", `{"queue":"x"}`).expect("409 deleting")

	writeAsSink(sinkapi.Op{Kind: sinkapi.OpPut, Key: "lease", Value: []byte("1"), TTL: time.Hour})
	f.control("POST", "tenants/acme/purge", "").expect("200", `"done":false,"waiting_for_sink":"acme"`)
	f.control("GET", "clusters/acme/s3", "").expect("404 s3_unset")
	f.control("PUT", "tenants/acme/status", `{"status":"active"}`).expect("409 deleting")
	f.control("DELETE", "tenants/acme", "").expect("409 not_purged")

	writeAsSink(sinkapi.Op{Kind: sinkapi.OpDelete, Key: "lease"})
	f.control("POST", "tenants/acme/purge", "").expect("200", `"done":true`)
	if left := f.stored(tenant); len(left) > 0 {
		t.Errorf("the purge left %q", left)
	}

	f.control("DELETE", "tenants/acme", "").expect("200")
	if left := f.stored(record.ProxyTenant); len(left) != 2 {
		t.Errorf("want only the revision and the tombstone, got %q", left)
	}

	writeAsSink(sinkapi.Op{Kind: sinkapi.OpPut, Key: "late", Value: []byte("1"), Forever: true})
	if err := f.node.controlPlane.Sweep(t.Context()); err != nil || len(f.stored(tenant)) > 0 {
		t.Errorf("the sweep left %q: %v", f.stored(tenant), err)
	}

	f.control("POST", "provision", `{"tenant_slug":"x","broker_tenant_uuid":"`+tenant+`"}`).expect("409 conflict")
	f.provision("acme")
	f.push(key).expect("401 unauthorized")
}

func TestForcedDeleteKeepsOnlyTheDefaultTenant(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, acme := f.provision("acme")
	f.push(key).expect("201")
	f.control("POST", "clusters", `{"tenant_id":"acme","slug":"old","broker_tenant_uuid":"`+record.DefaultTenant+`"}`).
		expect("201")
	f.control("POST", "clusters/old/configure", `{"queue":"kept"}`).expect("200")
	f.setStatus("tenants/acme", "deleting")
	f.control("POST", "tenants/acme/purge", "").expect("409 system_tenant")
	f.control("DELETE", "tenants/acme?force=true", "").expect("200")
	f.control("GET", "clusters", "").expect("200", `{"clusters":[]}`)
	err := f.node.controlPlane.Sweep(t.Context())
	if got := fmt.Sprint(f.stored(acme.BrokerTenant.String()), f.stored(record.DefaultTenant)); got != "[] [kept]" {
		t.Errorf("got %s, %v", got, err)
	}
}

// Three control plane stores share nothing but the raft log, as they would on different nodes. They
// all create the same tenants at once, and each tenant must be created only once.
func TestConcurrentStoresCreateEachTenantOnce(t *testing.T) {
	const count = 130 // more than one page of a scan
	f := openProxy(t, t.TempDir())

	var callers sync.WaitGroup
	for range 3 {
		handler := controlplane.NewHandler(f.node.newControlPlane(), controlToken, nil, nil)
		callers.Go(func() {
			for i := range count {
				body := strings.NewReader(fmt.Sprintf(`{"tenant_slug":"t%d"}`, i))
				r := httptest.NewRequest("POST", "/api/cp/provision", body)
				r.Header.Set(controlplane.TokenHeader, controlToken)

				w := httptest.NewRecorder()
				handler.ServeHTTP(w, r)
				if w.Code != http.StatusCreated && w.Code != http.StatusConflict {
					t.Error(w.Code, w.Body)
				}
			}
		})
	}
	callers.Wait()

	var list controlplane.ClusterList
	f.control("GET", "clusters", "").decode(&list)
	if len(list.Clusters) != count {
		t.Errorf("%d clusters, want %d", len(list.Clusters), count)
	}
}
