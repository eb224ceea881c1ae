package controlplane_test

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	"queen/broker/protocol"
	"queen/internal/testutil/proxytest"
	"queen/stages/record"
)

const (
	overQuota   = "403 storage_quota_exceeded"
	rateLimited = "429 rate_limited"
)

// jsonString returns a JSON string of about n bytes, which compresses very well.
func jsonString(n int) string { return `"` + strings.Repeat("x", n) + `"` }

func kvBody(n int) string { return `{"forever":true,"value":` + jsonString(n) + `}` }

func pushBody(n int) string {
	return `{"items":[{"queue":"orders","transactionId":"t` + strconv.Itoa(n) + `","payload":` + jsonString(n) + `}]}`
}

func gzipped(text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = io.WriteString(w, text) // a buffer cannot fail
	w.Close()
	return b.String()
}

func (f *proxyFixture) usage(slug string) (usage protocol.Usage) {
	f.T.Helper()
	f.Control("GET", "clusters/"+slug+"/usage", "").Expect("200").Decode(&usage)
	return usage
}

// sendDirect sends a chunked request to the broker's own port. An empty tenant means the operator.
func (f *proxyFixture) sendDirect(tenant, method, path, body string) (status, retryAfter int) {
	f.T.Helper()
	var chunked io.Reader
	if body != "" {
		chunked = io.MultiReader(strings.NewReader(body))
	}

	req, err := http.NewRequestWithContext(f.T.Context(), method, f.node.URL()+path, chunked)
	if err != nil {
		f.T.Fatal(err)
	}
	if tenant != "" {
		req.Header.Set(record.TenantHeader, tenant)
	}

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		f.T.Fatal(err)
	}
	defer resp.Body.Close()
	retryAfter, _ = strconv.Atoi(resp.Header.Get("Retry-After"))
	return resp.StatusCode, retryAfter
}

func TestStorageQuota(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir)
	key, _ := f.Provision("acme")
	other, _ := f.Provision("globex")
	f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":-1}`).Expect("400 invalid", "stored_bytes is -1")
	f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":100000}`).
		Expect("200", `"quotas":{"stored_bytes":100000}`)
	f.Push(key).Expect("201")

	var burst sync.WaitGroup
	for i := range 40 {
		burst.Go(func() { f.WithKey(key, "PUT", fmt.Sprint("/api/v1/kv/n/", i), kvBody(20_000)) })
	}
	burst.Wait()
	for i := range 4 { // fill the quota, in case some requests of the burst were told to retry
		f.WithKey(key, "PUT", fmt.Sprint("/api/v1/kv/n/", 40+i), kvBody(20_000))
	}
	full := f.usage("acme")
	if full.KVRows != 4 || full.Quotas.StoredBytes.Limit != 100_000 || full.Quotas.StoredBytes.Used < 80_000 {
		t.Fatalf("after a burst of 800,000 bytes: %+v", full)
	}

	f.close()
	f = openProxy(t, dir)
	f.WithKey(key, "PUT", "/api/v1/kv/n/k", gzipped(kvBody(20_000)), "Content-Encoding", "gzip").
		Expect(overQuota, fmt.Sprint(full.Quotas.StoredBytes.Used, " bytes are stored"), "the quota is 100000")
	transaction := `{"operations":[{"type":"push",` + pushBody(20_000)[1:] + `]}`
	f.WithKey(key, "POST", "/api/v1/transaction", transaction).Expect(overQuota)
	stored := f.usage("acme").Stored
	if stored != full.Stored {
		t.Errorf("after a restart and rejected requests: %+v, want %+v", stored, full.Stored)
	}
	f.WithKey(other, "PUT", "/api/v1/kv/n/k", kvBody(20_000)).Expect("200")

	f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":1000}`).Expect("200")
	f.WithKey(key, "POST", "/api/v1/kv", `[{"op":"get","ns":"n","key":"0"}]`).Expect("200")
	f.WithKey(key, "DELETE", "/api/v1/resources/queues/orders?wait=false", "").Expect("200")
	var deletes []string
	for i := range 44 {
		deletes = append(deletes, fmt.Sprintf(`{"op":"delete","ns":"n","key":"%d"}`, i))
	}
	f.WithKey(key, "POST", "/api/v1/kv", "["+strings.Join(deletes, ",")+"]").Expect("200")
	f.WithKey(key, "PUT", "/api/v1/kv/n/k", kvBody(900)).Expect("200")
}

func TestColumnsCountAsStoredBytes(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":4000}`).Expect("200")
	var columns []string
	for i := range 20 {
		columns = append(columns, fmt.Sprintf(`{"name":"c%d","type":"string","path":["%0100d"]}`, i, i))
	}
	wide := `"columns":[` + strings.Join(columns, ",") + `]` // 2,800 bytes
	configure := func(queue, options string) proxytest.Response {
		return f.WithKey(key, "POST", "/api/v1/configure", `{"queue":"`+queue+`","options":{`+options+`}}`)
	}
	configure("a", wide).Expect("200")
	configure("b", "").Expect("200")
	configure("b", wide).Expect(overQuota)
	configure("c", wide).Expect(overQuota)

	// A client may send the columns that the queue has along with a shorter retention.
	configure("a", wide+`,"retentionEnabled":true,"retentionSeconds":60`).Expect("200")
	f.WithKey(key, "DELETE", "/api/v1/resources/queues/a", "").Expect("200")
	configure("b", wide).Expect("200")
}

func TestStorageQuotaStopsPushesAndDeadLetters(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":100000}`).Expect("200")

	noise := make([]byte, 30_000) // the quota counts records after compression
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	f.WithKey(key, "POST", "/api/v1/push", `{"items":[{"queue":"orders","transactionId":"t40000","payload":"`+
		base64.StdEncoding.EncodeToString(noise)+`"}]}`).Expect("201")
	f.WithKey(key, "POST", "/api/v1/push", pushBody(1<<20)).Expect(overQuota)
	f.WithKey(key, "POST", "/api/v1/push", gzipped(pushBody(70_000)), "Content-Encoding", "gzip").Expect(overQuota)

	var leases [4]struct{ PartitionID, LeaseID string }
	for group := range leases {
		f.WithKey(key, "GET", fmt.Sprint("/api/v1/pop/queue/orders?subscriptionMode=all&consumerGroup=g", group), "").
			Expect("200").Decode(&leases[group])
	}
	ack := func(group int, status string) proxytest.Response {
		return f.WithKey(key, "POST", "/api/v1/ack", fmt.Sprintf(
			`{"transactionId":"t40000","partitionId":%q,"leaseId":%q,"consumerGroup":"g%d","status":%q}`,
			leases[group].PartitionID, leases[group].LeaseID, group, status))
	}

	ack(0, "dlq").Expect("200", `"success":true`)
	ack(1, "dlq").Expect("200", `"success":true`)
	ack(2, "dlq").Expect(overQuota)
	ack(3, "completed").Expect("200", `"success":true`)

	usage := f.usage("acme")
	if usage.Messages != 1 || usage.Stored.DeadLetters/40_000 != 2 {
		t.Errorf("usage: %+v", usage)
	}
}

func TestBytesPerSecondCountDecompressedBodies(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_MAX_BODY_BYTES=200000")
	for slug, first := range map[string]struct {
		size    int
		outcome string
	}{
		"acme":   {size: 100_000, outcome: "201"},
		"globex": {size: 300_000, outcome: "413"},
	} {
		key, _ := f.Provision(slug)
		f.Control("PUT", "clusters/"+slug+"/quotas", `{"bytes_per_second":1000}`).Expect("200")
		f.WithKey(key, "POST", "/api/v1/push", gzipped(pushBody(first.size)), "Content-Encoding", "gzip").
			Expect(first.outcome)

		f.Push(key).Expect(rateLimited, "1000 bytes per second")
		f.WithKey(key, "PUT", "/api/v1/kv/n/k", kvBody(1)).Expect(rateLimited)
		f.WithKey(key, "POST", "/api/v1/partitions/changed", `{"entries":[{"queue":"orders"}]}`).Expect("200")

		f.Control("PUT", "clusters/"+slug+"/quotas", `{}`).Expect("200")
		f.Push(key).Expect("201")
	}
}

func TestDefaultQuotasApplyToEveryoneButOperators(t *testing.T) {
	const unknown = "11111111-1111-1111-1111-111111111111"
	f := openProxy(t, t.TempDir(), "QUEEN_TENANCY_HEADER=true", "QUEEN_KV_TRUSTED_PROXY=1",
		"QUEEN_QUOTA_STORED_MB=1", "QUEEN_QUOTA_REQUESTS_PER_SECOND=2", "QUEEN_QUOTA_BYTES_PER_SECOND=100")
	key, acme := f.Provision("acme")
	quotas := f.usage("acme").Quotas
	if quotas.StoredBytes.Limit != 1<<20 || quotas.RequestsPerSecond.Limit != 2 || quotas.BytesPerSecond.Limit != 100 {
		t.Errorf("the default quotas are %+v", quotas)
	}
	for i := 0; f.WithKey(key, "GET", "/api/v1/resources/queues", "").Outcome != rateLimited; i++ {
		if i == 1000 {
			t.Fatal("the requests per second are not limited")
		}
	}

	f.Control("PUT", "clusters/acme/quotas", `{"requests_per_second":0,"bytes_per_second":0}`).Expect("200")
	for tenant, want := range map[string]int{"": 200, acme.BrokerTenant.String(): 200, unknown: 429} {
		first, _ := f.sendDirect(tenant, "PUT", "/api/v1/kv/n/k", kvBody(60_000))
		second, retryAfter := f.sendDirect(tenant, "PUT", "/api/v1/kv/n/k", kvBody(1))
		if first != 200 || second != want || (want == 429 && (retryAfter < 500 || retryAfter > 600)) {
			t.Errorf("tenant %q: got %d, then %d with Retry-After %d", tenant, first, second, retryAfter)
		}
	}
	transaction := `{"operations":[{"type":"push",` + pushBody(1 << 20)[1:] + `]}`
	for tenant, want := range map[string]int{"": 200, acme.BrokerTenant.String(): 403} {
		status, _ := f.sendDirect(tenant, "POST", "/api/v1/transaction", transaction)
		if status != want {
			t.Errorf("tenant %q: a push of 1 MiB got %d, want %d", tenant, status, want)
		}
	}
}

func TestTenantsAndClustersAreListedInPages(t *testing.T) {
	f := openProxy(t, t.TempDir())
	for _, slug := range []string{"a", "b", "c"} {
		f.Provision(slug)
	}
	for _, list := range []string{"tenants", "clusters"} {
		var first, second struct {
			Tenants, Clusters []struct{ Slug string }
			Next              string
		}
		f.Control("GET", list+"?limit=2", "").Expect("200").Decode(&first)
		f.Control("GET", list+"?after="+first.Next, "").Expect("200").Decode(&second)
		got := fmt.Sprint(append(first.Tenants, first.Clusters...), append(second.Tenants, second.Clusters...))
		if got != "[{a} {b}] [{c}]" || second.Next != "" {
			t.Errorf("%s: the pages are %s, and then %q", list, got, second.Next)
		}
		f.Control("GET", list+"?limit=1001", "").Expect("400 invalid")
	}
}
