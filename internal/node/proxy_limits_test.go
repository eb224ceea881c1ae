package node

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/controlplane"
	"queen/internal/proxy"
	"queen/internal/testutil/proxytest"
)

// keylessRequests are what a client without an API key can send to the proxy before the client
// stalls.
var keylessRequests = map[string]string{
	"nothing":        "",
	"partial header": "GET / HT",
	"rejected":       "POST /api/v1/push HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nx",
	"control plane":  "POST /api/cp/keys HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nx",
	"public":         "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n",
	"public, body":   "GET /livez HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nx",
}

// startPipeProxy is like startPipeServer, but serves a proxy that knows no API keys.
func startPipeProxy(t *testing.T, limit int) (send func(text string) net.Conn) {
	return startPipeServerFor(t, limit, proxy.New(proxy.Options{
		Routes:      Routes(),
		Store:       controlplane.NewStore(controlplane.Options{Log: zerolog.Nop()}),
		Broker:      http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
		Token:       proxytest.Token,
		SharedHosts: []string{"x"},
		Log:         zerolog.Nop(),
	}))
}

// Connections are accepted in order, so the last client waits until all earlier connections have
// been accepted.
func TestKeylessConnectionsDoNotDelayOthers(t *testing.T) {
	for name, request := range keylessRequests {
		synctest.Test(t, func(t *testing.T) {
			send := startPipeProxy(t, 9)
			start := time.Now()
			for range 130 {
				go io.Copy(io.Discard, send(request)) //nolint:errcheck // like a socket buffer
			}
			expectStatus(t, send(keylessRequests["public"]), 200)
			if time.Since(start) > time.Second {
				t.Errorf("behind %s: response after %s", name, time.Since(start))
			}
		})
	}
}

func TestRejectedRequestDoesNotHoldItsConnection(t *testing.T) {
	for _, name := range []string{"rejected", "control plane", "public, body"} {
		synctest.Test(t, func(t *testing.T) {
			c := startPipeProxy(t, 1)(keylessRequests[name])
			start := time.Now()
			go func() {
				for range 7 {
					time.Sleep(700 * time.Millisecond)
					fmt.Fprint(c, "x")
				}
			}()
			if response, _ := io.ReadAll(c); len(response) == 0 || time.Since(start) > 2*time.Second {
				t.Errorf("%s: closed after %s and %q", name, time.Since(start), response)
			}
		})
	}
}
