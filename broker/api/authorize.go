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

	"queen/internal/authfail"
	"queen/stages/record"
)

// Security configures who may use the API (docs/security.md). With the zero value, every client
// except a web page is an administrator of the node and of the default tenant.
type Security struct {
	// Verify returns the caller that a bearer token identifies. The text of an error is sent to the
	// client. Nil disables authentication.
	Verify func(token string) (Principal, error)
	// Failures is told of each missing or invalid token. It may be nil.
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
}

// caller is the Principal of a request, with its tenant resolved.
type caller struct {
	Principal
	tenantID [16]byte
	// operator is false if a proxy sent the request on behalf of a tenant, even the default tenant.
	operator bool
	// firstWait numbers the requests in the order in which they first waited for a memoryBudget.
	// The number is 0 if the request has not waited.
	firstWait uint64
	// idle is how long the request has waited for new records in a long poll.
	idle time.Duration

	checked   time.Time    // when the credentials were last found valid; zero if they cannot lapse
	rejection http.Handler // the response, if the credentials have lapsed

	// quota is nil if no quotas apply.
	quota *quotaUse
}

type callerKey struct{}

// callerOf returns the caller of an authorized request, given its context.
func callerOf(ctx context.Context) *caller { return ctx.Value(callerKey{}).(*caller) }

// denial is the response to a request that is not authorized. Its format depends on the reason, not
// on the route.
type denial struct {
	format errorFormat
	err    *Error
}

func deny(format errorFormat, code Code, text string) *denial {
	return &denial{format: format, err: newError(code, text)}
}

// authorize identifies the caller of a request and decides whether it may use the route. The caller
// of a public route has no tenant.
func (s *server) authorize(r *http.Request, route *Route) (*caller, *denial) {
	principal, inProcess := r.Context().Value(principalKey{}).(Principal)
	if !inProcess && !s.opts.Security.acceptsHost(r) {
		return nil, deny(formatStandard, codeForbidden, fmt.Sprintf(
			"host %.255q is not accepted without authentication: use localhost, or add it to QUEEN_ALLOWED_HOSTS",
			r.Host))
	}
	if route.Access == AccessPublic {
		return &caller{}, nil
	}
	if route.Access != AccessReadOnly && isCrossOrigin(r) {
		return nil, deny(formatStandard, codeForbidden, "this route does not accept cross-origin requests")
	}
	c := &caller{Principal: principal}
	format := formatStandard
	if !inProcess {
		var d *denial
		c, d = s.opts.Security.authenticate(r)
		if d != nil {
			return nil, d
		}
		format = formatPlain
	}
	if !c.Allows(route.Access) {
		return nil, deny(format, codeForbidden, "")
	}
	if d := c.resolveTenant(); d != nil {
		return nil, d
	}
	// A tenant header that is not trusted selects no tenant, but it still shows that the request
	// was made for a tenant.
	if route.Scope == ScopeNode && (!c.operator || r.Header.Get(record.TenantHeader) != "") {
		return nil, deny(formatSystem, codeForbidden,
			"tenants cannot access system routes: use the broker's own port, without the x-queen-tenant header")
	}
	if c.Recheck != nil || !c.Expires.IsZero() {
		c.checked = s.opts.Now()
	}
	return c, nil
}

// authenticate returns the caller that the headers of a request identify.
func (sec *Security) authenticate(r *http.Request) (*caller, *denial) {
	c := &caller{operator: true}
	if sec.Verify == nil || slices.Contains(sec.SkipPaths, rawPath(r.URL)) {
		c.Principal = Principal{Tenant: record.DefaultTenant, Levels: []Access{AccessAdmin}}
	} else {
		token := BearerToken(r)
		if token == "" {
			return nil, deny(formatPlain, codeUnauthorized, "")
		}
		var err error
		if c.Principal, err = sec.Verify(token); err != nil {
			return nil, deny(formatPlain, codeUnauthorized, err.Error())
		}
	}
	if values := r.Header.Values(record.TenantHeader); sec.TrustTenantHeader && len(values) > 0 {
		// A proxy may have appended its header to a header that the client forged. The joined
		// values are not a valid tenant, so such a request is rejected.
		c.Tenant = strings.Join(values, ",")
		c.operator = false
	}
	return c, nil
}

// BearerToken returns the token in the Authorization header, or "". The scheme is optional.
func BearerToken(r *http.Request) string {
	header := r.Header.Get("Authorization")
	if scheme, token, _ := strings.Cut(header, " "); strings.EqualFold(scheme, "Bearer") {
		return strings.TrimSpace(token)
	}
	return header
}

// resolveTenant validates c.Tenant, converts it to lower case and sets c.tenantID.
func (c *caller) resolveTenant() *denial {
	var ok bool
	c.tenantID, ok = parseUUID([]byte(c.Tenant))
	if !ok {
		return deny(formatPlain, codeBadRequest, "invalid x-queen-tenant header (must be a UUID)")
	}
	c.Tenant = strings.ToLower(c.Tenant)
	if c.Tenant == record.ProxyTenant || c.Tenant == record.InternalTenant {
		return deny(formatStandard, codeReservedTenant, "")
	}
	return nil
}

// acceptsHost checks the Host header to prevent DNS rebinding. In that attack, a web page points
// its own name at a node without authentication, so that the browser treats the node as the page's
// origin.
//
// Ideally every request is checked, because a browser's GET may look like the GET of any other
// client. But a node that other machines can reach may not know all its names. Unless
// OnlyAllowedHosts is set, such a node checks only requests with an Origin header.
func (sec *Security) acceptsHost(r *http.Request) bool {
	if sec.Verify != nil {
		return true
	}
	host := strings.ToLower(strings.TrimSuffix((&url.URL{Host: r.Host}).Hostname(), "."))
	// Probes and scrapers use an IP address, which cannot be rebound.
	if !sec.Loopback && r.Header.Get("Origin") == "" && (!sec.OnlyAllowedHosts || net.ParseIP(host) != nil) {
		return true
	}
	return host == "" || // only HTTP/1.0 omits Host; health checks use HTTP/1.0, but browsers do not
		host == "localhost" || strings.HasSuffix(host, ".localhost") || net.ParseIP(host).IsLoopback() ||
		slices.ContainsFunc(sec.AllowedHosts, func(allowed string) bool { return strings.EqualFold(allowed, host) })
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
func (s *server) writeDenial(w http.ResponseWriter, r *http.Request, route *Route, d *denial) {
	s.denied.Add(1)
	s.opts.Log.Debug().Str("client", r.RemoteAddr).Str("route", route.Method+" "+route.Pattern).
		Str("reason", d.err.Text).Msg("request denied")
	if d.err.Code == codeUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
		if s.opts.Security.Failures.Fail(r.Context(), r.RemoteAddr, d.err.Text) {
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
