package api

import (
	"context"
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
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Broker is what the routes need from a broker.
type Broker interface {
	service.Broker
	// AcknowledgeLosses acknowledges a sink's losses up to a time on the log clock, and returns the
	// losses that are left.
	AcknowledgeLosses(
		ctx context.Context, tenant record.TenantID, sink string, through record.Micros,
	) (protocol.AcknowledgeResponse, error)
	// FlushSinks asks a tenant's sinks to close their open windows, and does not wait for them.
	FlushSinks(ctx context.Context, tenant record.TenantID, req protocol.FlushRequest) (protocol.FlushResponse, error)
	// MoveSink binds a sink to another lake, and Remirror mirrors a queue again. Both may fail with a
	// sinkstate.Refusal.
	MoveSink(ctx context.Context, req protocol.MoveRequest) (protocol.MoveResponse, error)
	Remirror(ctx context.Context, tenant string, req protocol.RemirrorRequest) (protocol.RemirrorResponse, error)
	// GiveUp gives up the records of a queue that no node can read. It may fail with a sinkstate.Refusal.
	GiveUp(ctx context.Context, tenant string, req protocol.GiveUpRequest) (protocol.GiveUpResponse, error)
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
	// Version is the program version that /health reports.
	Version string
	// Status returns the `s3` field of /status for one tenant, or for all if tenant is empty. If
	// Status is nil or returns nil, the field is omitted.
	Status func(tenant string) any
	// Resume makes a tenant's sink continue after its lake's last window. An error means that the
	// request is invalid. Resume is nil if the node runs no sink.
	Resume func(ctx context.Context, tenant string, req protocol.ResumeRequest) (protocol.ResumeResponse, error)
	// Unregister ends the registration of a sink. It may return a RequestError.
	Unregister func(ctx context.Context, req sinkstate.UnregisterRequest) error
	// Confirm ends the unconfirmed state of the cluster. It may fail with a sinkstate.Refusal.
	Confirm func(ctx context.Context, answer protocol.Answer) (protocol.ConfirmResponse, error)
	// OverrideFetchConcurrency replaces QUEEN_S3_FETCH_CONCURRENCY on all nodes. A nil value clears
	// the override. The function may return a RequestError.
	OverrideFetchConcurrency func(ctx context.Context, value *int) error
	// Tables has the Iceberg tables of the sinks. It is nil if the node runs no sink.
	Tables Tables
	// Console serves the web console. Nil disables its routes.
	Console Console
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
		routes:   compileRoutes(routesFor(opts)),
		leased:   newLeaseCache(),
		latency:  newLatencyHistogram(),
		statuses: reportBuilder{now: shared.Now},
		started:  shared.Now(),
	}

	scraper, err := newScraper(s)
	if err != nil {
		return nil, err
	}
	s.scraper = scraper
	return &Handler{server: s}, nil
}

// request is an authorized HTTP request.
type request struct {
	*http.Request
	client service.Client // has no tenant if the route is public
	call   *service.Call  // nil if the route is public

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
	if !req.client.Operator && req.client.Tenant != "" {
		w.Header().Set(record.TenantHeader, req.client.Tenant)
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
		req.call, err = s.opts.Service.Begin(r.Context(), req.client, service.Request{
			Size:       r.ContentLength,
			Compressed: r.Header.Get("Content-Encoding") != "",
			Stores:     !route.onlyReads() && route.Access != service.AccessConsume,
			Stateless:  !route.needsState(),
		})
	}
	if req.call != nil {
		defer req.call.End()
		err = req.call.RequireIn(route.Access, route.queuesIn(params)...)
	}

	if err == nil {
		s.logIfAdministrative(req, &route.Route)
		err = s.checkInputs(w, req, policy)
	}
	if err == nil {
		err = route.handle(s, w, req, params)
	}
	if err == nil {
		return
	}

	if req.call != nil {
		req.call.ReleaseMemory() // sending the error may take long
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
