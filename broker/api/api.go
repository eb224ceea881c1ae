package api

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/service"
	"queen/stages/record"
)

// Broker is what the routes need from a broker.
type Broker interface {
	service.Broker
	// HasDamage reports whether this node knows of a damaged file that is not repaired yet.
	HasDamage() bool
	// Status describes this node's replication.
	Status() raftnode.Status
}

// Options configures the HTTP handler. Service and Broker are required.
type Options struct {
	// Service serves the requests. The handler also uses its clock, logger, key and body limit, and
	// /health returns 503 while it is not ready, or stops.
	Service *service.Service
	// Broker must be the broker of Service.
	Broker   Broker
	Security Security
	// Members manages cluster membership. It is nil in single-node mode, which disables the
	// membership routes.
	Members Members
	// Backup opens a backup of this node as a stream of size bytes. Nil disables the route.
	Backup func() (stream io.ReadCloser, size int64, err error)
	// SubscriptionMode applies to a pop that has no subscriptionMode. "" means all.
	SubscriptionMode string
	// Version is the program version that /health reports.
	Version string
	// Waiting, if not nil, returns what the node waits for besides its peers, or "". /health shows that to anyone.
	Waiting func() string
	// Routes are served besides the broker's own, with the same authorization, quotas and metrics.
	Routes []Route
	// Gatherers are added to /metrics/prometheus. No two may have a family of the same name.
	Gatherers []prometheus.Gatherer
}

// server handles HTTP requests. Its only mutable state is counters, pools and caches.
type server struct {
	opts     Options
	shared   service.Options // those of opts.Service
	routes   []compiledRoute
	pushes   sync.Pool // holds *pushRequest values that have been reset
	scraper  *scraper
	latency  *prometheus.HistogramVec
	statuses reportBuilder // builds /status, for each tenant separately
	leased   *leaseCache

	started    time.Time
	requests   atomic.Int64 // received requests
	overloaded atomic.Int64 // requests rejected with 429
	denied     atomic.Int64 // requests that were not authorized
	delivered  atomic.Int64 // messages in responses to pops
}

// Handler serves all routes.
type Handler struct{ *server }

var _ http.Handler = (*Handler)(nil)

// New returns the handler of all routes.
func New(opts Options) (*Handler, error) {
	if opts.Service == nil || opts.Broker == nil {
		return nil, errors.New("api: a service and a broker are required")
	}

	shared := opts.Service.Options()
	s := &server{
		opts:     opts,
		shared:   shared,
		leased:   newLeaseCache(),
		latency:  newLatencyHistogram(),
		statuses: reportBuilder{now: shared.Now},
		started:  shared.Now(),
	}
	s.routes = compileRoutes(s.servedRoutes())

	scraper, err := newScraper(s)
	if err != nil {
		return nil, err
	}
	s.scraper = scraper
	return &Handler{server: s}, nil
}

// Request is an authorized HTTP request.
type Request struct {
	*http.Request
	Client service.Client // has no tenant if the route is public
	Call   *service.Call  // nil if the route is public

	server    *server
	recheck   func() http.Handler // see WithRecheck; may be nil
	checked   time.Time           // when the credentials were last found valid; zero if they cannot lapse
	rejection http.Handler        // the response, if the credentials have lapsed
}

// ServeHTTP finds the route, authorizes the request and runs its handler. Errors are written in the
// route's format.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	start := s.shared.Now()
	s.requests.Add(1)

	route, params, allow := findRoute(s.routes, r.Method, rawPath(r.URL))
	policy := &Route{Access: service.AccessReadWrite, Scope: ScopeTenant} // for requests without a route
	if route != nil {
		policy = &route.Route
	} else if IsIceberg(r) {
		// A read-only client that tries to write must learn that the catalog is read-only, instead
		// of being denied.
		policy = &Route{Access: service.AccessReadOnly, Scope: ScopeQueues}
	}

	req, denied := s.authorize(r, policy)
	if denied != nil {
		s.writeDenial(w, req, policy, denied)
		return
	}
	if !req.Client.Operator && req.Client.Tenant != record.NoTenant {
		w.Header().Set(record.TenantHeader, req.Client.TenantText())
	}

	if route == nil && IsIceberg(r) {
		rejectIceberg(w, r)
		return
	}
	if route == nil {
		if len(allow) == 0 {
			formatNoRoute.write(w, r, service.NewError(protocol.CodeNoRoute, ""))
			return
		}
		for _, m := range allow {
			w.Header().Add("Allow", m)
		}
		formatStandard.write(w, r, service.NewError(protocol.CodeMethod, ""))
		return
	}

	defer s.observeLatency(route, req, start)
	params, err := decodeParams(params)
	if err == nil && route.Access != service.AccessPublic {
		req.Call, err = s.opts.Service.Begin(r.Context(), req.Client, service.Request{
			Size:       r.ContentLength,
			Compressed: r.Header.Get("Content-Encoding") != "",
			Stores:     !route.onlyReads() && route.Access != service.AccessConsume,
			Stateless:  route.has(Stateless),
		})
	}
	if req.Call != nil {
		defer req.Call.End()
		err = req.Call.RequireIn(route.Access, route.queuesIn(params)...)
	}

	if err == nil {
		s.logIfAdministrative(req, &route.Route)
		err = s.checkInputs(w, req, policy)
	}
	if err == nil {
		err = route.handle(w, req, params)
	}
	if err == nil {
		return
	}

	if req.Call != nil {
		req.Call.ReleaseMemory() // sending the error may take long
	}
	if req.rejection != nil {
		req.rejection.ServeHTTP(w, r)
		return
	}

	e := service.AsError(err)
	s.logRejection(req, policy, err)
	if e.Denied() {
		s.denied.Add(1)
	}
	if e.Code == protocol.CodeOverloaded {
		s.overloaded.Add(1)
	}

	if e.Code == protocol.CodeOverloaded || e.Code == protocol.CodeEncoding || rejectsLargeBody(r, e) {
		s.rejectAndDrain(w, r, route.errorFormat, e)
		return
	}
	route.errorFormat.write(w, r, e)
}
