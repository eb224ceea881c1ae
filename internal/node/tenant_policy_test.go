package node

import (
	"fmt"
	"strings"
	"testing"

	"queen/internal/testutil/proxytest"
)

func (f *proxyFixture) putEndpoint(endpoint, more string) proxytest.Response {
	body := strings.Replace(proxytest.SinkBody(proxytest.WithSecret+more), "http://127.0.0.1:1", endpoint, 1)
	return f.Control("PUT", "clusters/acme/s3", body)
}

func TestTenantsSinkMayNotUseADeniedEndpoint(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_PROXY_S3_ALLOW=127.0.0.0/8,::1,169.254.0.0/16", "QUEEN_PPROF_ADDR=:6060")
	key, _ := f.Provision("acme")
	for endpoint, reason := range map[string]string{
		"http://169.254.169.254": "link-local",
		"http://10.0.0.1:9000":   "QUEEN_PROXY_S3_ALLOW",
		"http://127.0.0.1:6060":  "belongs to Queen",
		f.node.URL():             "belongs to Queen",
		f.node.ProxyURL():        "belongs to Queen",
	} {
		f.putEndpoint(strings.Replace(endpoint, "localhost", "127.0.0.1", 1), "").Expect("400 invalid", reason)
	}
	f.Control("GET", "clusters/acme/s3", "").Expect("404 s3_unset")
	f.putEndpoint("http://169.254.169.254", `,"enabled":false`).Expect("200")

	// A host name is accepted here. Its address is checked when the sink connects.
	f.putEndpoint(fmt.Sprint("http://localhost:", f.node.client.addr().Port), `,"pathStyle":true`).Expect("200")
	waitUntil(t, "the status shows the denial", func() bool {
		return strings.Contains(f.WithKey(key, "GET", "/status", "").Body, "belongs to Queen")
	})
}
