package service

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/segment/encryption"
	"queen/broker/service/quota"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Broker is what a Service needs from a broker.
type Broker interface {
	// Propose makes one command durable, applies it, and returns the state's result. An error that
	// wraps sinkapi.ErrOutcomeUnknown means that the command may have been applied; any other error
	// means that the command was not applied.
	Propose(ctx context.Context, kind command.Kind, body []byte) (any, error)
	// CatchUp waits until this node has applied every command whose result any node has returned.
	CatchUp(ctx context.Context) error
	// Outage returns a channel that is closed once this node has been without a leader for 5 s.
	Outage() <-chan struct{}
	// CheckKey returns a *raftnode.KeyError unless a majority of the voters has this node's encryption key,
	// or has none like this node.
	CheckKey(ctx context.Context) error
	// PrepareDelete waits until the sinks have mirrored some queues, for at most wait. gone has those
	// that another request has deleted meanwhile.
	PrepareDelete(
		ctx context.Context, tenant record.TenantID, queues []string, wait time.Duration,
	) (gone []string, err error)
	// State returns this node's applied state.
	State() *state.State
	// Log returns a reader for the stored records of one tenant.
	Log(tenant record.TenantID) sinkapi.Log
}

// Options configures a Service. Broker, MaxBody, Now and Rand are required.
type Options struct {
	Broker Broker
	// MaxBody is the size limit of a request body in bytes, both before and after decompression.
	MaxBody int64
	// BodyMemory is the budget for all request bodies in bytes; 0 means a fraction of Memory.
	// Response data, waiting requests and Kafka groups each have another budget of this size, and
	// write buffers have a budget of half this size.
	BodyMemory int64
	// MaxQueues and MaxPartitions limit the total number of queues and partitions; 0 means no
	// limit.
	MaxQueues, MaxPartitions int
	// NoAutoCreate keeps pushes, timers and pops from creating their queues (auto_create.go).
	NoAutoCreate bool
	// Quotas keeps track of what tenants use. Nil disables all quotas.
	Quotas *quota.Limiter
	// QuotasOf returns the quotas of a tenant on the main port (Client.MainPort). If QuotasOf is
	// nil, such tenants have no quotas.
	QuotasOf func(tenant record.TenantID) (quota.Limits, error)
	// MaxLongPolls is how many fetches and pops on the main port may wait for records at once; 0
	// means no limit.
	MaxLongPolls int
	// Memory is the memory limit of the process in bytes, or 0 if unknown.
	Memory uint64
	// Now is the wall clock, used for message ids and metrics.
	Now func() time.Time
	// Rand provides the random bytes of message ids and encryption IVs.
	Rand io.Reader
	// Key encrypts the payloads of queues with encryptionEnabled. If Key is nil, pushes to such
	// queues are rejected.
	Key *encryption.Key
	// History reads removed records from the lake. If it is nil, reading them fails with bucket_error.
	History sinkstate.History
	Log     zerolog.Logger
	// Ready is closed when the node has replayed its log and registered its sinks; until then Begin
	// fails with no_leader. If nil, the node is ready.
	Ready <-chan struct{}
	// Stop, if not nil, is closed at shutdown. Pending long polls then complete.
	Stop <-chan struct{}
}

// validate reports all problems at once.
func (o Options) validate() error {
	var errs []error
	if o.Broker == nil {
		errs = append(errs, errors.New("service: a broker is required"))
	}
	if o.MaxBody <= 0 || o.MaxBody > command.MaxEntry {
		errs = append(errs, errors.New("service: the body limit must be between 1 byte and 48 MiB"))
	}
	if o.Now == nil {
		errs = append(errs, errors.New("service: a clock is required"))
	}
	if o.Rand == nil {
		errs = append(errs, errors.New("service: a source of random bytes is required"))
	}
	return errors.Join(errs...)
}

// Service holds what the requests to a node share: budgets, quotas, limits and pools. A node has
// one Service for all its listeners. It is safe for concurrent use.
type Service struct {
	opts    Options
	ids     *idGenerator
	buffers bufferPool
	pushes  sync.Pool // holds *Push values that have been reset, for PushBatches

	bodies       *memoryBudget // request bodies
	responses    *memoryBudget // data that is held while a response is written
	writeBuffers *memoryBudget // large buffers of streamed responses
	waiting      *memoryBudget // what large fetches and pops hold while they wait for records
	kafkaGroups  *memoryBudget // the members of Kafka groups (GroupMemory)

	decoders  chan *decoder
	decoding  *state.Turns // at the decoders
	creations *creationLimiter

	longPolls atomic.Int64 // fetches and pops that wait for records
	messages  atomic.Int64 // stored messages
}

// New returns a Service. It starts no goroutine, and need not be closed.
func New(opts Options) (*Service, error) {
	if err := opts.validate(); err != nil {
		return nil, err
	}

	waits := new(atomic.Uint64)
	return &Service{
		opts:         opts,
		ids:          &idGenerator{now: opts.Now, rand: opts.Rand},
		bodies:       newMemoryBudget(opts.bodyMemory(), waits),
		responses:    newMemoryBudget(opts.bodyMemory(), waits),
		writeBuffers: newMemoryBudget(opts.bodyMemory()/2, waits),
		waiting:      newMemoryBudget(opts.bodyMemory(), waits),
		kafkaGroups:  newMemoryBudget(opts.bodyMemory(), waits),
		decoders:     newDecoderPool(),
		decoding:     state.NewTurns(maxTenantDecoders, maxDecoders),
		creations:    newCreationLimiter(opts),
	}, nil
}

// Options returns the options that were given to New, so that a listener uses the same clock, key
// and body limit.
func (s *Service) Options() Options { return s.opts }

// Ready reports whether the node has replayed its log after startup.
func (s *Service) Ready() bool {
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

// Stats describes the requests of all listeners.
type Stats struct {
	// Pushed counts the records that were stored, without duplicates.
	Pushed int64
	// These fields are the bytes that requests in progress hold of each budget.
	BodyBytes, ResponseBytes, WriteBufferBytes, WaitingBytes int64
}

// Stats returns the current numbers.
func (s *Service) Stats() Stats {
	return Stats{
		Pushed:           s.messages.Load(),
		BodyBytes:        s.bodies.usedBytes(),
		ResponseBytes:    s.responses.usedBytes(),
		WriteBufferBytes: s.writeBuffers.usedBytes(),
		WaitingBytes:     s.waiting.usedBytes(),
	}
}
