package api

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/broker/state"
	"queen/stages/record"
)

var tenantA = record.TenantID{0xaa, 0xaa, 0xaa, 0xaa, 15: 0x0a}

// send sends a request with the given header lines. If p is not nil, the request is already
// authenticated as p.
func (f *fixture) send(
	p *service.Principal, method, target, body string, headers ...string,
) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		r.Header.Add(name, value)
	}
	if p != nil {
		r = r.WithContext(WithPrincipal(r.Context(), *p))
	}
	w := httptest.NewRecorder()
	f.handler.ServeHTTP(w, r)
	return w
}

func TestRouteWithoutAccessLevelIsDenied(t *testing.T) {
	f := newFixture(t, nil)
	f.handler.routes = compileRoutes([]Route{
		{Method: "GET", Pattern: "/new", handle: f.handler.handleLiveness},
	})
	f.expect(t, http.StatusForbidden, "GET", "/new", "")
}

func TestCrossOriginRequestsCannotChangeState(t *testing.T) {
	f := newFixture(t, nil)
	pop := Route{Method: "GET", Pattern: "/pop", Access: service.AccessReadWrite, handle: f.handler.handleLiveness}
	routes := append(f.handler.ownRoutes(), pop)
	f.handler.routes = compileRoutes(routes)

	for _, route := range routes {
		want := route.Access != service.AccessPublic && route.Access != service.AccessReadOnly &&
			route.Access != service.AccessMetrics
		for _, header := range []string{
			"Origin: http://evil.example", "Origin: null", "Origin: http://localhost:3000",
			"Sec-Fetch-Site: cross-site", "Sec-Fetch-Site: same-site",
		} {
			w := f.send(nil, route.Method, "http://localhost:6632"+route.Pattern, `{"queue":"q"}`, header)
			if denied := w.Code == http.StatusForbidden; denied != want {
				t.Errorf("%s %s with %s: %d", route.Method, route.Pattern, header, w.Code)
			}
		}
	}

	f.checkNoProposals(t, "cross-origin requests")
}

func TestForeignHostIsRejectedWithoutAuthentication(t *testing.T) {
	with := func(sec Security) *fixture { return newFixture(t, func(o *options) { o.Security = sec }) }
	loopback := with(Security{Loopback: true, AllowedHosts: []string{"Queen.example"}})
	public := with(Security{AllowedHosts: []string{"Queen.example"}})
	authenticated := with(Security{Loopback: true, Verify: func(string) (service.Principal, error) {
		return service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}}, nil
	}})

	for host, want := range map[string]int{
		"localhost": 200, "LOCALHOST.:1": 200, "a.localhost": 200, "127.0.0.2:1": 200, "[::1]:1": 200,
		"queen.example:1": 200, "evil.example": 403, "localhost.evil.example": 403, "127.0.0.1.evil.example": 403,
		"evillocalhost": 403, "0.0.0.0:6632": 403,
	} {
		status := func(f *fixture, headers ...string) int {
			return f.send(nil, "POST", "http://"+host+"/api/v1/configure", `{"queue":"q"}`, headers...).Code
		}
		got := []int{
			status(loopback, "X-Forwarded-Host: localhost"), status(public, "Origin: http://"+host),
			status(authenticated, "Authorization: t"),
		}
		if !slices.Equal(got, []int{want, want, 200}) {
			t.Errorf("%s: %v", host, got)
		}
	}
}

func TestPortOnAllAddressesAcceptsOnlyInternalHosts(t *testing.T) {
	with := func(sec Security) *fixture {
		sec.PeerHosts = []string{"Queen-1.example.com."}
		return newFixture(t, func(o *options) { o.Security = sec })
	}
	open := with(Security{})
	listed := with(Security{AllowedHosts: []string{"queen.example"}, OnlyAllowedHosts: true})
	loopback := with(Security{Loopback: true})

	for _, c := range []struct {
		hosts        string
		open, listed int
	}{
		{hosts: "10.0.0.7:6632 [2001:db8::1]:6632", open: 200, listed: 200},
		{hosts: "queen:6632 QUEEN. queen-1.example.com:6632 queen-0.queen-peers.queen.svc:6632 " +
			"queen.prod.svc.cluster.local. host.docker.Internal queen.service.consul:6632", open: 200, listed: 403},
		{hosts: "queen.example", open: 403, listed: 200},
		{hosts: "rebound.example.com rebound.example.com.:6632 queen.svc.example.com 10.0.0.7.example.com " +
			"a.queen-1.example.com example.notlocal queen.prod queen.consul.io", open: 403, listed: 403},
	} {
		for host := range strings.FieldsSeq(c.hosts) {
			get := func(f *fixture, path string, headers ...string) int {
				return f.send(nil, "GET", "http://"+host+path, "", headers...).Code
			}
			got := []int{
				get(open, "/status"), get(listed, "/status"), get(loopback, "/status"),
				get(open, "/status", "Origin: http://"+host),
			}
			if want := []int{c.open, c.listed, 403, 403}; !slices.Equal(got, want) {
				t.Errorf("%s: got %v, want %v", host, got, want)
			}

			for _, f := range []*fixture{open, listed, loopback} {
				if health, live := get(f, "/health"), get(f, "/livez"); health != 200 || live != 200 {
					t.Errorf("%s: /health has status %d, and /livez %d", host, health, live)
				}
			}
		}
	}
}

func TestTenantSelection(t *testing.T) {
	with := func(trust bool) *fixture {
		return newFixture(t, func(o *options) {
			o.Security.TrustTenantHeader = trust
			o.Status = func(tenant record.TenantID) any { return tenant }
		})
	}
	trusting, ignoring := with(true), with(false)

	admin := func(tenant record.TenantID) *service.Principal {
		return &service.Principal{Tenant: tenant, Levels: []service.Access{service.AccessAdmin}}
	}
	all := `"s3":"` + record.NoTenant.String() + `"`
	const invalid = `{"error":"invalid x-queen-tenant header (must be a UUID)"}`

	for _, c := range []struct {
		f         *fixture
		principal *service.Principal
		values    []string
		status    int
		body      string
	}{
		{ignoring, nil, []string{tenantA.String()}, 200, all},
		{ignoring, nil, []string{"x"}, 200, all},
		{trusting, nil, nil, 200, all},
		{trusting, nil, []string{strings.ToUpper(tenantA.String())}, 200, tenantA.String()},
		{trusting, nil, []string{record.DefaultTenant.String()}, 200, record.DefaultTenant.String()},
		{trusting, nil, []string{""}, 400, invalid},
		{trusting, nil, []string{"{" + tenantA.String() + "}"}, 400, invalid},
		{trusting, nil, []string{record.DefaultTenant.String(), tenantA.String()}, 400, invalid},
		{trusting, nil, []string{strings.ToUpper(record.ProxyTenant.String())}, 403, "reserved_tenant"},
		{trusting, nil, []string{record.NoTenant.String()}, 403, "reserved_tenant"},
		{trusting, admin(tenantA), []string{record.DefaultTenant.String()}, 200, tenantA.String()},
		{trusting, admin(record.ProxyTenant), nil, 403, "reserved_tenant"},
		{trusting, admin(record.NoTenant), nil, 400, invalid},
		{trusting, &service.Principal{}, nil, 403, "forbidden"},
	} {
		var headers []string
		for _, value := range c.values {
			headers = append(headers, "x-queen-tenant: "+value)
		}

		w := c.f.send(c.principal, "GET", "/status", "", headers...)
		if w.Code != c.status || !strings.Contains(w.Body.String(), c.body) {
			t.Errorf("%+v with %q: %d %s", c.principal, c.values, w.Code, w.Body)
		}
	}
}

func TestSubjectIsStoredAndLogged(t *testing.T) {
	key, err := encryption.ParseKey(strings.Repeat("0f", 32))
	if err != nil {
		t.Fatal(err)
	}

	var logs bytes.Buffer
	f := newFixture(t, func(o *options) {
		o.Key = key
		o.Log = zerolog.New(&logs)
	})

	for i, subject := range []string{"alice", "", strings.Repeat("s", 255)} {
		p := &service.Principal{Tenant: tenantA, Subject: subject, Levels: []service.Access{service.AccessReadWrite}}
		f.send(p, "POST", "/api/v1/configure", `{"queue":"encrypted","options":{"encryptionEnabled":true}}`)
		for _, queue := range []string{"plain", "encrypted"} {
			f.send(p, "POST", "/api/v1/push", `{"items":[{"queue":"`+queue+`","payload":1,"producerSub":"forged"}]}`)
			if got := f.producerAt(t, queue, int64(i)); got != subject {
				t.Errorf("%s: stored %q, want %q", queue, got, subject)
			}
		}
	}

	if !strings.Contains(logs.String(), `"tenant":"`+tenantA.String()+`","subject":"alice"`) {
		t.Errorf("log:\n%s", &logs)
	}
}

// producerAt returns the stored producerSub of a record of tenantA.
func (f *fixture) producerAt(t *testing.T, queue string, offset int64) (producer string) {
	t.Helper()
	var view segment.View
	var partition state.Partition
	err := f.st.Read(func(rd *state.Reader) error {
		if q, ok := rd.Queue(tenantA, queue); ok {
			view = rd.Segments(q.ID)
			partition, _ = rd.Partition(q.ID, "Default")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	h, found, err := view.Find(partition.ID, offset)
	if err != nil || !found {
		t.Fatalf("%s has no offset %d: %v", queue, offset, err)
	}

	err = view.Read(t.Context(), []record.Header{h}, func(_ *record.Header, _ int64, m segment.Message) error {
		producer = string(m.Producer)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return producer
}
