package api

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/base/authfail"
	"queen/stages/record"
)

// Security configures who may use the API (docs/security.md). With the zero value, every client
// except a web page is an administrator of the node and of the default tenant.
type Security struct {
	// Verify returns the caller that a bearer token identifies. The text of an error is sent to the
	// client. Nil disables authentication.
	Verify func(token string) (service.Principal, error)
	// Failures is told of each missing or invalid token, and of each 403. It may be nil.
	Failures *authfail.Guard
	// SkipPaths are the paths that need no token. Each must equal the whole path, as it was sent.
	SkipPaths []string
	// TrustTenantHeader lets any caller choose its tenant with record.TenantHeader.
	TrustTenantHeader bool
	// Loopback says that the listener only accepts connections from this machine.
	Loopback bool
	// AllowedHosts are the names that acceptsHost allows in the Host header, besides local names.
	// They have no port.
	AllowedHosts []string
	// OnlyAllowedHosts says that AllowedHosts is the complete list of the node's names.
	OnlyAllowedHosts bool
	// PeerHosts are the hosts of the cluster's nodes, without ports. They count as internal names.
	PeerHosts []string
}

// Scope says what a route is about.
type Scope uint8

// Scopes.
const (
	// ScopeNode routes expose or change the node or the cluster. No tenant may use them, whatever
	// the tenant's access level.
	ScopeNode Scope = iota
	// ScopeTenant routes expose or change only the data of the caller's own tenant.
	ScopeTenant
	// ScopeQueues routes are like those of ScopeTenant, but are open to a token that is limited to
	// some queues. ServeHTTP checks the parameter :queue, and the handler checks or leaves out every
	// other queue.
	ScopeQueues
)

type principalKey struct{}

// WithPrincipal returns the context for a request that was already authenticated in this process.
// The handler then ignores the Authorization, Host and tenancy headers. The handler still enforces
// the route's access level, and denies reserved tenants and all routes with ScopeNode.
func WithPrincipal(ctx context.Context, p service.Principal) context.Context {
	return context.WithValue(ctx, principalKey{}, p)
}

// denial is the response to a request that is not authorized. Its format depends on the reason, not
// on the route.
type denial struct {
	format errorFormat
	err    *service.Error
}

func deny(format errorFormat, code protocol.Code, text string) *denial {
	return &denial{format: format, err: service.NewError(code, text)}
}

// authorize identifies the caller of a request and decides whether it may use the route. The caller
// of a public route has no tenant. With a denial, the request has what is known of the caller.
func (s *server) authorize(r *http.Request, route *Route) (*Request, *denial) {
	req := &Request{Request: r, server: s}
	c := &req.Client
	c.Address = r.RemoteAddr

	principal, inProcess := r.Context().Value(principalKey{}).(service.Principal)
	if !inProcess && !s.opts.Security.acceptsHost(r, route) {
		return req, deny(formatStandard, protocol.CodeForbidden, fmt.Sprintf(
			"host %.255q is not accepted without authentication: use localhost, or list all host names "+
				"that clients use for this node in QUEEN_ALLOWED_HOSTS", r.Host))
	}
	if route.Access == service.AccessPublic {
		return req, nil
	}
	if !route.onlyReads() && isCrossOrigin(r) {
		return req, deny(formatStandard, protocol.CodeForbidden, "this route does not accept cross-origin requests")
	}

	c.Conn = ConnOf(r.Context())
	c.MainPort = !inProcess
	format := formatStandard
	if inProcess {
		c.Principal = principal
		req.recheck, _ = r.Context().Value(recheckKey{}).(func() http.Handler)
	} else {
		var d *denial
		c.Principal, c.Operator, d = s.opts.Security.authenticate(r)
		if d != nil {
			return req, d
		}
		format = formatPlain
	}

	if !c.Allows(route.Access) {
		return req, &denial{format: format, err: c.LevelError(route.Access, "")}
	}
	if c.Queues != nil && route.Scope != ScopeQueues {
		return req, &denial{format: format, err: service.LimitedTokenError()}
	}

	if err := c.ResolveTenant(); err != nil {
		d := &denial{format: formatPlain, err: service.AsError(err)}
		if d.err.Code == protocol.CodeReservedTenant {
			d.format = formatStandard
		}
		return req, d
	}

	// A tenant header that is not trusted selects no tenant, but it still shows that the request
	// was made for a tenant.
	if route.Scope == ScopeNode && (!c.Operator || r.Header.Get(record.TenantHeader) != "") {
		return req, deny(formatSystem, protocol.CodeForbidden,
			"tenants cannot access system routes: use the broker's own port, without the x-queen-tenant header")
	}

	if req.recheck != nil || !c.VerifyAt.IsZero() {
		req.checked = s.shared.Now()
	}
	return req, nil
}

// authenticate returns the caller that the headers of a request identify. operator is as in
// service.Client.
func (sec *Security) authenticate(r *http.Request) (p service.Principal, operator bool, _ *denial) {
	if sec.Verify == nil || slices.Contains(sec.SkipPaths, rawPath(r.URL)) {
		p = service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}}
	} else {
		token := BearerToken(r)
		if token == "" {
			return p, false, deny(formatPlain, protocol.CodeUnauthorized, "")
		}

		var err error
		if p, err = sec.Verify(token); err != nil {
			return p, false, &denial{format: formatPlain, err: service.CredentialsError(err)}
		}
	}

	if values := r.Header.Values(record.TenantHeader); sec.TrustTenantHeader && len(values) > 0 {
		// A proxy may have appended its header to a header that the client forged. The joined
		// values are not a valid tenant, so such a request is rejected.
		p.Tenant = record.NoTenant
		p.TenantHeader = strings.Join(values, ",")
		return p, false, nil
	}
	return p, true, nil
}

// BearerToken returns the token in the Authorization header, or "". The scheme is optional.
func BearerToken(r *http.Request) string {
	header := r.Header.Get("Authorization")
	if scheme, token, _ := strings.Cut(header, " "); strings.EqualFold(scheme, "Bearer") {
		return strings.TrimSpace(token)
	}
	return header
}

// acceptsHost checks the Host header to prevent DNS rebinding. In that attack, a web page points
// its own name at a node without authentication, so that the browser treats the node as the page's
// origin.
//
// A node that other machines can reach may not know all its names. So it also accepts the hosts that
// no website can have: IP addresses and, unless OnlyAllowedHosts is set, internal names. A request
// with an Origin header certainly comes from a browser, and gets neither exception.
func (sec *Security) acceptsHost(r *http.Request, route *Route) bool {
	// A load balancer's probe may send any name, and its response contains no data of users.
	isProbe := route.Pattern == protocol.HealthPath || route.Pattern == protocol.LivenessPath
	if sec.Verify != nil || isProbe {
		return true
	}

	host := normalizeHost((&url.URL{Host: r.Host}).Hostname())
	isHost := func(name string) bool { return normalizeHost(name) == host }
	ip := net.ParseIP(host)
	switch {
	case host == "", // only HTTP/1.0 omits Host; health checks use HTTP/1.0, but browsers do not
		host == "localhost", strings.HasSuffix(host, ".localhost"), ip.IsLoopback(),
		slices.ContainsFunc(sec.AllowedHosts, isHost):
		return true
	case sec.Loopback, r.Header.Get("Origin") != "":
		return false
	case ip != nil:
		return true
	}
	return !sec.OnlyAllowedHosts && (isInternalName(host) || slices.ContainsFunc(sec.PeerHosts, isHost))
}

func normalizeHost(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// isInternalName reports whether nobody can register a host name in the public DNS, as with queen or
// queen.prod.svc.
func isInternalName(host string) bool {
	dot := strings.LastIndex(host, ".")
	return dot < 0 || slices.Contains([]string{".svc", ".local", ".internal", ".consul"}, host[dot:])
}

// isCrossOrigin reports whether a browser sent a request for a page of another origin.
func isCrossOrigin(r *http.Request) bool {
	// CrossOriginProtection exempts GET requests, so the request is checked as a POST. Here the
	// access level, not the method, says whether a route changes state.
	post := http.Request{Method: http.MethodPost, URL: r.URL, Host: r.Host, Header: r.Header}
	return new(http.CrossOriginProtection).Check(&post) != nil
}

// deniedDrainTimeout limits the time spent reading and discarding the body of a denied request.
const deniedDrainTimeout = 10 * time.Second

// writeDenial counts, logs and sends a denial.
func (s *server) writeDenial(w http.ResponseWriter, req *Request, route *Route, d *denial) {
	r := req.Request
	if !d.err.Retriable() {
		s.denied.Add(1)
	}
	s.logRejection(req, route, d.err)
	if d.err.Code == protocol.CodeUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
		if s.opts.Security.Failures.Fail(r.Context(), r.RemoteAddr, d.err.LogText()) {
			w.Header().Set("Connection", "close")
		}
	}

	if r.ContentLength == 0 {
		d.format.write(w, r, d.err)
		return
	}
	ConnOf(r.Context()).Drain(deniedDrainTimeout)
	s.rejectAndDrain(w, r, d.format, d.err)
}
