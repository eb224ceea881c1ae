package node

import (
	"strings"
	"testing"
)

func TestControlPlaneAddsNothingOnAFullDisk(t *testing.T) {
	dir := t.TempDir()
	f := openProxy(t, dir)
	f.provision("acme")
	f.provision("globex")
	f.control("PUT", "clusters/acme/s3", sinkBody(withSecret)).expect("200")
	var keys struct{ Keys []struct{ ID string } }
	f.control("GET", "clusters/acme/keys", "").expect("200").decode(&keys)
	f.close()

	f = openProxy(t, dir, "QUEEN_DISK_RESERVE_MB=2000000000")
	const full = "507 storage_full"
	f.control("POST", "provision", `{"tenant_slug":"new"}`).expect(full)
	f.control("POST", "tenants", `{"slug":"new"}`).expect(full)
	f.control("POST", "clusters/acme/configure", `{"queue":"new"}`).expect(full)
	f.control("PUT", "clusters/globex/s3", sinkBody(withSecret)).expect(full)

	f.control("PUT", "clusters/acme/s3", sinkBody(withSecret)).expect("200")
	f.control("DELETE", "keys/"+keys.Keys[0].ID, "").expect("200")
	f.setStatus("tenants/globex", "deleting")
	f.control("POST", "tenants/globex/purge", "").expect("200")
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
