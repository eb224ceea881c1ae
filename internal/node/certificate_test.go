package node

import (
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/testutil/certtest"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/rounds"
)

// getOverTLS returns the body of a response, whatever certificate the node has.
func getOverTLS(t *testing.T, url string) string {
	t.Helper()
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	resp, err := (&http.Client{Transport: transport}).Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}

func TestCertificateIsReloaded(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	ca := certtest.New(t)
	ca.NotAfter = time.Now().Add(-time.Hour)
	cert, key := ca.Node(t, "127.0.0.1")
	raft := freeport.Address(t)
	n, _ := openNode(t, t.TempDir(), kafkaOn, "QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=0",
		"QUEEN_RAFT_PEERS=1="+raft+"/127.0.0.1:1", "QUEEN_RAFT_LISTEN="+raft, "QUEEN_RAFT_TOKEN=hunter2",
		"QUEEN_TLS_CERT="+cert, "QUEEN_TLS_KEY="+key,
		"QUEEN_RAFT_TLS_CERT="+cert, "QUEEN_RAFT_TLS_KEY="+key, "QUEEN_RAFT_TLS_CA="+ca.CA)
	<-n.ready

	// expect waits for one cause in the status, and for the same metric on both ports.
	expect := func(cause, metric, value string) {
		t.Helper()
		waitUntil(t, "the node reports only "+cause, func() bool {
			status := getOverTLS(t, n.URL()+protocol.ConsolePath+"overview")
			metrics := strings.Split(getOverTLS(t, n.URL()+"/metrics/prometheus"), "\n")
			return strings.Count(status, `"cause":"certificate_`) == 1 && strings.Contains(status, `"`+cause+`"`) &&
				slices.Contains(metrics, metric+`{port="client"} `+value) &&
				slices.Contains(metrics, metric+`{port="raft"} `+value)
		})
	}
	expect("certificate_expired", "queen_tls_expiring", "1")

	checkFails := func() {
		t.Helper()
		for _, result := range Check(t.Context(), n.opts.Config, nil, time.Now) {
			if strings.HasPrefix(result.Name, "TLS") && !result.Failed() {
				t.Errorf("the check accepts a certificate that is not valid: %+v", result)
			}
		}
	}
	checkFails()

	ca.NotBefore, ca.NotAfter = time.Now().Add(time.Hour), time.Unix(4e9, 0)
	ca.Node(t, "127.0.0.1")
	expect("certificate_expired", "queen_tls_not_yet_valid", "1")
	checkFails()

	ca.NotBefore = time.Unix(0, 0)
	ca.NotAfter = time.Now().Add(13 * 24 * time.Hour)
	ca.Node(t, "127.0.0.1")
	expect("certificate_expiring", "queen_tls_expiring", "1")

	ca.NotAfter = time.Unix(4e9, 0)
	ca.Node(t, "127.0.0.1")
	client := ca.Open(t, cert, key).Mutual()
	waitUntil(t, "the new certificate is loaded", func() bool {
		return strings.Count(getOverTLS(t, n.URL()+"/metrics/prometheus"), "} 4e+09\n") == 2
	})

	if err := os.Remove(key); err != nil {
		t.Fatal(err)
	}
	expect("certificate_reload", "queen_tls_reload_failing", "1")

	for _, address := range []string{n.Addr().String(), n.proxy.addr().String(), n.kafka.addr().String(), raft} {
		c, err := tls.Dial("tcp", address, client)
		if err != nil {
			t.Fatal(address, err)
		}
		if got := c.ConnectionState().PeerCertificates[0].NotAfter; !got.Equal(ca.NotAfter) {
			t.Errorf("%s has a certificate that expires at %v", address, got)
		}
		c.Close()
	}
}
