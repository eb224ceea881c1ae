package node

import (
	"fmt"
	"strings"
	"testing"
)

func (f *proxyFixture) putEndpoint(endpoint, more string) proxyResponse {
	body := strings.Replace(sinkBody(withSecret+more), "http://127.0.0.1:1", endpoint, 1)
	return f.control("PUT", "clusters/acme/s3", body)
}

func TestTenantsSinkMayNotUseADeniedEndpoint(t *testing.T) {
	f := openProxy(t, t.TempDir(), "QUEEN_PROXY_S3_ALLOW=127.0.0.0/8,::1,169.254.0.0/16", "QUEEN_PPROF_ADDR=:6060")
	key, _ := f.provision("acme")
	for endpoint, reason := range map[string]string{
		"http://169.254.169.254": "link-local",
		"http://10.0.0.1:9000":   "QUEEN_PROXY_S3_ALLOW",
		"http://127.0.0.1:6060":  "belongs to Queen",
		f.node.URL():             "belongs to Queen",
		f.node.ProxyURL():        "belongs to Queen",
	} {
		f.putEndpoint(strings.Replace(endpoint, "localhost", "127.0.0.1", 1), "").expect("400 invalid", reason)
	}
	f.control("GET", "clusters/acme/s3", "").expect("404 s3_unset")
	f.putEndpoint("http://169.254.169.254", `,"enabled":false`).expect("200")

	// A host name is accepted here. Its address is checked when the sink connects.
	f.putEndpoint(fmt.Sprint("http://localhost:", f.node.client.addr().Port), `,"pathStyle":true`).expect("200")
	waitUntil(t, "the status shows the denial", func() bool {
		return strings.Contains(f.withKey(key, "GET", "/status", "").body, "belongs to Queen")
	})
}
