package controlplane_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const (
	sinkPath    = "clusters/acme/s3"
	ordersPath  = "/api/v1/resources/queues/orders"
	lacksOrders = `"unmirrored":{"queues":1,"queue":"orders","oldest":1`
)

// sinkFixture has the cluster acme and a bucket. A window stays open for minutes, unless it is flushed.
type sinkFixture struct {
	*proxyFixture
	key      string
	tenant   record.TenantID
	store    *fakes3.Server
	endpoint string
}

func newSinkFixture(t *testing.T) *sinkFixture {
	t.Helper()
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: proxytest.S3Secret})
	t.Cleanup(store.Close)
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}

	f := openProxy(t, t.TempDir(), "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=10")
	key, acme := f.Provision("acme")
	return &sinkFixture{proxyFixture: f, key: key, tenant: acme.BrokerTenant, store: store, endpoint: endpoint}
}

// put sets the sink. more has further fields, which may replace queues.
func (f *sinkFixture) put(query, more string) proxytest.Response {
	return f.Control("PUT", sinkPath+query, fmt.Sprintf(`{"endpoint":%q,"region":"r","bucket":"lake","pathStyle":true,`+
		`"accessKey":"id","queues":"*","align":"none"%s%s}`, f.endpoint, proxytest.WithSecret, more))
}

func (f *sinkFixture) configure(options string) {
	f.T.Helper()
	f.WithKey(f.key, "POST", "/api/v1/configure", `{"queue":"orders","options":{`+options+`}}`).Expect("200")
}

func (f *sinkFixture) expectMirrored(want int) {
	f.T.Helper()
	var records int
	for _, key := range f.store.Keys() {
		var manifest struct{ Records int }
		data, _ := f.store.Object(key)
		if strings.Contains(key, "/windows/") && json.Unmarshal(data, &manifest) == nil {
			records += manifest.Records
		}
	}
	if records != want {
		f.T.Errorf("%d of %d records are in the bucket", records, want)
	}
}

// holdUploads makes the bucket accept no object until release is called.
func (f *sinkFixture) holdUploads() (release func()) {
	hold := make(chan struct{})
	f.store.Script(fakes3.Rule{Op: "put", Hold: hold})
	return func() { close(hold) }
}

// startDelete returns once a DELETE of the sink has asked for a flush.
func (f *sinkFixture) startDelete() <-chan proxytest.Response {
	f.T.Helper()
	done := make(chan proxytest.Response, 1)
	go func() { done <- f.Control("DELETE", sinkPath, "") }()
	for !strings.Contains(fmt.Sprint(f.stored(f.tenant)), "flush:") {
		select {
		case resp := <-done:
			f.T.Fatalf("the request did not wait: %s %s", resp.Outcome, resp.Body)
		case <-time.After(time.Millisecond):
		}
	}
	return done
}

func TestDeleteOfTheSinkAndThenOfTheTenantLosesNothing(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newSinkFixture(t)
	f.put("", "").Expect("200")
	f.Push(f.key).Expect("201")
	f.Control("DELETE", sinkPath, "").Expect("200", `{"cluster":"acme","removed":true}`)
	f.expectMirrored(3)

	f.SetStatus("tenants/acme", "deleting")
	f.Control("DELETE", "tenants/acme?force=true", "").Expect("200")
}

func TestPutThatDropsAQueueAndThenItsDeleteLoseNothing(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newSinkFixture(t)
	f.put("", "").Expect("200")
	f.Push(f.key).Expect("201")
	if resp := f.put("", `,"queues":"other"`).Expect("200"); strings.Contains(resp.Body, "unmirrored") {
		t.Error(resp.Body)
	}
	f.expectMirrored(3)
	f.WithKey(f.key, "DELETE", ordersPath, "").Expect("200")
}

func TestRecordsThatArriveDuringTheWaitAreReported(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newSinkFixture(t)
	release := f.holdUploads()
	f.put("", "").Expect("200")
	f.Push(f.key).Expect("201")

	done := f.startDelete()
	f.WithKey(f.key, "POST", "/api/v1/push", `{"items":[{"queue":"late","payload":1}]}`).Expect("201")
	release()
	(<-done).Expect("200", `"removed":true,"unmirrored":{"queues":1,"queue":"late"`)
}

func TestSinkStaysIfItDoesNotCatchUpInTime(t *testing.T) {
	t.Parallel()
	f := newSinkFixture(t)
	defer f.holdUploads()()
	f.node.ControlPlane().SetFlushWait(10 * time.Millisecond)
	f.put("", "").Expect("200")
	f.Push(f.key).Expect("201")

	f.put("", `,"queues":"orders"`).Expect("200")
	f.put("", `,"queues":"other","maxWindowMs":1`).Expect("400 invalid")
	f.put("", `,"queues":"other"`).Expect("409 conflict", "orders", "let the sink catch up", "?abandon=true")
	f.Control("DELETE", sinkPath, "").Expect("409 conflict", "orders", "let the sink catch up", "?abandon=true")
	f.Control("DELETE", sinkPath+"?abandon=yes", "").Expect("400 invalid")
	f.Control("DELETE", sinkPath+"?dry_run=true", "").Expect("400 invalid")
	f.Control("DELETE", sinkPath+"?dryRun=true", "").Expect("200", `"removed":false`, lacksOrders)
	f.Control("GET", sinkPath, "").Expect("200", `"queues":"orders"`)

	f.put("?abandon=true", `,"queues":"other"`).Expect("200", lacksOrders)
	f.put("", `,"start":"earliest"`).Expect("200")
	f.Control("DELETE", sinkPath+"?abandon=true", "").Expect("200", `"removed":true`, lacksOrders)
}

func TestStopOfTheNodeEndsTheWaitForASink(t *testing.T) {
	t.Parallel()
	f := newSinkFixture(t)
	defer f.holdUploads()()
	f.put("", "").Expect("200")
	f.Push(f.key).Expect("201")

	done := f.startDelete()
	f.close()
	(<-done).Expect("503 unavailable")
}

func TestSinkThatCannotMirrorIsKeptAtOnce(t *testing.T) {
	for advice, stop := range map[string]func(f *sinkFixture){
		"sink set acme enabled=true":  func(f *sinkFixture) { f.put("", `,"enabled":false`).Expect("200") },
		"status acme push_blocked":    func(f *sinkFixture) { f.SetStatus("clusters/acme", "suspended") },
		"status acme grace --account": func(f *sinkFixture) { f.SetStatus("tenants/acme", "suspended") },
		"orders sinkEnabled=true":     func(f *sinkFixture) { f.configure(`"sinkEnabled":false`) },
	} {
		t.Run(advice, func(t *testing.T) {
			t.Parallel()
			f := newSinkFixture(t)
			defer f.holdUploads()()
			f.node.ControlPlane().SetFlushWait(time.Hour) // a request that waits gets 503
			f.put("", "").Expect("200")
			f.Push(f.key).Expect("201")
			stop(f)

			f.Control("DELETE", sinkPath, "").Expect("409 conflict", advice)
			if advice == "orders sinkEnabled=true" { // a pause outlasts its selection, so this gives up nothing
				f.put("", `,"queues":"other"`).Expect("200")
				f.Control("DELETE", sinkPath, "").Expect("409 conflict", advice)
			} else {
				f.put("", `,"queues":"other"`).Expect("409 conflict", advice)
			}
			f.put("", `,"format":"parquet"`).Expect("200")
			f.Control("DELETE", sinkPath+"?abandon=true", "").Expect("200", lacksOrders)
		})
	}
}

func TestExcludedQueueDoesNotKeepASink(t *testing.T) {
	t.Parallel()
	f := newSinkFixture(t)
	f.put("", `,"enabled":false`).Expect("200")
	f.configure(`"sinkEnabled":false`)
	f.Push(f.key).Expect("201")
	f.Control("DELETE", sinkPath, "").Expect("200", `{"cluster":"acme","removed":true}`)
}

// Settings that have never run leave their dropped queues registered.
func TestRefusalNamesAQueueThatEarlierSettingsDropped(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newSinkFixture(t)
	f.put("", `,"enabled":false`).Expect("200")
	f.put("", `,"enabled":false,"queues":"other"`).Expect("200")
	f.Push(f.key).Expect("201")
	f.Control("DELETE", sinkPath, "").Expect("409 conflict", `add \"orders\" to the sink's queues again`, "enabled=true")

	f.put("", `,"queues":"other,orders"`).Expect("200")
	f.Control("DELETE", sinkPath, "").Expect("200", `{"cluster":"acme","removed":true}`)
	f.expectMirrored(3)
}
