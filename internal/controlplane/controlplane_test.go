package controlplane_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/controlplane"
	"queen/internal/testutil/proxytest"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// stored returns one line for each queue and KV entry of a broker tenant.
func (f *proxyFixture) stored(id record.TenantID) (lines []string) {
	f.T.Helper()
	names, err := f.node.ControlPlane().Broker().State().DocumentNames(f.T.Context(), id, 1000)
	if err != nil {
		f.T.Fatal(err)
	}

	err = f.node.ControlPlane().Broker().State().Read(func(r *state.Reader) error {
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
		f.T.Fatal(err)
	}
	return lines
}

func TestControlPlaneNeedsItsToken(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.Provision("acme")
	off := openProxy(t, t.TempDir(), "QUEEN_PROXY_CP_TOKEN=")
	for _, route := range controlplane.Routes() {
		path := strings.ReplaceAll(route.Pattern, "{ref}", "acme")
		for _, token := range []string{"", key, proxytest.Token + "x"} {
			f.WithKey(key, route.Method, path, "", protocol.ControlPlaneHeader, token).Expect("401 unauthorized")
			off.Send(route.Method, path, "", protocol.ControlPlaneHeader, token).Expect("404 not_found")
		}
	}
}

func TestControlPlaneChangesRejectUnknownParametersAndFields(t *testing.T) {
	f := openProxy(t, t.TempDir())
	for _, route := range controlplane.Routes() {
		if route.Method == "GET" {
			continue
		}
		path := strings.Replace(strings.TrimPrefix(route.Pattern, protocol.ControlPlanePath), "{ref}", "acme", 1)
		f.Control(route.Method, path+"?dryrun=true", "").Expect("400 invalid", `query parameter \"dryrun\"`)
		if route.Method == "DELETE" || strings.HasSuffix(path, "/purge") {
			f.Control(route.Method, path, `{"dryRun":true}`).Expect("400 invalid", `\"dryRun\"`)
		}
	}
	f.Control("DELETE", "clusters/acme/s3?dryRun", "").Expect("400 invalid", "true or false")
	f.Control("DELETE", "tenants/acme?force=yes", "").Expect("400 invalid", "true or false")
}

func TestTenantsAndClusters(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, acme := f.Provision("acme")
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
		{"POST", "clusters", adopt(record.ProxyTenant.String()), "409 system_tenant"},
		{"POST", "clusters", adopt(record.NoTenant.String()), "409 system_tenant"},
		{"PUT", "clusters/acme/status", `{"status":"grace"}`, "400 invalid"},
		{"GET", "clusters/" + acme.ID, "", "200"},
		{"GET", "clusters/acme%00", "", "404 cluster_unknown"},
		{"PUT", "clusters/acme/overrides", "{}", "404 not_found"},
	} {
		f.Control(tt.method, tt.path, tt.body).Expect(tt.want)
	}
	if after := f.stored(record.ProxyTenant); !slices.Equal(before, after) {
		t.Errorf("the entries changed from %q to %q", before, after)
	}

	f.Control("POST", "bootstrap", `{"tenant_slug":"globex"}`).Expect("201", `"api_key":"qk_live_`)
	f.Control("GET", "tenants", "").Expect("200", `"acme"`, `"globex"`)
	f.Push(key).Expect("201")

	var usage protocol.Usage
	f.Control("GET", "clusters/acme/usage", "").
		Expect("200", `"queues":1,"partitions":2,"messages":3,"messages_pushed":3`).Decode(&usage)
	if usage.Bytes == 0 {
		t.Error("the usage has no bytes")
	}
	f.Control("GET", "clusters/globex/usage", "").Expect("200", `"queues":0`)
}

func TestClusterCreatesItsMissingTenantOnce(t *testing.T) {
	f := openProxy(t, t.TempDir())
	var first, second protocol.ClusterInfo
	f.Control("POST", "clusters", `{"tenant_slug":"acme","slug":"acme-main"}`).Expect("201").Decode(&first)
	f.Control("POST", "clusters", `{"tenant_slug":"acme","slug":"acme-test"}`).Expect("201").Decode(&second)
	f.Control("GET", "tenants/acme", "").Expect("200", first.TenantID, `"status":"active"`)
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
	f.Provision("acme")
	f.Control("POST", "clusters",
		`{"tenant_id":"acme","slug":"old","broker_tenant_uuid":"`+record.DefaultTenant.String()+`"}`).
		Expect("201")
	everyMethod := func(slug, body, want string) {
		t.Helper()
		for method, body := range map[string]string{"PUT": body, "GET": "", "DELETE": ""} {
			f.Control(method, "clusters/"+slug+"/s3", body).Expect(want)
		}
	}

	for _, body := range []string{
		``, `[]`, `null`, `{} {}`, `"` + proxytest.S3Secret + `"`,
		`{"secretKey":" "}`, `{"secretKey":["` + proxytest.S3Secret + `"]}`,
		`{"secretKey":"` + strings.Repeat("s", 4097) + `"}`, `{"enabled":"` + proxytest.S3Secret + `"}`,
		`{"prefix":"` + strings.Repeat("p", 32<<10) + `"}`,
	} {
		f.Control("PUT", "clusters/nobody/s3", body).Expect("400 invalid")
	}
	everyMethod("nobody", "{}", "404 cluster_unknown")

	const path = "clusters/acme/s3"
	for _, owner := range []string{"tenants/acme", "clusters/acme"} {
		f.SetStatus(owner, "deleting")
		everyMethod("old", "{}", "409 system_tenant")
		f.Control("PUT", path, "{}").Expect("409 deleting")
		f.Control("GET", path, "").Expect("404 s3_unset")
		f.Control("DELETE", path, "").Expect("200", `{"cluster":"acme","removed":false}`)
		f.SetStatus(owner, "active")
	}

	for field, text := range map[string]string{
		`"secretKey":null`: "secretKey is required",
		`"maxWindowMs":50`: "maxWindowMs=50 is outside 100..=86400000",
		`"memoryMb":1`:     "shared by all sinks",
		`"color":1`:        "is not a setting",
		`"secretkey":"` + proxytest.S3Secret + `"`: "looks like a secret",
		`"format":"` + proxytest.S3Secret + `"`:    "format=***",
	} {
		f.Control("PUT", path, proxytest.SinkBody(proxytest.WithSecret+","+field)).Expect("400 invalid", text)
	}
	f.Control("PUT", path, proxytest.SinkBody(proxytest.WithSecret)).Expect("409 encryption_required")
	f.Control("GET", path, "").Expect("404 s3_unset")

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
	_, acme := f.Provision("acme")
	const path = "clusters/acme/s3"

	var last protocol.SinkResponse
	for _, tt := range []struct {
		fields string
		writes bool
		secret string // of the running sink
	}{
		{proxytest.WithSecret, true, proxytest.S3Secret},
		{` , "enabled": null`, false, proxytest.S3Secret},
		{proxytest.WithSecret, true, proxytest.S3Secret},
		{`,"enabled":false`, true, ""},
		{`,"format":"parquet"`, true, proxytest.S3Secret},
		{`,"secretKey":"new-` + proxytest.S3Secret + `"`, true, "new-" + proxytest.S3Secret},
	} {
		before := last.UpdatedAt
		resp := f.Control("PUT", path, proxytest.SinkBody(tt.fields))
		resp.Expect("200", `"secretKeySet":true`, `"bucket":"b"`, acme.BrokerTenant.String()).Decode(&last)
		f.Control("GET", path, "").Expect("200", resp.Body)

		secret := ""
		for _, sink := range f.sinks() {
			secret += sink.SecretKey.Reveal()
		}
		if (last.UpdatedAt > before) != tt.writes || secret != tt.secret {
			t.Errorf("%+v: updatedAt went from %s to %s, the secret is %q", tt, before, last.UpdatedAt, secret)
		}
	}
	f.CheckNoSecret(fmt.Sprint(f.stored(record.ProxyTenant), f.sinks()))

	f.close()
	f = openProxy(t, dir, "QUEEN_ENCRYPTION_KEY="+strings.Repeat("cd", 32))
	if sinks := f.sinks(); len(sinks) != 1 || sinks[0].Err == nil {
		t.Errorf("with another key: %v", sinks)
	}

	f.Control("PUT", path, proxytest.SinkBody(`,"enabled":false`)).Expect("200")
	f.Control("DELETE", path, "").Expect("200", `{"cluster":"acme","removed":true}`)
	f.Control("GET", path, "").Expect("404 s3_unset")
}

func TestPurgeAndDelete(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, acme := f.Provision("acme")
	tenant := acme.BrokerTenant
	writeAsSink := func(op sinkapi.Op) {
		if _, _, err := f.node.ControlPlane().Broker().KV(tenant).Batch(t.Context(), []sinkapi.Op{op}); err != nil {
			t.Fatal(err)
		}
	}

	f.Push(key).Expect("201")
	f.WithKey(key, "PUT", "/api/v1/kv/ns/key", `{"value":1,"forever":true}`).Expect("200")
	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret+`,"enabled":false`)).Expect("200")
	const newKey = `{"cluster_id":"acme","scopes":["read"]}`
	for range 90 { // more keys than one KV batch can delete
		f.Control("POST", "keys", newKey).Expect("201")
	}

	f.Control("POST", "tenants/acme/purge", "").Expect("409 not_deleting")
	f.Control("DELETE", "tenants/acme?force=true", "").Expect("409 not_deleting")
	f.SetStatus("tenants/acme", "deleting")
	f.Control("POST", "keys", newKey).Expect("409 deleting")
	f.Control("POST", "clusters", `{"tenant_id":"acme","slug":"x"}`).Expect("409 deleting")
	f.Control("POST", "clusters/acme/configure", `{"queue":"x"}`).Expect("409 deleting")

	writeAsSink(sinkapi.Op{Kind: sinkapi.OpPut, Key: "lease", Value: []byte("1"), TTL: time.Hour})
	f.Control("POST", "tenants/acme/purge?abandon=true", "").Expect("200", `"done":false,"waiting_for_sink":"acme"`)
	f.Control("GET", "clusters/acme/s3", "").Expect("404 s3_unset")
	f.Control("PUT", "tenants/acme/status", `{"status":"active"}`).Expect("409 deleting")
	f.Control("DELETE", "tenants/acme", "").Expect("409 not_purged")

	writeAsSink(sinkapi.Op{Kind: sinkapi.OpDelete, Key: "lease"})
	f.Control("POST", "tenants/acme/purge", "").Expect("200", `"done":true`)
	if left := f.stored(tenant); len(left) > 0 {
		t.Errorf("the purge left %q", left)
	}

	f.Control("DELETE", "tenants/acme", "").Expect("200")
	if left := f.stored(record.ProxyTenant); len(left) != 2 {
		t.Errorf("want only the revision and the tombstone, got %q", left)
	}

	writeAsSink(sinkapi.Op{Kind: sinkapi.OpPut, Key: "late", Value: []byte("1"), Forever: true})
	if err := f.node.ControlPlane().Sweep(t.Context()); err != nil || len(f.stored(tenant)) > 0 {
		t.Errorf("the sweep left %q: %v", f.stored(tenant), err)
	}

	f.Control("POST", "provision", `{"tenant_slug":"x","broker_tenant_uuid":"`+tenant.String()+`"}`).
		Expect("409 conflict")
	f.Provision("acme")
	f.Push(key).Expect("401 unauthorized")
}

func TestPurgeStartsWithUnmirroredRecordsOnlyToAbandonThem(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir)
	for _, slug := range []string{"acme", "globex"} {
		key, _ := f.Provision(slug)
		f.Control("PUT", "clusters/"+slug+"/s3", proxytest.SinkBody(proxytest.WithSecret+`,"enabled":false`)).
			Expect("200")
		f.Push(key).Expect("201")
		f.Control("POST", "clusters", `{"tenant_id":"`+slug+`","slug":"`+slug+`-empty"}`).Expect("201")
		f.SetStatus("tenants/"+slug, "deleting")
	}
	expectRefusals := func() {
		t.Helper()
		const lacks = "for acme, the lake lacks records of 1 queue(s)"
		f.Control("POST", "tenants/acme/purge", "").Expect("409 conflict", lacks, "?abandon=true")
		f.Control("POST", "tenants/acme/purge?abandon=false", "").Expect("409 conflict", lacks)
		f.Control("DELETE", "tenants/acme?force=true", "").Expect("409 conflict", lacks)
	}
	expectRefusals()
	f.Control("POST", "tenants/acme/purge?abandon=yes", "").Expect("400 invalid")
	f.Control("DELETE", "tenants/acme?force=true&abandon=yes", "").Expect("400 invalid")
	f.Control("DELETE", "tenants/acme?abandon=true", "").Expect("409 not_purged")
	f.Control("GET", "clusters/acme/s3", "").Expect("200")

	f.close()
	f = openProxy(t, dir, "QUEEN_S3_EMBEDDED=false") // other nodes may run the sinks
	expectRefusals()

	f.Control("POST", "tenants/acme/purge?abandon=true", "").Expect("200")
	f.Control("POST", "tenants/acme/purge", "").Expect("200", `"done":true`)
	f.Control("DELETE", "tenants/acme", "").Expect("200")
	f.Control("DELETE", "tenants/globex?force=true&abandon=true", "").Expect("200")
	f.Control("GET", "clusters", "").Expect("200", `{"clusters":[]}`)
}

func TestForcedDeleteKeepsOnlyTheDefaultTenant(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, acme := f.Provision("acme")
	f.Push(key).Expect("201")
	f.Control("POST", "clusters",
		`{"tenant_id":"acme","slug":"old","broker_tenant_uuid":"`+record.DefaultTenant.String()+`"}`).
		Expect("201")
	f.Control("POST", "clusters/old/configure", `{"queue":"kept"}`).Expect("200")
	f.SetStatus("tenants/acme", "deleting")
	f.Control("POST", "tenants/acme/purge", "").Expect("409 system_tenant")
	f.Control("DELETE", "tenants/acme?force=true", "").Expect("200")
	f.Control("GET", "clusters", "").Expect("200", `{"clusters":[]}`)
	err := f.node.ControlPlane().Sweep(t.Context())
	if got := fmt.Sprint(f.stored(acme.BrokerTenant), f.stored(record.DefaultTenant)); got != "[] [kept]" {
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
		handler := controlplane.NewHandler(f.node.ControlPlane().Sibling(), proxytest.Token, nil, nil)
		callers.Go(func() {
			for i := range count {
				body := strings.NewReader(fmt.Sprintf(`{"tenant_slug":"t%d"}`, i))
				r := httptest.NewRequest("POST", "/api/cp/provision", body)
				r.Header.Set(protocol.ControlPlaneHeader, proxytest.Token)

				w := httptest.NewRecorder()
				handler.ServeHTTP(w, r)
				if w.Code != http.StatusCreated && w.Code != http.StatusConflict {
					t.Error(w.Code, w.Body)
				}
			}
		})
	}
	callers.Wait()

	var list protocol.ClusterList
	f.Control("GET", "clusters", "").Decode(&list)
	if len(list.Clusters) != count {
		t.Errorf("%d clusters, want %d", len(list.Clusters), count)
	}
}
