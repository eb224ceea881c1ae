package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/encryption"
	"queen/broker/quota"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Broker is what the routes need from a broker.
type Broker interface {
	// Propose makes one command durable, applies it, and returns the state's result. An error that
	// wraps sinkapi.ErrOutcomeUnknown means that the command may have been applied; any other error
	// means that the command was not applied.
	Propose(ctx context.Context, kind command.Kind, body []byte) (any, error)
	// CatchUp waits until this node has applied every command whose result any node has returned.
	CatchUp(ctx context.Context) error
	// Outage returns a channel that is closed once this node has been without a leader for 5 s.
	Outage() <-chan struct{}
	// PrepareDelete waits until the sinks have mirrored a queue, for at most wait. gone is true if
	// another request has deleted the queue meanwhile.
	PrepareDelete(ctx context.Context, tenant [16]byte, queue string, wait time.Duration) (gone bool, err error)
	// AcknowledgeLosses acknowledges a sink's losses up to a time on the log clock, and returns the
	// losses that are left.
	AcknowledgeLosses(
		ctx context.Context, tenant [16]byte, sink string, through record.Micros,
	) (sinkapi.AcknowledgeResponse, error)
	// MoveSink binds a sink to another lake, and Remirror mirrors a queue again. Both may fail with a
	// sinkapi.Refusal.
	MoveSink(ctx context.Context, req sinkapi.MoveRequest) (sinkapi.MoveResponse, error)
	Remirror(ctx context.Context, tenant string, req sinkapi.RemirrorRequest) (sinkapi.RemirrorResponse, error)
	// GiveUp gives up the records of a queue that no node can read. It may fail with a sinkapi.Refusal.
	GiveUp(ctx context.Context, tenant string, req sinkapi.GiveUpRequest) (sinkapi.GiveUpResponse, error)
	// HasDamage reports whether this node knows of a damaged file that is not repaired yet.
	HasDamage() bool
	// State returns this node's applied state.
	State() *state.State
	// Log returns a reader for the stored records of one tenant.
	Log(tenant string) sinkapi.Log
	// Status describes this node's replication.
	Status() raftnode.Status
}

// Options configures the HTTP handler. Broker, MaxBody, Now and Rand are required.
type Options struct {
	Broker   Broker
	Security Security
	// Members manages cluster membership. It is nil in single-node mode, which disables the
	// membership routes.
	Members Members
	// Backup opens a backup of this node as a stream of size bytes. Nil disables the route.
	Backup func() (stream io.ReadCloser, size int64, err error)
	// MaxBody is the size limit of a request body in bytes, both before and after decompression.
	MaxBody int64
	// BodyMemory is the budget for all request bodies in bytes; 0 means a fraction of Memory.
	// Response data, waiting requests and Kafka groups each have another budget of this size, and
	// write buffers have a budget of half this size.
	BodyMemory int64
	// MaxQueues and MaxPartitions limit the total number of queues and partitions; 0 means no
	// limit.
	MaxQueues, MaxPartitions int
	// Quotas keeps track of what tenants use. Nil disables all quotas.
	Quotas *quota.Limiter
	// QuotasOf returns the quotas of a tenant that a request names in a header. If QuotasOf is nil,
	// such tenants have no quotas.
	QuotasOf func(tenant [16]byte) (quota.Limits, error)
	// MaxLongPolls is how many fetches and pops may wait for records at once; 0 means no limit.
	MaxLongPolls int
	// Memory is the memory limit of the process in bytes, or 0 if unknown.
	Memory uint64
	// Now is the wall clock, used for message ids and metrics.
	Now func() time.Time
	// Rand provides the random bytes of message ids and encryption IVs.
	Rand io.Reader
	// Key encrypts the payloads of queues with encryptionEnabled. If Key is nil, the payloads are
	// stored as plaintext.
	Key *encryption.Key
	Log zerolog.Logger
	// Version is the program version that /health reports.
	Version string
	// Status returns the `s3` field of /status for one tenant, or for all if tenant is empty. If
	// Status is nil or returns nil, the field is omitted.
	Status func(tenant string) any
	// Resume makes a tenant's sink continue after its lake's last window. An error means that the
	// request is invalid. Resume is nil if the node runs no sink.
	Resume func(ctx context.Context, tenant string, req sinkapi.ResumeRequest) (sinkapi.ResumeResponse, error)
	// Unregister ends the registration of a sink. It may return a RequestError.
	Unregister func(ctx context.Context, req sinkapi.UnregisterRequest) error
	// OverrideFetchConcurrency replaces QUEEN_S3_FETCH_CONCURRENCY on all nodes. A nil value clears
	// the override. The function may return a RequestError.
	OverrideFetchConcurrency func(ctx context.Context, value *int) error
	// Tables has the Iceberg tables of the sinks. It is nil if the node runs no sink.
	Tables sinkapi.Tables
	// Console serves the web console. Nil disables its routes.
	Console Console
	// Gatherers are added to /metrics/prometheus.
	Gatherers []prometheus.Gatherer
	// Ready is closed when the node has replayed its log and registered its sinks; until then /api
	// returns 503. If nil, the node is ready.
	Ready <-chan struct{}
	// Stop, if not nil, is closed at shutdown. Pending long polls then complete, and /health
	// returns 503.
	Stop <-chan struct{}
}

// Validate reports all problems at once.
func (o Options) Validate() error {
	var errs []error
	if o.Broker == nil {
		errs = append(errs, errors.New("api: a broker is required"))
	}
	if o.MaxBody <= 0 || o.MaxBody > command.MaxEntry {
		errs = append(errs, errors.New("api: the body limit must be between 1 byte and 48 MiB"))
	}
	if o.Now == nil {
		errs = append(errs, errors.New("api: a clock is required"))
	}
	if o.Rand == nil {
		errs = append(errs, errors.New("api: a source of random bytes is required"))
	}
	return errors.Join(errs...)
}

// server handles HTTP requests. Its only mutable state is counters, pools and limiters.
type server struct {
	opts     Options
	routes   []compiledRoute
	ids      *idGenerator
	buffers  bufferPool
	pushes   sync.Pool // holds *pushRequest values that have been reset
	scraper  *scraper
	latency  *prometheus.HistogramVec
	statuses reportBuilder // builds /status, for each tenant separately

	bodies       *memoryBudget // request bodies
	responses    *memoryBudget // data that is held while a response is written
	writeBuffers *memoryBudget // large buffers of streamed responses
	waiting      *memoryBudget // what large fetches and pops hold while they wait for records
	kafkaGroups  *memoryBudget // the members of Kafka groups (GroupMemory)

	decoders  chan *decoder
	decoding  *state.Turns // at the decoders
	creations *creationLimiter
	leased    *leaseCache

	longPolls atomic.Int64 // fetches and pops that wait for records

	started    time.Time
	requests   atomic.Int64 // received requests
	overloaded atomic.Int64 // requests rejected with 429
	denied     atomic.Int64 // requests that were not authorized
	messages   atomic.Int64 // stored messages
	delivered  atomic.Int64 // messages in responses to pops

	lastPlaintextWarning atomic.Int64 // Unix time in nanoseconds; 0: never
}

// Handler serves all routes. It also serves the requests of other protocols: see Begin.
type Handler struct{ *server }

var _ http.Handler = (*Handler)(nil)

// New returns the handler of all routes.
func New(opts Options) (*Handler, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	waits := new(atomic.Uint64)
	s := &server{
		opts:         opts,
		routes:       compileRoutes(routesFor(opts)),
		ids:          &idGenerator{now: opts.Now, rand: opts.Rand},
		bodies:       newMemoryBudget(opts.bodyMemory(), waits),
		responses:    newMemoryBudget(opts.bodyMemory(), waits),
		writeBuffers: newMemoryBudget(opts.bodyMemory()/2, waits),
		waiting:      newMemoryBudget(opts.bodyMemory(), waits),
		kafkaGroups:  newMemoryBudget(opts.bodyMemory(), waits),
		decoders:     newDecoderPool(),
		decoding:     state.NewTurns(maxTenantDecoders, maxDecoders),
		creations:    newCreationLimiter(opts),
		leased:       newLeaseCache(),
		latency:      newLatencyHistogram(),
		statuses:     reportBuilder{now: opts.Now},
		started:      opts.Now(),
	}
	scraper, err := newScraper(s)
	if err != nil {
		return nil, err
	}
	s.scraper = scraper
	return &Handler{server: s}, nil
}

// ready reports whether the node has replayed its log after startup.
func (s *server) ready() bool {
	if s.opts.Ready == nil {
		return true
	}
	select {
	case <-s.opts.Ready:
		return true
	default:
		return false
	}
}

func errStarting() error {
	return newError(codeNoLeader, "this node is still starting: try again, and see its log if this lasts")
}

// propose proposes a command whose result has the type T.
func propose[T any](ctx context.Context, s *server, kind command.Kind, body []byte) (T, error) {
	applied, err := s.opts.Broker.Propose(ctx, kind, body)
	result, ok := applied.(T)
	if err == nil && !ok {
		err = fmt.Errorf("%v: unexpected result type %T", kind, applied)
	}
	return result, err
}

// releaseMemory releases the memory that a request holds in all budgets.
func (s *server) releaseMemory(ctx context.Context) {
	s.bodies.release(ctx)
	s.responses.release(ctx)
	s.writeBuffers.release(ctx)
	s.waiting.release(ctx)
}

// ServeHTTP finds the route, authorizes the request and runs its handler. Errors are written in the
// route's format.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	start := s.opts.Now()
	s.requests.Add(1)
	route, params, allow := findRoute(s.routes, r.Method, rawPath(r.URL))
	policy := &Route{Access: AccessReadWrite, Scope: ScopeTenant} // for requests without a route
	if route != nil {
		policy = &route.Route
	} else if IsIceberg(r) {
		// A read-only client that tries to write must learn that the catalog is read-only, instead
		// of being denied.
		policy.Access = AccessReadOnly
	}
	caller, denied := s.authorize(r, policy)
	if denied != nil {
		s.writeDenial(w, r, policy, denied)
		return
	}
	r = r.WithContext(context.WithValue(r.Context(), callerKey{}, caller))
	if !caller.operator && caller.Tenant != "" {
		w.Header().Set(record.TenantHeader, caller.Tenant)
	}
	if route == nil && IsIceberg(r) {
		rejectIceberg(w, r)
		return
	}
	if route == nil {
		if len(allow) == 0 {
			formatNoRoute.write(w, r, newError(codeNoRoute, ""))
			return
		}
		for _, m := range allow {
			w.Header().Add("Allow", m)
		}
		formatStandard.write(w, r, newError(codeMethod, ""))
		return
	}
	defer s.observeLatency(route, caller, start)
	params, err := decodeParams(params)
	if err == nil && route.needsState() && !s.ready() {
		err = errStarting()
	}
	if err == nil {
		err = s.admitRequest(r, policy)
	}
	if err == nil {
		s.logIfAdministrative(r, &route.Route)
		defer caller.quota.finish(r.Context())
		defer s.releaseMemory(r.Context())
		err = s.checkInputs(w, r, policy)
	}
	if err == nil {
		err = route.handle(s, w, r, params)
	}
	if err == nil {
		return
	}
	s.releaseMemory(r.Context()) // sending the error may take long
	if caller.rejection != nil {
		caller.rejection.ServeHTTP(w, r)
		return
	}
	e := asError(err)
	// Only internal errors are logged as errors. Any other error comes from the client, or from a
	// condition of the node that is reported elsewhere, such as a full disk.
	if e.Code == codeInternal {
		s.logFor(r).Error().Err(err).Str("route", route.Method+" "+route.Pattern).Msg("request failed")
	} else {
		s.logFor(r).Debug().Str("route", route.Method+" "+route.Pattern).
			Str("code", string(e.Code)).Msg("request rejected")
	}
	if e.Code == codeOverloaded {
		s.overloaded.Add(1)
	}
	if e.Code == codeOverloaded || e.Code == codeEncoding || rejectsLargeBody(r, e) {
		s.rejectAndDrain(w, r, route.errorFormat, e)
		return
	}
	route.errorFormat.write(w, r, e)
}
