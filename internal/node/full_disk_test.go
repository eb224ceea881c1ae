package node

import (
	"strings"
	"testing"

	"queen/internal/testutil/proxytest"
)

func TestControlPlaneAddsNothingOnAFullDisk(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir)
	f.Provision("acme")
	f.Provision("globex")
	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect("200")
	var keys struct{ Keys []struct{ ID string } }
	f.Control("GET", "clusters/acme/keys", "").Expect("200").Decode(&keys)
	f.close()

	f = openProxy(t, dir, "QUEEN_DISK_RESERVE_MB=2000000000")
	const full = "507 storage_full"
	f.Control("POST", "provision", `{"tenant_slug":"new"}`).Expect(full)
	f.Control("POST", "tenants", `{"slug":"new"}`).Expect(full)
	f.Control("POST", "clusters/acme/configure", `{"queue":"new"}`).Expect(full)
	f.Control("PUT", "clusters/globex/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect(full)

	f.Control("PUT", "clusters/acme/s3", proxytest.SinkBody(proxytest.WithSecret)).Expect("200")
	f.Control("DELETE", "keys/"+keys.Keys[0].ID, "").Expect("200")
	f.SetStatus("tenants/globex", "deleting")
	f.Control("POST", "tenants/globex/purge", "").Expect("200")
}

func TestAdviceForAFullDiskIsARetentionThatCanBeSet(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink()...)
	f.push()

	f.restart(f.sink("QUEEN_DISK_RESERVE_MB=2000000000")...)
	refusal := f.call(507, "POST", "/api/v1/push", `{"items":[{"queue":"orders","payload":1}]}`)
	advice := f.await(0, "disk_full []").Problems[0].Advice
	if !strings.Contains(refusal, "retention") || !strings.Contains(advice, "retentionBytes") {
		t.Errorf("the refusal is %s, and the advice is %q", refusal, advice)
	}
	f.configure(200, "orders", `"retentionEnabled":true,"retentionBytes":1000000,"retentionSinkHold":"default"`)
}
