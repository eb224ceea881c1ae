package node

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/protocol"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
)

func TestUnregisterRefusesForAPausedQueue(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const request = `{"sink":"default"}`
	f := newHealthFixture(t)
	f.restart(f.sink()...)
	f.push()
	f.awaitComplete("orders")
	f.configure(200, "orders", `"sinkEnabled":false`)
	f.push()
	f.awaitComplete("clicks")

	f.restart()
	text := f.call(400, "POST", protocol.UnregisterPath, request)
	if !strings.Contains(text, "orders sinkEnabled=true") {
		t.Errorf("the refusal does not name the pause: %s", text)
	}

	f.configure(200, "orders", `"sinkEnabled":true`)
	f.restart(f.sink()...)
	f.awaitComplete("orders")
	f.restart()
	f.call(200, "POST", protocol.UnregisterPath, request)
}

func TestUnconfirmedClusterKeepsATenantsSinkAtOnce(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const path = "clusters/acme/s3"
	f := newHealthFixture(t)
	start := func() *proxytest.Client {
		f.restart(proxytest.Settings()...)
		return &proxytest.Client{T: t, URL: f.node.ProxyURL()}
	}
	p := start()
	key, _ := p.Provision("acme")
	p.Control("PUT", path, proxytest.SinkBody(proxytest.WithSecret)).Expect("200")
	p.Push(key).Expect("201")

	f.restore()
	p = start()
	p.Control("DELETE", path, "").Expect("409 conflict", "confirm the cluster")
	p.Control("DELETE", path+"?abandon=true", "").Expect("200", `"removed":true`)
}

func TestEmptiedLakeKeepsATenantsSinkUntilItIsAcknowledged(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const path = "clusters/acme/s3"
	f := &releaseFixture{healthFixture: newHealthFixture(t)}
	f.startAt(f.now(), f.sink("QUEEN_S3_QUEUES=*")...)
	p := &proxytest.Client{T: t, URL: f.node.ProxyURL()}
	key, acme := p.Provision("acme")
	p.Control("PUT", path, f.tenantSink("acme", proxytest.WithSecret)).Expect("200")
	p.Push(key).Expect("201")
	p.Control("DELETE", path, "").Expect("200")

	f.deleteObjects("acme/")
	p.Control("PUT", path, f.tenantSink("acme", proxytest.WithSecret)).Expect("200")
	through := f.await(0, "lake_emptied default[orders]").Problems[0].Through
	p.Control("DELETE", path, "").Expect("409 conflict", "lake_emptied")

	f.call(200, "POST", protocol.AcknowledgePath,
		fmt.Sprintf(`{"sink":"default","problem":"lake_emptied","through":%q,"tenant":%q}`, through, acme.BrokerTenant))
	p.Control("DELETE", path, "").Expect("200", `"removed":true`)
}
