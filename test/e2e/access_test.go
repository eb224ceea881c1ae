package e2e

import (
	"encoding/base64"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// forwardTo sends every request to a store, whatever its host.
func forwardTo(store string) http.Handler {
	return &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.Out.URL.Scheme = "http"
		r.Out.URL.Host = strings.TrimPrefix(store, "http://")
	}}
}

// startForwardProxy returns the address of a proxy with the login user:hunter2. Whatever host a
// request names, the proxy forwards plain HTTP to store, and connects CONNECT tunnels to
// tlsAddress.
func startForwardProxy(t *testing.T, store, tlsAddress string) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Proxy-Authorization") != "Basic "+base64.StdEncoding.EncodeToString([]byte("user:hunter2")) {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		if r.Method != http.MethodConnect {
			forwardTo(store).ServeHTTP(w, r)
			return
		}

		server, err := net.Dial("tcp", tlsAddress)
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		defer server.Close()

		client, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer client.Close()

		go func() { _, _ = io.Copy(client, io.MultiReader(strings.NewReader("HTTP/1.1 200 OK\r\n\r\n"), server)) }()
		_, _ = io.Copy(server, client)
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// expectAccess checks that the sink can write a lake with env, and `queen lake` can read it.
func expectAccess(t *testing.T, env harness.Env) {
	t.Helper()
	env = env.With("QUEEN_S3_PREFIX", t.Name())
	b := harness.StartBroker(t, t.TempDir(), env)
	push(t, b)
	b.WaitWindows(t, "orders", 1, 30*time.Second)
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(bins.Queen, "lake", "verify", "s3://lake\r\n", "--broker", b.URL+"/\r\n")
	cmd.Env = env.List()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("queen lake verify: %v\n%s", err, out)
	}
}

// expectAdvice checks that /status explains why the sink cannot write with env.
func expectAdvice(t *testing.T, env harness.Env, advice string) {
	t.Helper()
	b := harness.StartBroker(t, t.TempDir(), env)
	push(t, b)
	harness.Eventually(t, time.Minute, func() (bool, string) { // a 5xx is retried for up to 31 s
		status := requestOK(t, b, "GET", "/status", "")
		if strings.Contains(status, "hunter2") || b.Count("hunter2") > 0 {
			t.Fatalf("a password is in the log or in %s", status)
		}
		return strings.Contains(status, advice), status
	})
}

func TestProxyAndCABundle(t *testing.T) {
	t.Parallel()
	store := harness.StartGateway(t, t.TempDir(), "lake")
	secure := httptest.NewTLSServer(forwardTo(store.URL))
	t.Cleanup(secure.Close)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	if err := os.WriteFile(bundle, certificate, 0o600); err != nil {
		t.Fatal(err)
	}
	address := startForwardProxy(t, store.URL, secure.Listener.Addr().String())
	proxy := "http://user:hunter2@" + address + "\n"
	const deadProxy = "127.0.0.1:1"
	// Go never uses a proxy for a loopback address. 0.0.0.0 also reaches this machine, but does not
	// count as loopback.
	plain := quickSinkEnv(strings.Replace(store.URL, "127.0.0.1", "0.0.0.0", 1))
	// The certificate covers this reserved name, which only the proxy can reach.
	tunneled := quickSinkEnv("https://s3.example.com").With("AWS_CA_BUNDLE", bundle)

	for name, c := range map[string]struct {
		env    harness.Env
		advice string // "" means success
	}{
		"AWS_CA_BUNDLE": {env: quickSinkEnv(secure.URL).With("AWS_CA_BUNDLE", bundle+"\n")},
		"HTTP_PROXY":    {env: quickSinkEnv("http://0.0.0.0:1").With("HTTP_PROXY", proxy)},
		"HTTPS_PROXY":   {env: tunneled.With("HTTPS_PROXY", proxy)},
		"NO_PROXY":      {env: plain.With("HTTP_PROXY", deadProxy, "NO_PROXY", "0.0.0.0")},
		"dead proxy":    {plain.With("HTTP_PROXY", deadProxy), "cannot connect to the proxy"},
		"wrong login":   {tunneled.With("HTTPS_PROXY", "other:hunter2@"+address), "the proxy requires a valid login"},
		"unknown CA":    {quickSinkEnv(secure.URL), "set AWS_CA_BUNDLE"},
		"wrong scheme":  {quickSinkEnv("http://" + secure.Listener.Addr().String()), "expects TLS, use https://"},
		"STS": {
			plain.With("QUEEN_S3_ACCESS_KEY", "", "QUEEN_S3_SECRET_KEY", "", "AWS_ROLE_ARN", "role",
				"AWS_WEB_IDENTITY_TOKEN_FILE", bundle, "AWS_ENDPOINT_URL_STS", "https://0.0.0.0:1",
				"HTTPS_PROXY", address),
			"the proxy requires a valid login",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if c.advice == "" {
				expectAccess(t, c.env)
			} else {
				expectAdvice(t, c.env, c.advice)
			}
		})
	}
	t.Run("invalid bundle", func(t *testing.T) {
		b := harness.LaunchBroker(t, t.TempDir(), plain.With("AWS_CA_BUNDLE", os.DevNull))
		if code, err := b.Wait(20 * time.Second); code != 78 || b.Count("contains no certificate") != 1 {
			t.Errorf("exit %d, %v", code, err)
		}
	})
}

func TestAWSVariablesAreTrimmed(t *testing.T) {
	t.Parallel()
	env := quickSinkEnv(harness.StartGateway(t, t.TempDir(), "lake").URL).
		With("QUEEN_S3_ACCESS_KEY", "", "QUEEN_S3_SECRET_KEY", "", "AWS_EC2_METADATA_DISABLED", "true")
	t.Run("keys", func(t *testing.T) {
		t.Parallel()
		expectAccess(t, env.With("AWS_ACCESS_KEY_ID", " "+harness.AccessKey,
			"AWS_SECRET_ACCESS_KEY", harness.SecretKey+"\n", "AWS_SESSION_TOKEN", "\n"))
	})

	t.Run("profile", func(t *testing.T) {
		t.Parallel()
		file := filepath.Join(t.TempDir(), "credentials")
		text := "[lake]\r\naws_access_key_id = " + harness.AccessKey + " \r\naws_secret_access_key=" + harness.SecretKey
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		expectAccess(t, env.With("AWS_SHARED_CREDENTIALS_FILE", file+"\n", "AWS_PROFILE", "lake\r\n",
			"AWS_ACCESS_KEY_ID", " ", "AWS_SECRET_ACCESS_KEY", " "))
	})
}

func TestAdviceForProxyBodyLimit(t *testing.T) {
	t.Parallel()
	proxy := harness.StartProxy(t, harness.StartGateway(t, t.TempDir(), "lake").URL)
	proxy.SetFault(harness.OnlyUploads(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		http.Error(w, "<html>413 Request Entity Too Large</html>", http.StatusRequestEntityTooLarge)
	}))
	expectAdvice(t, quickSinkEnv(proxy.URL), "limits the size of request bodies")
}
