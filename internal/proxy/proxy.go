// Package proxy serves the port for tenants (docs/tenants.md). It checks a request's API key, host,
// scopes and cluster status against this node's applied state, and then calls the broker's handler
// in the same process. The tenant is passed in the context, so no header can change it.
package proxy

import (
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/base/authfail"
	"queen/internal/base/secret"
	"queen/internal/controlplane"
	"queen/stages/record"
)

// drainTimeout limits how long the body of a rejected request is read. The limit is short because
// such a connection does not count toward any tenant's share.
const drainTimeout = time.Second

// Options configures the proxy.
type Options struct {
	Store  *controlplane.Store
	Broker http.Handler  // the broker's HTTP API
	Routes []api.Route   // those of Broker
	Token  secret.String // the control plane's token; if unset, the control plane is not served
	// Failures is told of each missing or invalid key or token. It may be nil.
	Failures *authfail.Guard
	// SharedHosts are the hosts, in lower case, on which the API key selects the tenant.
	SharedHosts []string
	// MaxRequests limits the concurrent requests of all tenants. One tenant gets at most half.
	MaxRequests int
	Log         zerolog.Logger
}

type proxy struct {
	opts         Options
	controlPlane http.Handler
	router       api.Router
	requests     *requestLimiter
}

// New returns the handler of the proxy port.
func New(opts Options) http.Handler {
	return &proxy{
		opts:         opts,
		controlPlane: controlplane.NewHandler(opts.Store, opts.Token, opts.Broker, opts.Failures),
		router:       api.NewRouter(opts.Routes),
		requests:     newRequestLimiter(opts.MaxRequests),
	}
}

// ServeHTTP implements http.Handler.
func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.URL.Path, protocol.ControlPlanePath) {
		p.controlPlane.ServeHTTP(w, r)
		return
	}
	if err := p.serveDataPlane(w, r); err != nil {
		p.reject(w, r, err)
	}
}

// reject sends an error and closes the connection. It first discards the body for a short time,
// because many clients read the response only when they have sent everything.
func (p *proxy) reject(w http.ResponseWriter, r *http.Request, reason error) {
	p.opts.Log.Debug().Str("client", r.RemoteAddr).Err(reason).Msg("request rejected")
	w.Header().Set("Connection", "close")
	conn := http.NewResponseController(w)
	duplex := conn.EnableFullDuplex() == nil
	controlplane.WriteError(w, r, p.opts.Log, reason)
	if conn.Flush() == nil && duplex {
		api.ConnOf(r.Context()).Drain(drainTimeout)
		_, _ = io.Copy(io.Discard, r.Body) // the connection is closed in any case
	}
}

func (p *proxy) serveDataPlane(w http.ResponseWriter, r *http.Request) error {
	route := p.router.Find(r)
	if route != nil && route.Access == service.AccessPublic { // health checks have no key and no host name
		w.Header().Set("Connection", "close") // the port's connections are for clients with a key
		ctx := api.WithPrincipal(r.Context(), service.Principal{Tenant: record.DefaultTenant})
		p.opts.Broker.ServeHTTP(w, r.WithContext(ctx))
		return nil
	}

	caller, err := p.authenticate(r)
	if err != nil {
		return err
	}
	if caller == nil {
		return p.unauthorized(w, r)
	}
	if err := authorize(caller, route); err != nil {
		return p.deny(r, caller, err)
	}

	if !p.requests.tryAcquire(caller.Cluster) {
		return protocol.ProxyRateLimited.Errorf("cluster %s has too many requests in progress: try again",
			caller.Cluster)
	}
	defer p.requests.release(caller.Cluster)

	ctx := api.WithRecheck(api.WithPrincipal(r.Context(), caller.Principal), p.newRecheck(r, route))
	p.opts.Broker.ServeHTTP(w, r.WithContext(ctx))
	return nil
}

// authenticate returns the holder of the request's API key, or nil if the request has no valid key.
// Unless the host is shared, its first label must be the slug of a cluster, and a valid key must
// belong to that cluster. Otherwise the call fails.
func (p *proxy) authenticate(r *http.Request) (*controlplane.Caller, error) {
	caller, err := p.opts.Store.Authenticate(api.BearerToken(r))
	if err != nil {
		return nil, err
	}

	host := strings.ToLower(strings.TrimSuffix((&url.URL{Host: r.Host}).Hostname(), "."))
	slug, _, _ := strings.Cut(host, ".")
	if slices.Contains(p.opts.SharedHosts, host) || (caller != nil && caller.Cluster == slug) {
		return caller, nil
	}

	switch known, err := p.opts.Store.HasCluster(slug); {
	case err != nil:
		return nil, err
	case !known:
		return nil, protocol.ProxyHostUnknown.Errorf(
			"host %.64q does not start with the slug of a cluster, and is not in QUEEN_PROXY_SHARED_HOSTS", host)
	case caller != nil:
		return nil, p.deny(r, caller,
			protocol.ProxyForbidden.Errorf("the API key does not belong to cluster %s", slug))
	}
	return nil, nil
}

// unauthorized records that a request has no valid key, and returns the error to send.
func (p *proxy) unauthorized(w http.ResponseWriter, r *http.Request) error {
	p.opts.Failures.Fail(r.Context(), r.RemoteAddr, "missing or invalid API key")
	w.Header().Set("WWW-Authenticate", "Bearer")
	return protocol.ProxyUnauthorized.Errorf(
		"the API key is missing or not valid: send it as Authorization: Bearer <key>")
}

// deny logs why a request with a valid key gets 403, and returns that reason.
func (p *proxy) deny(r *http.Request, caller *controlplane.Caller, reason error) error {
	client := service.Client{Principal: caller.Principal, Address: r.RemoteAddr}
	p.opts.Failures.Deny(client.Logger(p.opts.Log), caller.Subject).AnErr("reason", reason).Msg("request denied")
	return reason
}

// authorize checks the cluster's status and the key's scopes. If route is nil, the broker responds
// with 404 or 405.
func authorize(caller *controlplane.Caller, route *api.Route) error {
	switch {
	case !caller.Status.Serving():
		return protocol.ProxySuspended.Errorf("cluster %s has the status %s", caller.Cluster, caller.Status)
	case route == nil:
		return nil
	case route.Scope == api.ScopeNode:
		return protocol.ProxyForbidden.Errorf("this route is for operators, on the broker's own port")
	case !caller.Allows(route.Access):
		return protocol.ProxyForbidden.Errorf("the scopes of this API key do not give %s access", route.Access)
	}
	return nil
}

// newRecheck returns a function that authorizes a waiting request again (api.WithRecheck).
// Thousands of long polls may call the function every second, so the key is looked up again only if
// the control plane has changed.
func (p *proxy) newRecheck(r *http.Request, route *api.Route) func() http.Handler {
	var checked uint64 // the revision at the last call
	return func() http.Handler {
		revision, err := p.opts.Store.Revision()
		if err == nil && revision == checked {
			return nil
		}
		checked = revision

		caller, err := p.authenticate(r)
		if err == nil && caller != nil {
			if err = authorize(caller, route); err == nil {
				return nil
			}
			err = p.deny(r, caller, err)
		}

		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err == nil {
				err = p.unauthorized(w, r)
			}
			p.reject(w, r, err)
		})
	}
}
