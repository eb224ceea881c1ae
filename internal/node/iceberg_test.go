package node

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"queen/broker/protocol"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const tablesPath = "/iceberg/v1/namespaces/queen/tables"

func openBucket(t *testing.T, secret string) (store *fakes3.Server, endpoint string) {
	store = fakes3.New(fakes3.Options{Bucket: "lake", Secret: secret})
	t.Cleanup(store.Close)
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}
	return store, endpoint
}

// waitUntil polls until done returns true.
func waitUntil(t *testing.T, what string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); {
		waited := time.Since(start)
		if waited > time.Minute {
			t.Fatal("timed out waiting until", what)
		}
		// Most conditions send a request, so check less often as the wait gets longer.
		time.Sleep(min(10*time.Millisecond+waited/10, 200*time.Millisecond))
	}
}

// openCatalog starts a node that has published the table orders, and returns a client that may only
// read.
func openCatalog(t *testing.T, settings ...string) (*Node, identity, *fakes3.Server) {
	store, endpoint := openBucket(t, "hunter2")
	n := openSecureNode(t, append(settings, "QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=*", "QUEEN_S3_REGION=r",
		"QUEEN_S3_ENDPOINT="+endpoint, "QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_BUCKET=lake", "QUEEN_S3_ACCESS_KEY=queen",
		"QUEEN_S3_SECRET_KEY=hunter2", "QUEEN_S3_START=earliest", "QUEEN_S3_MAX_WINDOW_MS=100",
		"QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=20", "QUEEN_S3_FORMAT=parquet",
		"QUEEN_S3_ICEBERG=true")...)
	reader := withRole(t, n, "read-only")
	reader.expect(t, 200, "GET", tablesPath, "")
	withRole(t, n, "write-only").expect(t, 201, "POST", "/api/v1/push", proxytest.GuidePush)
	waitUntil(t, "the table is published", func() bool {
		status, _ := reader.send(t, "HEAD", tablesPath+"/orders", "")
		return status == 200
	})
	return n, reader, store
}

// checkIcebergError checks that text is an error in the shape of the REST specification.
func checkIcebergError(t *testing.T, text string, status int, exception, message string) {
	t.Helper()
	var body struct {
		Error struct {
			Message, Type string
			Code          int
		}
	}
	err := json.Unmarshal([]byte(text), &body)
	if e := body.Error; err != nil || e.Code != status || e.Type != exception || !strings.Contains(e.Message, message) {
		t.Errorf("got %s, want %d %s with %q", text, status, exception, message)
	}
}

func TestCatalogServesThePublishedVersion(t *testing.T) {
	n, reader, store := openCatalog(t)
	for path, want := range map[string]string{
		"/iceberg/v1/namespaces":              `{"namespaces":[["queen"]]}`,
		"/iceberg/v1/namespaces?parent=queen": `{"namespaces":[]}`,
		"/iceberg/v1/namespaces/queen":        `{"namespace":["queen"],"properties":{}}`,
		tablesPath:                            `{"identifiers":[{"namespace":["queen"],"name":"orders"}]}`,
	} {
		if got := reader.expect(t, 200, "GET", path, ""); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}

	load := func() (table protocol.IcebergTableResponse) {
		if err := json.Unmarshal([]byte(reader.expect(t, 200, "GET", tablesPath+"/orders", "")), &table); err != nil {
			t.Fatal(err)
		}
		return table
	}
	first := load()
	key := strings.TrimPrefix(first.MetadataLocation, "s3://lake/")
	dataPath := `"write.data.path":"s3://lake/queen/tenant=` + record.DefaultTenant.String() + `/queue=orders",`
	before, after, hasDataPath := strings.Cut(string(first.Metadata), dataPath)
	if file, _ := store.Object(key); string(file) != before+after || !hasDataPath {
		t.Errorf("%s is\n%s\nbut the catalog returns\n%s", key, file, first.Metadata)
	}

	// The next version is in the bucket before the KV entry publishes it.
	release := make(chan struct{})
	store.Script(fakes3.Rule{Op: "put", Key: "version-hint.text", Hold: release})
	withRole(t, n, "write-only").expect(t, 201, "POST", "/api/v1/push", proxytest.GuidePush)
	waitUntil(t, "version 2 is written", func() bool {
		_, ok := store.Object(strings.Replace(key, "/v1.", "/v2.", 1))
		return ok
	})
	if got := load(); !reflect.DeepEqual(got, first) {
		t.Errorf("the catalog serves %s before it is published", got.MetadataLocation)
	}

	close(release)
	waitUntil(t, "version 2 is served", func() bool {
		return strings.Contains(string(load().Metadata), `"total-records":"6"`)
	})
}

func TestCatalogErrors(t *testing.T) {
	rounds.Slow(t)
	n, reader, store := openCatalog(t)
	admin := withRole(t, n, "admin")
	pageViews := sinkstate.TableName("page-views")
	admin.expect(t, 201, "POST", "/api/v1/push", `{"items":[{"queue":"page-views","payload":1}]}`)
	waitUntil(t, "page-views has a table", func() bool {
		return strings.Contains(reader.expect(t, 200, "GET", tablesPath, ""), pageViews)
	})

	const noTable, unsupported = "NoSuchTableException", "UnsupportedOperationException"
	for _, c := range []struct {
		caller             identity
		method, path       string
		status             int
		exception, message string
	}{
		{identity{url: n.URL()}, "GET", tablesPath, 401, "NotAuthorizedException", "Authentication required"},
		{withRole(t, n, "write-only"), "GET", tablesPath, 403, "ForbiddenException", "permissions"},
		{reader, "GET", "/iceberg/v1/namespaces/x/tables", 404, "NoSuchNamespaceException", `are in "queen"`},
		{reader, "GET", "/iceberg/v1/namespaces?parent=x", 404, "NoSuchNamespaceException", ""},
		{reader, "GET", "/iceberg/v1/namespaces/queen%1Forders/tables/snapshots", 404, noTable, ""},
		{reader, "GET", tablesPath + "/page_views", 404, noTable, `"page-views" is queen.` + pageViews},
		{reader, "GET", tablesPath + "/Or.ders", 404, noTable, sinkstate.TableName("Or.ders")},
		{reader, "GET", tablesPath + "/" + strings.Repeat("x", 5000), 404, noTable, ""},
		{reader, "GET", tablesPath + "/%ff", 400, "BadRequestException", "UTF-8"},
		{reader, "GET", "/iceberg/v1/v1/config", 404, "NotFoundException", "without /v1"},
		{reader, "POST", tablesPath + "/orders", 405, unsupported, "read-only"},
		{admin, "POST", tablesPath, 405, unsupported, "read-only"},
		{admin, "DELETE", tablesPath + "/orders?purgeRequested=true", 405, unsupported, "read-only"},
		{admin, "POST", "/iceberg/v1/transactions/commit", 405, unsupported, "read-only"},
	} {
		checkIcebergError(t, c.caller.expect(t, c.status, c.method, c.path, ""), c.status, c.exception, c.message)
	}

	unavailable := func(message string) {
		t.Helper()
		checkIcebergError(t, reader.expect(t, 503, "GET", tablesPath+"/orders", ""), 503,
			"ServiceUnavailableException", message)
	}
	key := sinkstate.TableRoot("queen", record.DefaultTenant, "orders") + "/metadata/v1.metadata.json"
	store.Put(key, []byte(`{"cut`))
	unavailable("not in the form that Queen writes")
	store.Script(fakes3.Rule{Op: "get", Key: "v1.metadata.json", Status: 403, Code: "AccessDenied"})
	unavailable("s3:GetObject")

	off, _ := openNode(t, t.TempDir())
	checkIcebergError(t, identity{url: off.URL()}.expect(t, 404, "GET", tablesPath, ""), 404, "NotFoundException",
		"QUEEN_S3_ICEBERG=true")
}

func TestLimitedTokenSeesOnlyTheTablesOfItsQueues(t *testing.T) {
	rounds.Slow(t)
	n, reader, store := openCatalog(t)
	token := signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret),
		jwt.MapClaims{"role": "read-only", "queues": []string{"page-views", "user_*"}})
	limited := identity{url: n.URL()}.with("Authorization: " + token)
	publish := func(queue string) {
		withRole(t, n, "write-only").expect(t, 201, "POST", "/api/v1/push",
			`{"items":[{"queue":"`+queue+`","payload":1}]}`)
		waitUntil(t, queue+" has a table", func() bool {
			status, _ := reader.send(t, "HEAD", tablesPath+"/"+sinkstate.TableName(queue), "")
			return status == 200
		})
	}

	own := sinkstate.TableName("page-views")
	publish("page-views")
	limited.expect(t, 200, "GET", tablesPath+"/"+own, "")
	limited.expect(t, 405, "POST", tablesPath+"/"+own, "")

	// These queues have names, or tables, that resemble those of the token.
	others := []string{"page_views", "Page.Views", "page.views", own, "user-events"}
	look := func() string {
		seen := limited.expect(t, 200, "GET", tablesPath, "")
		seen += limited.expect(t, 404, "GET", tablesPath+"/user_events", "")
		for _, queue := range others {
			seen += limited.expect(t, 404, "GET", tablesPath+"/"+sinkstate.TableName(queue), "")
		}
		return seen
	}
	before := look()
	if strings.Contains(before, "orders") || !strings.Contains(before, `"name":"`+own) ||
		!strings.Contains(before, "is queen."+own) {
		t.Errorf("want only the table %s, in the list and in a hint: %s", own, before)
	}

	for _, queue := range others {
		publish(queue)
	}
	// An error of the bucket must not reveal a table either.
	store.Script(fakes3.Rule{Op: "get", Key: "v1.metadata.json", Status: 403, Code: "AccessDenied"})
	if after := look(); after != before {
		t.Errorf("other queues have changed the responses from\n%s\nto\n%s", before, after)
	}
}

func TestHungBucketDoesNotLetTheCatalogTakeAllConnections(t *testing.T) {
	n, reader, store := openCatalog(t, "QUEEN_MAX_CONNECTIONS=8")
	release := make(chan struct{})
	store.Script(fakes3.Rule{Op: "get", Key: "v1.metadata.json", Hold: release})

	const mayWait, requests = 6, 7
	statuses := make(chan int, requests)
	for range requests {
		go func() {
			status, _ := reader.send(t, "GET", tablesPath+"/orders", "")
			statuses <- status
		}()
	}
	if status := <-statuses; status != 429 {
		t.Errorf("request %d got %d", requests, status)
	}

	withRole(t, n, "write-only").expect(t, 201, "POST", "/api/v1/push", `{"items":[{"queue":"other","payload":1}]}`)
	reader.expect(t, 200, "GET", tablesPath, "")

	close(release)
	for range mayWait {
		if status := <-statuses; status != 200 {
			t.Errorf("a waiting request got %d", status)
		}
	}
}

// The tenants share a bucket and a prefix, so only the catalog separates them.
func TestTenantSeesOnlyItsOwnTables(t *testing.T) {
	_, endpoint := openBucket(t, proxytest.S3Secret)
	f := openProxy(t, t.TempDir(), "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=20",
		"QUEEN_TENANCY_HEADER=true", "QUEEN_KV_TRUSTED_PROXY=1")

	keys, tenants := map[string]string{}, map[string]string{}
	for _, name := range []string{"acme", "globex"} {
		key, cluster := f.Provision(name)
		keys[name] = key
		tenants[name] = cluster.BrokerTenant.String()
		f.Control("PUT", "clusters/"+name+"/s3", fmt.Sprintf(`{"endpoint":%q,"region":"r","bucket":"lake",`+
			`"pathStyle":true,"accessKey":"queen","queues":"*","start":"earliest","maxWindowMs":100,`+
			`"format":"parquet","iceberg":true%s}`, endpoint, proxytest.WithSecret)).Expect("200")
		f.WithKey(key, "POST", "/api/v1/push",
			`{"items":[{"queue":"orders","payload":1},{"queue":"`+name+`","payload":1}]}`).Expect("201")
	}

	for name, key := range keys {
		waitUntil(t, name+" has its tables", func() bool {
			return strings.Count(f.WithKey(key, "GET", tablesPath, "").Body, `"name"`) == 2
		})
	}

	for name, other := range map[string]string{"acme": "globex", "globex": "acme"} {
		get := func(path string) proxytest.Response {
			return f.WithKey(keys[name], "GET", path, "", "X-Queen-Tenant", tenants[other])
		}
		seen := get(tablesPath).Expect("200", `"`+name+`"`).Body +
			get(tablesPath+"/orders").Expect("200", tenants[name]).Body
		if strings.Contains(seen, other) || strings.Contains(seen, tenants[other]) {
			t.Errorf("%s sees %s", name, seen)
		}
		get(tablesPath+"/"+other).Expect("404", "NoSuchTableException")
		get(tablesPath + "/..%2F" + strings.ReplaceAll(tenants[other], "-", "_") + "%2Forders").Expect("404")
	}

	checkIcebergError(t, f.WithKey("wrong", "GET", tablesPath, "").Body, 401, "NotAuthorizedException", "API key")
	f.WithKey(keys["acme"], "DELETE", tablesPath+"/orders", "").Expect("405", "read-only")
}

func TestTenantIsToldToUseTheViewsForAnUnfilledColumn(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	_, endpoint := openBucket(t, proxytest.S3Secret)
	f := openProxy(t, t.TempDir(), "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=20")
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/s3", fmt.Sprintf(`{"endpoint":%q,"region":"r","bucket":"lake",`+
		`"pathStyle":true,"accessKey":"queen","queues":"*","maxWindowMs":100,"format":"parquet","iceberg":true%s}`,
		endpoint, proxytest.WithSecret)).Expect("200")
	f.WithKey(key, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":{"n":1}}]}`).Expect("201")
	waitUntil(t, "the table exists", func() bool {
		return strings.Contains(f.WithKey(key, "GET", tablesPath, "").Body, `"orders"`)
	})

	overview := func() proxytest.Response { return f.WithKey(key, "GET", protocol.ConsolePath+"overview", "") }
	isReported := func() bool { return strings.Contains(overview().Body, "column_unfilled") }
	f.WithKey(key, "POST", "/api/v1/configure", `{"queue":"orders","columns":[{"name":"n","type":"long"}]}`).
		Expect("200")
	waitUntil(t, "the column is reported", isReported)
	overview().Expect("200", "earlier records: n.", "queen lake ddl --broker", "--acknowledge")

	f.WithKey(key, "POST", protocol.FillPath, `{"queue":"orders"}`).Expect("400 bad_request", "queen lake ddl")
	f.WithKey(key, "POST", protocol.FillPath, `{"queue":"orders","acknowledge":["n"]}`).Expect("200")
	waitUntil(t, "the problem has ended", func() bool { return !isReported() })
}
