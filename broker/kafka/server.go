package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/rs/zerolog"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/schemaregistry"
	"queen/broker/service"
	"queen/internal/base/authfail"
	"queen/internal/base/retry"
	"queen/stages/record"
)

// Options configures a Server. Only Login, Failures and Schemas may be nil.
type Options struct {
	Service *service.Service
	// Ready is closed once Service is ready. Until then, connections wait to be accepted. They must
	// not be closed, because franz-go takes that for a wrong setting and gives up its records.
	Ready <-chan struct{}
	// MaxBody is the size limit of a Produce request in bytes.
	MaxBody int
	// Login checks the password of SASL/PLAIN or the token of SASL/OAUTHBEARER. The text of an error
	// is sent to the client. If Login is nil, every client is an administrator of the default tenant.
	Login func(password string) (*Session, error)
	// Failures is told of each invalid password.
	Failures *authfail.Guard
	// Schemas decodes the values that have a schema id, for the default tenant.
	Schemas *schemaregistry.Registry
	// PartialFetch is told of each Fetch from a queue that has partitions which Kafka cannot see.
	PartialFetch func(record.QueueID)
	// RefusedFetch is told each time that a consumer may not read a queue for another lasting reason. The text
	// includes the remedy.
	RefusedFetch func(queue record.QueueID, reason string)
	// Refused is told of each refused batch of a producer, with one of RefusalCodes.
	Refused func(code string)
	// Cluster describes the nodes to the client of a connection.
	Cluster func(net.Conn) (Cluster, error)
	// LeaderTerm returns the raft term in which this node leads, or 0.
	LeaderTerm func() uint64
	// Track returns the tracker of an accepted connection. The tracker calls closed, which does not
	// block, when anyone closes the connection.
	Track func(c net.Conn, closed func()) Tracker
	Now   func() time.Time
	Log   zerolog.Logger
}

// Session is a successful login.
type Session struct {
	service.Principal
	Operator bool // as in service.Client
	// Renew is called every second. It returns the current Principal, whose quotas may have
	// changed. An error means that the credentials have lapsed, and closes the connection.
	Renew func() (service.Principal, error)
	// End, if not nil, is called once, when the connection is closed or gets a new session.
	End func()
}

// ErrBusy is wrapped by an error of Options.Login that does not mean invalid credentials. The
// connection is closed without a response, so that the client tries again.
var ErrBusy = errors.New("cannot log in now")

// Cluster is what Metadata says about the nodes.
type Cluster struct {
	ID     string
	Nodes  []Node // the members that have a Kafka listener
	Leader Node   // serves all partitions; Host is empty if the raft cluster has no leader
	// Coordinator serves all groups. It is the raft leader, so Host is also empty if that node has no
	// Kafka listener.
	Coordinator Node
	Self        int32 // the ID of this node
	// Members has the IDs of all members, each of which stores every partition.
	Members []int32
}

// Node is the Kafka listener of a member.
type Node struct {
	ID   int32
	Host string
	Port int32
}

// Tracker follows the requests on a connection, so that the listener can time out slow clients, and
// close idle connections when it needs their slots. Close does not block.
type Tracker interface {
	service.Conn
	Receiving() // a request has begun to arrive
	Handling()  // the request has arrived
	Waiting()   // the request may wait as long as its client wants, so it must not keep a needed slot
	// Idle says that all requests are answered. It returns false if another client waits for a
	// slot, and the connection should be closed.
	Idle() (keep bool)
}

// Server serves the Kafka protocol.
type Server struct {
	opts       Options
	requests   map[int16]requestType
	layouts    map[kmsg.Key]field
	compressor compressor
	topicLog   topicLog

	stopping context.Context // ends when connections must read no more requests
	stop     context.CancelFunc
	closed   context.Context // ends when connections must close at once
	close    context.CancelFunc
	serving  sync.WaitGroup

	mu           sync.Mutex
	lastLogged   map[string]time.Time             // by reason
	coordinators map[record.TenantID]*coordinator // by tenant
	term         uint64                           // the last raft term in which this node has led
	termStart    time.Time
}

// NewServer returns a server that is not serving yet.
func NewServer(opts Options) *Server {
	s := &Server{opts: opts, requests: map[int16]requestType{}, lastLogged: map[string]time.Time{}}
	for _, t := range requestTypes() {
		s.requests[t.key.Int16()] = t
	}
	s.layouts = layouts()
	s.coordinators = map[record.TenantID]*coordinator{}
	s.closed, s.close = context.WithCancel(context.Background())
	s.stopping, s.stop = context.WithCancel(s.closed)
	return s
}

// acceptRetryDelay is the pause after Accept has failed, usually for lack of file descriptors.
const acceptRetryDelay = 100 * time.Millisecond

// Start serves the connections of l in the background, until Shutdown or Close closes l.
func (s *Server) Start(l net.Listener) {
	context.AfterFunc(s.stopping, func() { _ = l.Close() })
	s.serving.Go(func() {
		for retry.Sleep(s.stopping, expiryInterval) == nil {
			s.startOf(s.opts.LeaderTerm()) // notices an election even if no client sends anything
			s.expireMembers()
		}
	})

	s.serving.Go(func() {
		select {
		case <-s.opts.Ready:
		case <-s.stopping.Done():
		}

		for {
			nc, err := l.Accept()
			if err == nil {
				s.serving.Go(func() { s.serve(nc) })
				continue
			}
			if retry.Sleep(s.stopping, acceptRetryDelay) != nil {
				return
			}
			s.warn(&s.opts.Log, "accept").Err(err).Msg("cannot accept a Kafka connection, retrying")
		}
	})
}

// Shutdown stops reading requests, and waits until the requests that have arrived are answered. If
// ctx ends first, Shutdown closes the connections and returns the error of ctx.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop()
	keep := context.AfterFunc(ctx, s.close)
	s.serving.Wait()
	if !keep() {
		return ctx.Err()
	}
	return nil
}

// Close closes all connections, and waits for their goroutines.
func (s *Server) Close() error {
	s.close()
	s.serving.Wait()
	return nil
}

// logInterval is how often the same reason is logged as a warning.
const logInterval = time.Minute

// warn starts a warning. Clients repeat failed requests many times a second, so the line gets the
// level debug if the same reason was logged within logInterval. Reasons are kept forever, so they
// must not contain a client's text.
func (s *Server) warn(log *zerolog.Logger, reason string) *zerolog.Event {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.opts.Now()
	last, known := s.lastLogged[reason]
	if known && now.Sub(last) < logInterval {
		return log.Debug()
	}
	s.lastLogged[reason] = now
	return log.Warn()
}

// errMalformed is wrapped by the error for a request that breaks the protocol.
var errMalformed = errors.New("malformed request")

func malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %s", errMalformed, fmt.Sprintf(format, args...))
}
