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
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/encryption"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// Broker is what the routes need from a broker.
type Broker interface {
	// Propose makes one command durable, applies it, and returns the state's result. An error that
	// wraps sinkapi.ErrUnclear means that the command may have happened; any other error means that
	// it did not.
	Propose(ctx context.Context, kind command.Kind, body []byte) (any, error)
	// State returns this node's applied state.
	State() *state.State
	// Log reads bodies for one tenant.
	Log(tenant string) sinkapi.Log
	// Status describes this node's replication.
	Status() raftnode.Status
}

// Options of the HTTP interface. Broker, MaxBody, Now and Rand are required.
type Options struct {
	Broker Broker
	// manages the members of the cluster; nil: this node is always alone, and has no membership
	// routes
	Members   Members
	MaxBody   int64            // largest request body, in bytes
	Memory    uint64           // memory limit of the process in bytes, of which large bodies may use a part; 0: unknown
	Now       func() time.Time // wall clock, only for message ids and uptime
	Rand      io.Reader        // for message ids and for sealing payloads
	Key       *encryption.Key  // seals payloads of queues with encryptionEnabled; nil: they are stored in plain text
	Log       zerolog.Logger
	Version   string                // of the program, shown by /health
	Status    func() any            // the block `s3` of /status; if it is nil or returns nil, there is no block
	Gatherers []prometheus.Gatherer // added to /metrics/prometheus
	// closed when the node has applied what was in its log at the start; until then /api returns
	// 503; nil: it has
	Settled <-chan struct{}
	// closed when the node stops: pending long polls are answered, and /health returns 503; nil:
	// never
	Stop <-chan struct{}
}

// Validate reports all problems at once.
func (o Options) Validate() error {
	var errs []error
	if o.Broker == nil {
		errs = append(errs, errors.New("api: no broker"))
	}
	if o.MaxBody <= 0 || o.MaxBody > command.MaxEntry {
		errs = append(errs, errors.New("api: the body limit must lie between 1 byte and 48 MiB"))
	}
	if o.Now == nil {
		errs = append(errs, errors.New("api: no clock"))
	}
	if o.Rand == nil {
		errs = append(errs, errors.New("api: no source of random bytes"))
	}
	return errors.Join(errs...)
}

// server answers requests. Its only mutable state is counters, buffers and the room for large
// bodies.
type server struct {
	o       Options
	tenant  [16]byte
	routes  []compiled
	ids     *idGenerator
	buffers buffers
	room    *bodyLimiter
	pushes  sync.Pool // of *pushRequest, cleared
	metrics []prometheus.Gatherer

	started  time.Time
	requests atomic.Int64 // received requests
	messages atomic.Int64 // stored messages

	saidPlain atomic.Int64 // time of the last warning of sayPlain, nanoseconds since the epoch; 0: never
}

var _ http.Handler = (*server)(nil)

// New returns the handler of all routes.
func New(o Options) (http.Handler, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	tenant, ok := parseUUID([]byte(record.DefaultTenant))
	if !ok {
		return nil, errors.New("api: the default tenant is no UUID")
	}
	s := &server{o: o, tenant: tenant, routes: compile(routesFor(o)), ids: &idGenerator{now: o.Now, rand: o.Rand},
		started: o.Now(), room: newRoom(o.Memory, o.MaxBody)}
	metrics, err := s.gatherers()
	if err != nil {
		return nil, err
	}
	s.metrics = metrics
	return s, nil
}

// settled says whether the node has applied what was in its log at the start.
func (s *server) settled() bool {
	if s.o.Settled == nil {
		return true
	}
	select {
	case <-s.o.Settled:
		return true
	default:
		return false
	}
}

// ServeHTTP finds the route and runs its handler. It writes an error in the format of the route's
// family.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.requests.Add(1)
	route, params, allow := find(s.routes, r.Method, rawPath(r.URL))
	if route == nil {
		if len(allow) == 0 {
			noPath.write(w, r, refuse(codeNoRoute, ""))
			return
		}
		for _, m := range allow {
			w.Header().Add("Allow", m)
		}
		engine.write(w, r, refuse(codeMethod, ""))
		return
	}
	params, err := decode(params)
	if err == nil && route.needsState() && !s.settled() {
		err = raftnode.ErrNoLeader
	}
	if err == nil {
		if r.ContentLength < 0 || r.ContentLength > prealloc {
			defer s.room.leave(r)
		}
		err = route.handle(s, w, r, params)
	}
	if err == nil {
		return
	}
	e := asError(err)
	if e.Code == codeInternal { // other errors are states of the node, which are reported elsewhere
		s.o.Log.Error().Err(err).Str("route", route.Method+" "+route.Pattern).Msg("request failed")
	}
	route.family.write(w, r, e)
}
