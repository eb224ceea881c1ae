package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/console"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/proxytest"
	"queen/stages/record"
	"queen/upload"
)

func TestConsoleHasAStrictPolicy(t *testing.T) {
	n, _ := openNode(t, t.TempDir())
	for path, contentType := range map[string]string{
		"/": "text/html", "/console/app.js": "text/javascript", "/console/troubleshoot.html": "text/html",
	} {
		resp, err := newClient().Get(n.URL() + path)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		policy := resp.Header.Get("Content-Security-Policy")
		if resp.StatusCode != http.StatusOK || !strings.HasPrefix(resp.Header.Get("Content-Type"), contentType) ||
			!strings.HasPrefix(policy, "default-src 'none'; script-src 'self';") || strings.Contains(policy, "unsafe") {
			t.Errorf("%s: %s %v", path, resp.Status, resp.Header)
		}
	}
	identity{url: n.URL()}.expect(t, 404, "GET", "/console/..%2Ffiles.go", "")
}

func TestConsoleSortsAndPagesItsLists(t *testing.T) {
	n, _ := openNode(t, t.TempDir())
	user := identity{url: n.URL()}

	// Queue a has 1 message and queue c has 2. In queue b, partition p1 has 1 message and p9 has 9.
	items := []string{`{"queue":"a","payload":0}`, `{"queue":"c","payload":0}`, `{"queue":"c","payload":1}`}
	for _, size := range []int{4, 9, 1, 6, 3, 8, 2, 7, 5} {
		for i := range size {
			items = append(items, fmt.Sprintf(`{"queue":"b","partition":"p%d","payload":%d}`, size, i))
		}
	}
	user.expect(t, 201, "POST", "/api/v1/push", `{"items":[`+strings.Join(items, ",")+`]}`)
	user.expect(t, 200, "GET",
		"/api/v1/pop/queue/b/partition/p9?consumerGroup=g&subscriptionMode=all&batch=7&autoAck=true", "")

	for path, want := range map[string]string{
		"console/queues?sort=depth":                                   "b c a",
		"console/queues?sort=depth&reverse=true&limit=2":              "a c",
		"console/queues?sort=consumerLag":                             "b a c",
		"console/group?queue=b&group=g&limit=2":                       "p8:0+8 p7:0+7",
		"console/group?queue=b&group=g&limit=2&offset=2":              "p6:0+6 p5:0+5",
		"console/group?queue=b&group=g&limit=3&reverse=true":          "p1:0+1 p9:7+2 p2:0+2",
		"console/group?queue=b&group=g&limit=1&sort=next":             "p9:7+2",
		"console/group?queue=b&group=g&search=P3":                     "p3:0+3",
		"messages?queue=b&partition=p9&fromOffset=6":                  "6 7 8",
		"messages?queue=b&partition=p9&fromOffset=2&offset=1&limit=2": "3 4",
		"messages?queue=b&partition=p9&fromOffset=9":                  "",
	} {
		var body struct {
			Queues     []console.Queue
			Partitions []console.GroupPartition
			Messages   []struct{ Offset int64 }
		}
		if err := json.Unmarshal([]byte(user.expect(t, 200, "GET", "/api/v1/"+path, "")), &body); err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, q := range body.Queues {
			got = append(got, q.Name)
		}
		for _, p := range body.Partitions {
			got = append(got, fmt.Sprintf("%s:%d+%d", p.Name, p.Next, p.Lag))
		}
		for _, m := range body.Messages {
			got = append(got, fmt.Sprint(m.Offset))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}

	user.expect(t, 400, "GET", protocol.ConsolePath+"queues?sort=size", "")
	user.expect(t, 400, "GET", protocol.ConsolePath+"group?queue=b&group=g&offset=10001", "")
	user.expect(t, 404, "GET", protocol.ConsolePath+"group?queue=a&group=g", "")
	user.expect(t, 400, "GET", "/api/v1/messages?queue=b&fromOffset=1", "")
}

func TestConsoleShowsATenantOnlyItsOwnData(t *testing.T) {
	for _, format := range []string{"jsonl", "parquet"} {
		t.Run(format, func(t *testing.T) { testConsoleOfTenant(t, format) })
	}
}

func testConsoleOfTenant(t *testing.T, format string) {
	store := fakes3.New(fakes3.Options{Bucket: "classified-lake", Secret: proxytest.S3Secret})
	defer store.Close()
	endpoint, err := store.ListenTCP()
	if err != nil {
		t.Fatal(err)
	}
	f := openProxy(t, t.TempDir(), "QUEEN_S3_SAFE_GUARD_MS=0", "QUEEN_S3_DISCOVERY_INTERVAL_MS=20")
	defer f.close()
	key, cluster := f.Provision("classified")
	otherKey, _ := f.Provision("globex")
	tenant := cluster.BrokerTenant.String()
	f.WithKey(key, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":"classified-payload"}]}`).
		Expect("201")
	f.WithKey(key, "GET", "/api/v1/pop/queue/orders?consumerGroup=billing&subscriptionMode=all", "").Expect("200")
	f.Control("PUT", "clusters/classified/s3", fmt.Sprintf(`{"endpoint":%q,"region":"us-east-1","pathStyle":true,
		"bucket":"classified-lake","accessKey":"queen","secretKey":%q,"queues":"orders,classified-typo",
		"start":"earliest","maxWindowMs":100,"format":%q}`, endpoint, proxytest.S3Secret, format)).Expect("200")

	await := func(view, text string) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
			body := f.WithKey(key, "GET", protocol.ConsolePath+view, "").Body
			if strings.Contains(body, text) {
				return
			} else if time.Now().After(deadline) {
				t.Fatalf("%s has no %s: %s", view, text, body)
			}
		}
	}
	await("window?queue=orders", "classified-payload")
	await("overview", `"queues":["classified-typo"]`)
	await("overview", `"nodes":[]`)
	await("messages?queue=orders&search=payload", "classified-payload")

	operator := identity{url: f.node.URL()}
	for _, view := range strings.Fields("overview queues queue group history windows window messages") {
		path := protocol.ConsolePath + view + "?queue=orders&group=billing"
		if body := f.WithKey(otherKey, "GET", path, "").Body; strings.Contains(body, "classified") ||
			strings.Contains(body, tenant) {
			t.Errorf("another tenant gets from %s: %s", view, body)
		}
		f.WithKey(otherKey, "GET", path+"&tenant="+tenant, "").Expect("403 forbidden")
		f.WithKey(otherKey, "GET", path+"&tenant="+record.DefaultTenant.String(), "").Expect("403 forbidden")
		// The operator sees the state of a tenant, but not its records.
		status := 200
		if strings.HasPrefix(view, "window") || view == "messages" {
			status = 403
		}
		operator.expect(t, status, "GET", path+"&tenant="+tenant, "")
	}

	// A forged manifest must not make the node read other objects with the sink's credentials.
	manifestKey := "queen/_queen/tenant=" + tenant + "/queue=orders/windows/0000000001.json"
	manifest, _ := store.Object(manifestKey)
	store.Put(manifestKey, []byte(strings.Replace(string(manifest), `"key":"queen/`, `"key":"private/`, 1)))
	await("window?queue=orders", "private/")
	// The node never parses Parquet from a tenant's bucket, so it still shows the records from the
	// log.
	await("window?queue=orders", map[string]string{"jsonl": "outside of its", "parquet": "classified-payload"}[format])

	// An unknown field is shown as it is. Indenting this one would take 50 MB.
	nested := `"new":` + strings.Repeat("[", 5000) + strings.Repeat("]", 5000)
	store.Put(manifestKey, []byte(strings.Replace(string(manifest), `"key":`, nested+`,"key":`, 1)))
	await("window?queue=orders", strings.Repeat("]", 5000))

	// A window that lists only lost records can be shown even after its queue is deleted.
	losses := upload.Manifest{
		Tenant: tenant, Queue: "orders", K: 1, End: 1, Format: format, Layout: "merged",
		Lost: []upload.LostRange{{Partition: "p", From: 0, To: 4}, {Partition: "p", From: 0, To: 1}},
	}
	f.WithKey(key, "DELETE", "/api/v1/resources/queues/orders", "").Expect("200")
	store.Put(manifestKey, losses.Append(nil))
	await("windows?queue=orders&k=1", `"lost":7`)
	body := f.WithKey(key, "GET", protocol.ConsolePath+"window?queue=orders&k=1", "").Body
	if !strings.Contains(body, `"lost":7`) || strings.Contains(body, "has been deleted") {
		t.Errorf("a window without objects: %s", body)
	}
	store.Delete(manifestKey)
	await("windows?queue=orders", "has expired")
}
