package node

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const jwtSecret = "hunter2-hunter2-hunter2-hunter2-jwt"

// identity is a client: where it sends requests, and with which header lines.
type identity struct {
	url     string
	headers []string
}

func (id identity) with(headers ...string) identity {
	return identity{url: id.url, headers: slices.Concat(id.headers, headers)}
}

// send returns the status and the body of a response. It fails the test if the response contains a
// secret; all secrets of these tests contain "hunter2".
func (id identity) send(t *testing.T, method, path, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, id.url+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range id.headers {
		name, value, _ := strings.Cut(line, ": ")
		req.Header.Add(name, value)
	}
	req.Host = req.Header.Get("Host")

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	checkNoSecret(t, method+" "+path, fmt.Sprint(resp.Header)+string(text))
	return resp.StatusCode, string(text)
}

func (id identity) expect(t *testing.T, want int, method, path, body string) string {
	t.Helper()
	status, text := id.send(t, method, path, body)
	if status != want {
		t.Errorf("%s %s with %q: got %d %.200s, want %d", method, path, id.headers, status, text, want)
	}
	return text
}

func checkNoSecret(t *testing.T, where, text string) {
	t.Helper()
	for _, part := range []string{"hunter2", "eyJhbGci"} { // every JWT begins with eyJhbGci
		if i := strings.Index(text, part); i >= 0 {
			t.Errorf("%s contains a secret: %.200q", where, text[max(i-100, 0):])
		}
	}
}

func signJWT(t *testing.T, method jwt.SigningMethod, key any, claims jwt.MapClaims) string {
	t.Helper()
	token, err := jwt.NewWithClaims(method, claims).SignedString(key)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// withRole returns a client of n with a JWT.
func withRole(t *testing.T, n *Node, role string) identity {
	token := signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), jwt.MapClaims{"role": role, "sub": "me"})
	return identity{url: n.URL()}.with("Authorization: Bearer " + token)
}

// openSecureNode starts a node with authentication. Its debug log must not contain a secret.
func openSecureNode(t *testing.T, settings ...string) *Node {
	n, logs := openNode(t, t.TempDir(), append(settings, "JWT_ENABLED=true", "JWT_SECRET="+jwtSecret)...)
	t.Cleanup(func() { checkNoSecret(t, "the log", logs.String()) })
	return n
}

// routePath returns a path for a route. The path names the queue q or the KV entry n/k.
func routePath(route api.Route) string {
	return strings.NewReplacer(":queue", "q", ":ns", "n", "*key", "k", ":id", "x", ":namespace", "queen",
		":file", "app.js").Replace(route.Pattern)
}

var forgedHeaders = []string{
	"X-Queen-Tenant: " + record.ProxyTenant.String(), "X-Forwarded-For: 127.0.0.1", "X-Original-URL: /health",
	"X-HTTP-Method-Override: GET", "X-Queen-Role: admin",
}

func TestEveryRouteNeedsAValidToken(t *testing.T) {
	n := openSecureNode(t, "JWT_SKIP_PATHS=/,/health")
	anonymous := identity{url: n.URL()}
	admin := jwt.MapClaims{"role": "admin"}
	invalid := map[string]identity{
		"Authentication required": anonymous.with(forgedHeaders...),
		"Bad token header":        anonymous.with("Authorization: Bearer " + jwtSecret),
		"Invalid token signature": anonymous.with("Authorization: " +
			signJWT(t, jwt.SigningMethodHS256, []byte("guess"), admin)),
		"Unsupported token algorithm": anonymous.with("Authorization: bEARER " +
			signJWT(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, admin)),
	}

	for _, route := range append(Routes(), api.Route{Method: "POST", Pattern: "/api/v1/unknown"}) {
		path := routePath(route)
		for reason, id := range invalid {
			if isAllowed(t, route.Method+" "+route.Pattern, "public", "spare") {
				id.expect(t, 200, route.Method, path, "")
			} else if text := id.expect(t, 401, route.Method, path, ""); strings.HasPrefix(path, protocol.IcebergPath) {
				checkIcebergError(t, text, 401, "NotAuthorizedException", reason)
			} else if text != `{"error":"`+reason+`"}` {
				t.Errorf("%s %s: got %s, want %s", route.Method, path, text, reason)
			}
		}
	}

	anonymous.expect(t, 401, "HEAD", "/status", "")
	anonymous.expect(t, 401, "POST", "/api/v1/push", strings.Repeat(" ", 1<<20))
	for _, path := range []string{
		"/health/.." + protocol.BackupPath, "/health%2F.." + protocol.BackupPath, "/" + protocol.BackupPath,
		"/api/v1/%73ystem/backup", "/api/v1/system%2Fbackup", protocol.BackupPath + "/",
		protocol.BackupPath + ";/health",
	} {
		anonymous.expect(t, 401, "GET", path, "")
		withRole(t, n, "read-write").expect(t, 404, "GET", path, "")
	}
}

func TestEveryRouteIsolatesTenants(t *testing.T) {
	n := openSecureNode(t, "QUEEN_TENANCY_HEADER=true", "QUEEN_KV_TRUSTED_PROXY=1")
	const a, b = "aaaaaaaa-0000-0000-0000-000000000000", "bbbbbbbb-0000-0000-0000-000000000000"
	operator := withRole(t, n, "admin")
	checkIsolation(t, operator.with("X-Queen-Tenant: "+b), map[string]identity{
		a: operator.with("X-Queen-Tenant: " + a), record.DefaultTenant.String(): operator,
	})
}

// checkIsolation stores data for the victims, which are keyed by tenant. It then lets an
// administrator of another tenant try to read and change that data through every route.
func checkIsolation(t *testing.T, attacker identity, victims map[string]identity) {
	bodies := map[string]string{
		"/api/v1/push":               `{"items":[{"queue":"q","partition":"p","transactionId":"1","payload":"OWNER"}]}`,
		"/api/v1/fetch":              `{"entries":[{"queue":"q","partition":"p"}]}`,
		"/api/v1/fetch/offsets":      `{"entries":[{"queue":"q","partition":"p","timestamp":0}]}`,
		"/api/v1/partitions/changed": `{"entries":[{"queue":"q"}]}`,
		"/api/v1/kv":                 `[{"op":"get","ns":"n","key":"k"}]`,
		"/api/v1/kv/n/k":             `{"value":"OWNER","forever":true}`,
		"/api/v1/configure":          `{"queue":"q","namespace":"OWNER"}`,
	}
	changesOverTime := regexp.MustCompile(`"timeRange":{[^}]*}|"(lagSeconds|diskBytes|now)":\d+`)

	// call sends a request to each tenant route with one of the given access levels, and returns
	// the responses.
	call := func(id identity, owner string, deletes bool, levels ...service.Access) (responses string) {
		for _, route := range Routes() {
			if route.Scope == api.ScopeNode || !slices.Contains(levels, route.Access) ||
				(route.Method == "DELETE" && !deletes) ||
				strings.HasPrefix(route.Pattern, protocol.ConsolePath) { // varies over time; see console_test.go
				continue
			}

			path := routePath(route)
			query, body := proxytest.ConsumerRequest(route, "q")
			if bodies[path] != "" && (route.Method == "POST" || route.Method == "PUT") {
				body = strings.ReplaceAll(bodies[path], "OWNER", owner)
			}

			status, text := id.send(t, route.Method, path+query, body)
			lacksSink := strings.Contains(text, "is not registered") ||
				(path+query == protocol.ErasePath && status == 400 && strings.Contains(text, "eras"))
			if status >= 300 && status != 404 && !lacksSink {
				t.Errorf("%s %s: %d %s", route.Method, path, status, text)
			}
			if _, rest, ok := strings.Cut(text, "safeTimeDegraded"); ok {
				text = rest // drop the part with safeTime, which changes between calls
			}
			responses += changesOverTime.ReplaceAllString(text, "") + "\n"
		}
		return responses
	}
	read := func(id identity) string { return call(id, "", false, service.AccessReadOnly) }

	empty := read(attacker)
	stored := map[string]string{}
	for tenant, victim := range victims {
		call(victim, "victim", false, service.AccessWriteOnly, service.AccessReadWrite)
		stored[tenant] = read(victim)
		if !strings.Contains(stored[tenant], `"payload":"victim"`) {
			t.Fatalf("tenant %s cannot read its record:\n%s", tenant, stored[tenant])
		}
	}

	if got := read(attacker); got != empty {
		t.Errorf("the data of other tenants changed the responses from\n%s\nto\n%s", empty, got)
	}

	seen := call(attacker, "attacker", true, service.AccessPublic, service.AccessWriteOnly, service.AccessReadWrite,
		service.AccessConsume, service.AccessAdmin)
	for tenant, victim := range victims {
		for _, prefix := range []string{"..%2F" + tenant + "%2F", "%2e%2e%252F" + tenant + "%252F", tenant + "%00"} {
			for _, method := range []string{"GET", "DELETE"} {
				_, queue := attacker.send(t, method, "/api/v1/resources/queues/"+prefix+"q?tenant="+tenant, "")
				_, entry := attacker.send(t, method, "/api/v1/kv/"+prefix+"n/k", "")
				seen += queue + entry
			}
		}
		if got := read(victim); got != stored[tenant] {
			t.Errorf("the data of tenant %s changed from\n%s\nto\n%s", tenant, stored[tenant], got)
		}
	}
	if strings.Contains(seen, "victim") || strings.Contains(seen, `"duplicate"`) {
		t.Errorf("the attacker saw:\n%s", seen)
	}

	for _, route := range Routes() {
		if strings.HasPrefix(route.Pattern, "/api/v1/system/") || strings.HasPrefix(route.Pattern, "/metrics") {
			attacker.expect(t, 403, route.Method, routePath(route), "")
		}
	}
}

func TestJWTSettings(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	der, _ := x509.MarshalPKIXPublicKey(key.Public())
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys":[{"kty":"OKP","crv":"Ed25519","x":%q}]}`,
			base64.RawURLEncoding.EncodeToString(key[32:]))
	}))
	defer provider.Close()

	for _, source := range []string{
		"JWT_JWKS_URL=" + provider.URL,
		"JWT_PUBLIC_KEY=-----BEGIN PUBLIC KEY-----\n" + base64.StdEncoding.EncodeToString(der) +
			"\n-----END PUBLIC KEY-----",
	} {
		n := openSecureNode(t, source, "JWT_ALGORITHM=EdDSA", "JWT_ISSUER=i", "JWT_AUDIENCE=a", "JWT_CLOCK_SKEW=3600",
			"JWT_ROLES_CLAIM=g", "JWT_ROLES_ARRAY_CLAIM=gs", "JWT_ROLE_ADMIN=root", "JWT_ROLE_READ_ONLY=r")
		anonymous := identity{url: n.URL()}

		for _, c := range []struct {
			claim  string
			value  any
			status int
		}{
			{"g", "root", 200}, {"gs", []string{"r"}, 200}, {"role", "root", 403}, {"g", "admin", 403},
			{"iss", "x", 401}, {"aud", "x", 401},
		} {
			claims := jwt.MapClaims{"iss": "i", "aud": "a", "exp": time.Now().Unix() - 60}
			claims[c.claim] = c.value
			anonymous.with("Authorization: "+signJWT(t, jwt.SigningMethodEdDSA, key, claims)).
				expect(t, c.status, "GET", "/status", "")
		}

		metrics := anonymous.expect(t, 200, "GET", "/metrics/prometheus", "")
		if !strings.Contains(metrics, "queen_http_denied_total 4\n") {
			t.Errorf("metrics:\n%s", metrics)
		}
	}
}

func TestES256PublicKeyIsAccepted(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, _ := x509.MarshalPKIXPublicKey(key.Public())
	token := signJWT(t, jwt.SigningMethodES256, key, jwt.MapClaims{"role": "admin"})

	for _, algorithm := range []string{"ES256", "auto"} {
		n := openSecureNode(t, "JWT_ALGORITHM="+algorithm, "JWT_AUDIENCE=*",
			"JWT_PUBLIC_KEY="+string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})))
		identity{url: n.URL()}.with("Authorization: "+token).expect(t, 200, "GET", "/status", "")
	}
}

func TestTokenWithoutTheNamedClaimOnlyReadsMetrics(t *testing.T) {
	t.Parallel()
	n := openSecureNode(t, kafkaOn, "JWT_QUEUES_CLAIM=custom:queues", "JWT_SKIP_PATHS=/")
	loginKafka(t, n, roleToken(t, "admin")).mustCreate("q", 1)

	client := withRole(t, n, "read-write")
	for _, route := range Routes() {
		status, text := client.send(t, route.Method, routePath(route), "")
		denied := status == 403 && strings.Contains(text, "lacks the claim custom:queues")
		if denied == (route.Access == service.AccessPublic || route.Access == service.AccessMetrics) {
			t.Errorf("%s %s: %d %.200s", route.Method, route.Pattern, status, text)
		}
	}

	c := loginKafka(t, n, roleToken(t, "read-write"))
	c.expect("produce", c.produce("q", plainBatch("a")), topicDenied)
	c.expect("fetch", c.fetch("q", 0), topicDenied)
	c.expect("topics", c.topics(), "")
}

func TestPreviousSecretIsAccepted(t *testing.T) {
	n := openSecureNode(t, "JWT_SECRET_PREVIOUS=hunter2-old")
	for key, status := range map[string]int{jwtSecret: 200, "hunter2-old": 200, "hunter2-older": 401} {
		token := signJWT(t, jwt.SigningMethodHS256, []byte(key), jwt.MapClaims{"role": "admin"})
		identity{url: n.URL()}.with("Authorization: "+token).expect(t, status, "GET", "/status", "")
	}
}

func TestDefaultsKeepWebPagesOut(t *testing.T) {
	n, _ := openNode(t, t.TempDir(), "QUEEN_BIND_ADDR=", "QUEEN_ALLOWED_HOSTS=queen.example")
	if !strings.HasPrefix(n.Addr().String(), "127.0.0.1:") {
		t.Errorf("listening on %s", n.Addr())
	}
	page := identity{url: n.URL()}.with("Content-Type: text/plain")
	const host, origin = "Host: evil.example", "Origin: http://evil.example"
	for _, headers := range [][]string{{host}, {origin}, {host, origin}} {
		page.with(headers...).expect(t, 403, "POST", "/api/v1/configure", `{"queue":"q"}`)
	}
	page.with("Host: queen.example").expect(t, 404, "GET", "/api/v1/resources/queues/q", "")
}

// After DNS rebinding, a web page can send a GET without an Origin header, so the node must check
// the Host header.
func TestHostIsCheckedOnAllAddresses(t *testing.T) {
	t.Parallel()
	var n *Node
	get := func(want int, host, path string) string {
		t.Helper()
		return identity{url: n.client.url()}.with("Host: "+host).expect(t, want, "GET", path, "")
	}

	n, _ = openNode(t, t.TempDir(), "QUEEN_BIND_ADDR=0.0.0.0")
	for _, host := range []string{"10.0.0.7:1", "queen:1", "queen.prod.svc:1"} {
		get(200, host, protocol.BackupPath)
	}
	get(200, "rebound.example.com", protocol.HealthPath)
	get(200, "rebound.example.com", protocol.LivenessPath)
	get(403, "rebound.example.com", protocol.BackupPath)
	if text := get(403, "queen.example", protocol.BackupPath); !strings.Contains(text, "QUEEN_ALLOWED_HOSTS") {
		t.Errorf("the refusal names no setting: %.200s", text)
	}

	// The operator follows the advice.
	n, _ = openNode(t, t.TempDir(), "QUEEN_BIND_ADDR=0.0.0.0", "QUEEN_ALLOWED_HOSTS=queen.example")
	get(200, "queen.example:1", protocol.BackupPath)
	get(200, "10.0.0.7:1", protocol.BackupPath)
	get(403, "rebound.example.com", protocol.BackupPath)
}

func TestHostsOfThePeersAreAccepted(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	raft := fmt.Sprint("127.0.0.1:", freeport.Reserve(t))
	n, _ := openNode(t, t.TempDir(), "QUEEN_BIND_ADDR=0.0.0.0", "QUEEN_RAFT_NODE_ID=1", "QUEEN_RAFT_LISTEN="+raft,
		"QUEEN_RAFT_TOKEN=long-raft-secret", "QUEEN_RAFT_PEERS=1="+raft+"/queen-1.example.com:6632")
	awaitReady(t, n)

	client := identity{url: n.client.url()}
	client.with("Host: queen-1.example.com:6632").expect(t, 200, "GET", "/status", "")
	client.with("Host: queen-2.example.com:6632").expect(t, 403, "GET", "/status", "")
}
