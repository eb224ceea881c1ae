package node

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

	"queen/internal/controlplane"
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

func (f *proxyFixture) usage(slug string) (usage controlplane.Usage) {
	f.t.Helper()
	f.control("GET", "clusters/"+slug+"/usage", "").expect("200").decode(&usage)
	return usage
}

// sendDirect sends a chunked request to the broker's own port. An empty tenant means the operator.
func (f *proxyFixture) sendDirect(tenant, method, path, body string) (status, retryAfter int) {
	f.t.Helper()
	var chunked io.Reader
	if body != "" {
		chunked = io.MultiReader(strings.NewReader(body))
	}

	req, err := http.NewRequestWithContext(f.t.Context(), method, f.node.URL()+path, chunked)
	if err != nil {
		f.t.Fatal(err)
	}
	if tenant != "" {
		req.Header.Set(record.TenantHeader, tenant)
	}

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		f.t.Fatal(err)
	}
	defer resp.Body.Close()
	retryAfter, _ = strconv.Atoi(resp.Header.Get("Retry-After"))
	return resp.StatusCode, retryAfter
}

func TestStorageQuota(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir)
	key, _ := f.provision("acme")
	other, _ := f.provision("globex")
	f.control("PUT", "clusters/acme/quotas", `{"stored_bytes":-1}`).expect("400 invalid", "stored_bytes is -1")
	f.control("PUT", "clusters/acme/quotas", `{"stored_bytes":100000}`).
		expect("200", `"quotas":{"stored_bytes":100000}`)
	f.push(key).expect("201")

	var burst sync.WaitGroup
	for i := range 40 {
		burst.Go(func() { f.withKey(key, "PUT", fmt.Sprint("/api/v1/kv/n/", i), kvBody(20_000)) })
	}
	burst.Wait()
	for i := range 4 { // fill the quota, in case some requests of the burst were told to retry
		f.withKey(key, "PUT", fmt.Sprint("/api/v1/kv/n/", 40+i), kvBody(20_000))
	}
	full := f.usage("acme")
	if full.KVRows != 4 || full.Quotas.StoredBytes.Limit != 100_000 || full.Quotas.StoredBytes.Used < 80_000 {
		t.Fatalf("after a burst of 800,000 bytes: %+v", full)
	}

	f.close()
	f = openProxy(t, dir)
	f.withKey(key, "PUT", "/api/v1/kv/n/k", gzipped(kvBody(20_000)), "Content-Encoding", "gzip").
		expect(overQuota, fmt.Sprint(full.Quotas.StoredBytes.Used, " bytes are stored"), "the quota is 100000")
	transaction := `{"operations":[{"type":"push",` + pushBody(20_000)[1:] + `]}`
	f.withKey(key, "POST", "/api/v1/transaction", transaction).expect(overQuota)
	stored := f.usage("acme").Stored
	if stored != full.Stored {
		t.Errorf("after a restart and rejected requests: %+v, want %+v", stored, full.Stored)
	}
	f.withKey(other, "PUT", "/api/v1/kv/n/k", kvBody(20_000)).expect("200")

	f.control("PUT", "clusters/acme/quotas", `{"stored_bytes":1000}`).expect("200")
	f.withKey(key, "POST", "/api/v1/kv", `[{"op":"get","ns":"n","key":"0"}]`).expect("200")
	f.withKey(key, "DELETE", "/api/v1/resources/queues/orders?wait=false", "").expect("200")
	var deletes []string
	for i := range 44 {
		deletes = append(deletes, fmt.Sprintf(`{"op":"delete","ns":"n","key":"%d"}`, i))
	}
	f.withKey(key, "POST", "/api/v1/kv", "["+strings.Join(deletes, ",")+"]").expect("200")
	f.withKey(key, "PUT", "/api/v1/kv/n/k", kvBody(900)).expect("200")
}

func TestColumnsCountAsStoredBytes(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.provision("acme")
	f.control("PUT", "clusters/acme/quotas", `{"stored_bytes":4000}`).expect("200")
	var columns []string
	for i := range 20 {
		columns = append(columns, fmt.Sprintf(`{"name":"c%d","type":"string","path":["%0100d"]}`, i, i))
	}
	wide := `"columns":[` + strings.Join(columns, ",") + `]` // 2,800 bytes
	configure := func(queue, options string) proxyResponse {
		return f.withKey(key, "POST", "/api/v1/configure", `{"queue":"`+queue+`","options":{`+options+`}}`)
	}
	configure("a", wide).expect("200")
	configure("b", "").expect("200")
	configure("b", wide).expect(overQuota)
	configure("c", wide).expect(overQuota)

	// A client may send the columns that the queue has along with a shorter retention.
	configure("a", wide+`,"retentionEnabled":true,"retentionSeconds":60`).expect("200")
	f.withKey(key, "DELETE", "/api/v1/resources/queues/a", "").expect("200")
	configure("b", wide).expect("200")
}

func TestStorageQuotaStopsPushesAndDeadLetters(t *testing.T) {
	f := openProxy(t, t.TempDir())
	key, _ := f.provision("acme")
	f.control("PUT", "clusters/acme/quotas", `{"stored_bytes":100000}`).expect("200")

	noise := make([]byte, 30_000) // the quota counts records after compression
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	f.withKey(key, "POST", "/api/v1/push", `{"items":[{"queue":"orders","transactionId":"t40000","payload":"`+
		base64.StdEncoding.EncodeToString(noise)+`"}]}`).expect("201")
	f.withKey(key, "POST", "/api/v1/push", pushBody(1<<20)).expect(overQuota)
	f.withKey(key, "POST", "/api/v1/push", gzipped(pushBody(70_000)), "Content-Encoding", "gzip").expect(overQuota)

	var leases [4]struct{ PartitionID, LeaseID string }
	for group := range leases {
		f.withKey(key, "GET", fmt.Sprint("/api/v1/pop/queue/orders?subscriptionMode=all&consumerGroup=g", group), "").
			expect("200").decode(&leases[group])
	}
	ack := func(group int, status string) proxyResponse {
		return f.withKey(key, "POST", "/api/v1/ack", fmt.Sprintf(
			`{"transactionId":"t40000","partitionId":%q,"leaseId":%q,"consumerGroup":"g%d","status":%q}`,
			leases[group].PartitionID, leases[group].LeaseID, group, status))
	}

	ack(0, "dlq").expect("200", `"success":true`)
	ack(1, "dlq").expect("200", `"success":true`)
	ack(2, "dlq").expect(overQuota)
	ack(3, "completed").expect("200", `"success":true`)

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
		key, _ := f.provision(slug)
		f.control("PUT", "clusters/"+slug+"/quotas", `{"bytes_per_second":1000}`).expect("200")
		f.withKey(key, "POST", "/api/v1/push", gzipped(pushBody(first.size)), "Content-Encoding", "gzip").
			expect(first.outcome)

		f.push(key).expect(rateLimited, "1000 bytes per second")
		f.withKey(key, "PUT", "/api/v1/kv/n/k", kvBody(1)).expect(rateLimited)
		f.withKey(key, "POST", "/api/v1/partitions/changed", `{"entries":[{"queue":"orders"}]}`).expect("200")

		f.control("PUT", "clusters/"+slug+"/quotas", `{}`).expect("200")
		f.push(key).expect("201")
	}
}

func TestDefaultQuotasApplyToEveryoneButOperators(t *testing.T) {
	const unknown = "11111111-1111-1111-1111-111111111111"
	f := openProxy(t, t.TempDir(), "QUEEN_TENANCY_HEADER=true", "QUEEN_KV_TRUSTED_PROXY=1",
		"QUEEN_QUOTA_STORED_MB=1", "QUEEN_QUOTA_REQUESTS_PER_SECOND=2", "QUEEN_QUOTA_BYTES_PER_SECOND=100")
	key, acme := f.provision("acme")
	quotas := f.usage("acme").Quotas
	if quotas.StoredBytes.Limit != 1<<20 || quotas.RequestsPerSecond.Limit != 2 || quotas.BytesPerSecond.Limit != 100 {
		t.Errorf("the default quotas are %+v", quotas)
	}
	for i := 0; f.withKey(key, "GET", "/api/v1/resources/queues", "").outcome != rateLimited; i++ {
		if i == 1000 {
			t.Fatal("the requests per second are not limited")
		}
	}

	f.control("PUT", "clusters/acme/quotas", `{"requests_per_second":0,"bytes_per_second":0}`).expect("200")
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
		f.provision(slug)
	}
	for _, list := range []string{"tenants", "clusters"} {
		var first, second struct {
			Tenants, Clusters []struct{ Slug string }
			Next              string
		}
		f.control("GET", list+"?limit=2", "").expect("200").decode(&first)
		f.control("GET", list+"?after="+first.Next, "").expect("200").decode(&second)
		got := fmt.Sprint(append(first.Tenants, first.Clusters...), append(second.Tenants, second.Clusters...))
		if got != "[{a} {b}] [{c}]" || second.Next != "" {
			t.Errorf("%s: the pages are %s, and then %q", list, got, second.Next)
		}
		f.control("GET", list+"?limit=1001", "").expect("400 invalid")
	}
}
