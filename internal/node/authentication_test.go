package node

import (
	"crypto/rand"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/raftnode/peer"
	"queen/broker/service"
	"queen/internal/controlplane"
	"queen/internal/proxy"
	"queen/internal/testutil/freeport"
	"queen/internal/testutil/proxytest"
)

// openAllPorts starts a node with JWT, the proxy and any further settings.
func openAllPorts(t *testing.T, settings ...string) (*proxyFixture, *logBuffer) {
	n, logs := openNode(t, t.TempDir(), append(settings, "JWT_ENABLED=true", "JWT_SECRET="+jwtSecret,
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=0", "QUEEN_PROXY_CP_TOKEN="+proxytest.Token,
		"QUEEN_PROXY_SHARED_HOSTS=127.0.0.1")...)
	t.Cleanup(func() { checkNoSecret(t, "the log", logs.String()) })
	return &proxyFixture{Client: proxytest.Client{T: t, URL: n.ProxyURL()}, node: n}, logs
}

func TestFailedAuthenticationIsCountedOnEveryPort(t *testing.T) {
	raft := peer.Member{ID: "1", Raft: freeport.Address(t), HTTP: "127.0.0.1:1"}
	f, logs := openAllPorts(t, "QUEEN_RAFT_JOIN=true", "QUEEN_RAFT_LISTEN="+raft.Raft, "QUEEN_RAFT_TOKEN=hunter2")
	intruder := peer.Options{
		Self:      peer.Member{ID: "2"},
		Token:     "guess",
		ClusterID: func() [16]byte { return [16]byte{} },
	}
	isAccepted := func() bool {
		_, err := peer.NewDialer(intruder).ProbeClusterID(t.Context(), raft.ID, raft.Address())
		return err == nil
	}

	anonymous := identity{url: f.node.URL()}
	for range 50 {
		anonymous.with("Authorization: Bearer hunter2").expect(t, 401, "GET", "/status", "")
		f.Send("GET", "/api/cp/tenants", "", protocol.ControlPlaneHeader, "hunter2").Expect("401 unauthorized")
		f.WithKey("hunter2", "GET", "/status", "").Expect("401 unauthorized")
		if isAccepted() {
			t.Fatal("a wrong raft token was accepted")
		}
	}

	// Valid credentials from the same address are not affected.
	withRole(t, f.node, "admin").expect(t, 200, "GET", "/status", "")
	f.Control("GET", "unknown", "").Expect("404 not_found")
	intruder.Token = "hunter2"
	if !isAccepted() {
		t.Error("the right raft token was rejected")
	}

	metrics := anonymous.expect(t, 200, "GET", "/metrics/prometheus", "")
	for port, failures := range map[string]string{"client": "50", "proxy": "100", "raft": "50"} {
		if !strings.Contains(metrics, `queen_auth_failures_total{port="`+port+`"} `+failures+"\n") ||
			strings.Contains(metrics, `queen_auth_throttled_total{port="`+port+`"} 0`) {
			t.Errorf("metrics of port %s:\n%s", port, metrics)
		}
		if lines := strings.Count(logs.String(), "authentication failed port="+port); lines < 5 || lines > 10 {
			t.Errorf("%d lines about port %s:\n%s", lines, port, logs)
		}
	}
}

func TestAdministrativeRequestsAreLoggedWithTheirCaller(t *testing.T) {
	f, logs := openAllPorts(t, "QUEEN_LOG_LEVEL=warn")
	admin := withRole(t, f.node, "admin")
	expectLine := func(subject, request string, send func()) {
		before := len(logs.String())
		send()
		_, line, _ := strings.Cut(logs.String()[before:], "administrative request client=127.0.0.1:")
		line, _, _ = strings.Cut(line, "\n")
		if !strings.Contains(line, "subject="+subject) || !strings.Contains(line, request) {
			t.Errorf("%s logged %q", request, logs.String()[before:])
		}
	}

	for _, route := range Routes() {
		path := routePath(route)
		changesNode := route.Scope == api.ScopeNode && route.Method != "GET"
		if changesNode || path == protocol.BackupPath ||
			(route.Access == service.AccessAdmin && route.Method == "DELETE") {
			expectLine("me", route.Method+" "+path, func() { admin.send(t, route.Method, path, "") })
		}
	}

	for _, route := range controlplane.Routes() {
		if route.Method != "GET" {
			expectLine("control-plane", route.Method+" "+route.Pattern, func() {
				path := strings.TrimPrefix(route.Pattern, protocol.ControlPlanePath)
				f.Control(route.Method, strings.ReplaceAll(path, "{ref}", "hunter2"), "")
			})
		}
	}
}

func TestDenialsAreLoggedWithTheirCaller(t *testing.T) {
	f, logs := openAllPorts(t, kafkaOn, "QUEEN_LOG_LEVEL=warn")
	f.Provision("acme")
	key := f.createKey("acme", `"produce"`)

	f.WithKey(key.APIKey, "GET", "/status", "").Expect("403 forbidden")
	withRole(t, f.node, "metrics").expect(t, 403, "GET", "/status", "")
	identity{url: f.node.URL()}.with("Authorization: "+limitedToken(t, "admin")).
		expect(t, 403, "POST", "/api/v1/push", `{"items":[{"queue":"other","payload":1}]}`)
	loginKafka(t, f.node, limitedToken(t, "admin")).fetch("other", 0)

	for _, want := range []string{
		"request denied .*subject=" + key.ID,
		"request denied .*subject=me .*GET /status",
		"request denied .*subject=me .*/push.*other",
		"Kafka request denied .*subject=me .*other",
	} {
		if !regexp.MustCompile(want).MatchString(logs.String()) {
			t.Errorf("no line matches %q:\n%s", want, logs)
		}
	}
}

func TestLongPollEndsWhenItsKeyIsRevoked(t *testing.T) {
	f, _ := openAllPorts(t)
	svc, err := service.New(service.Options{Broker: f.node.broker, MaxBody: 1 << 20, Now: time.Now, Rand: rand.Reader})
	if err != nil {
		t.Fatal(err)
	}
	broker, err := api.New(api.Options{Service: svc, Broker: f.node.broker})
	if err != nil {
		t.Fatal(err)
	}

	var change func() // runs after the proxy has accepted a request
	handler := proxy.New(proxy.Options{
		Routes:      Routes(),
		Store:       f.node.controlPlane,
		SharedHosts: []string{"example.com"},
		Broker: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			change()
			broker.ServeHTTP(w, r)
		}),
	})

	for _, request := range [][3]string{
		{"GET", "/api/v1/pop/queue/q?wait=true&timeout=50", ""},
		{"POST", "/api/v1/fetch", `{"entries":[{"queue":"q","offset":0}],"maxWaitMs":50,"minBytes":1}`},
	} {
		for _, status := range []string{"push_blocked", "suspended", "revoked"} {
			var tenant protocol.ProvisionResponse
			slug := strings.ToLower(request[0]) + status[:4]
			f.Control("POST", "provision", `{"tenant_slug":"`+slug+`"}`).Expect("201").Decode(&tenant)
			f.WithKey(tenant.Key.APIKey, "POST", "/api/v1/configure", `{"queue":"q"}`).Expect("200")

			change = func() { f.SetStatus("clusters/"+slug, status) }
			if status == "revoked" {
				change = func() { f.Control("DELETE", "keys/"+tenant.Key.ID, "").Expect("200") }
			}
			send := func() *httptest.ResponseRecorder {
				r := httptest.NewRequest(request[0], request[1], strings.NewReader(request[2]))
				r.Header.Set("Authorization", "Bearer "+tenant.Key.APIKey)
				w := httptest.NewRecorder()
				handler.ServeHTTP(w, r)
				return w
			}

			waiting, later := send(), send()
			denied := waiting.Code >= 400
			if denied == (status == "push_blocked") || waiting.Code != later.Code ||
				waiting.Body.String() != later.Body.String() {
				t.Errorf("%s, %s: got %d %s, but a new request gets %d %s",
					request[1], status, waiting.Code, waiting.Body, later.Code, later.Body)
			}
		}
	}
}
