// Package console implements the web console and the report of `queen status` (docs/console.md).
//
// Each node samples its own rates and lags (sampler.go) and diagnoses its own sinks (report.go,
// problems.go). The node that gets a request collects these reports over the raft port and merges
// them (snapshot.go). It computes what the lakes lack from its own copy of the replicated state
// (lake.go), which also gives the metrics of the registered sinks (metrics.go). Nothing goes through
// the log, so the console works without a quorum. Each route then returns the part of the merged
// reports that its caller may see (views.go). The pages themselves are the static files in assets.
// The console also serves the documentation (docs.go).
package console

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/broker/api"
	"queen/broker/encryption"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/internal/tlsfiles"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// Broker is what the console needs from the broker.
type Broker interface {
	State() *state.State
	Status() raftnode.Status
	Node() *raftnode.Node
	Log(tenant string) sinkapi.Log
	Queues(tenant, sink string) sinkstate.Queues
	LocalKV(tenant string) sinkstate.LocalKV
	Ready() <-chan struct{}
	CatchUp(ctx context.Context) error
}

// Sinks is what the console needs from the sinks of this node.
type Sinks interface {
	// Status returns the status of one tenant's sink, or of all sinks if tenant is "".
	Status(tenant string) status.Report
	// Bucket returns the settings and the S3 client of a tenant's sink, or nil if this node runs no
	// sink for the tenant.
	Bucket(tenant string) (*config.Sink, *s3client.Client)
}

// Options configure a Console.
type Options struct {
	Broker  Broker // must be open
	Sinks   Sinks  // nil if the sink is off
	Version string
	Now     func() time.Time
	Ready   <-chan struct{}        // closed once the node accepts requests; nil means that it does
	Key     encryption.Fingerprint // identifies this node's encryption key; 0 if the node has no key
	Peers   []config.Peer          // QUEEN_RAFT_PEERS
	// PausedTenants returns the UUIDs of the tenants whose sinks are paused on purpose. It may be
	// nil.
	PausedTenants func() (map[string]bool, error)
	// LakeDir, if not "", is the absolute path of a directory that has the objects of the default
	// tenant's bucket as files.
	LakeDir string
	// Settings are compared with those of the other nodes.
	Settings     []config.SharedValue
	Certificates []*tlsfiles.Reloader // of this node's ports
}

// Console implements api.Console. It is safe for concurrent use.
type Console struct {
	opts    Options
	started time.Time
	files   map[string]func() file
	sampler *sampler
	reads   *bucketLimiter

	consumers *consumerChecker
	lakes     *lakeChecker

	refreshing sync.Mutex // held while latest is read or replaced
	latest     *snapshot
	queries    *semaphore.Weighted // limits the history queries to other nodes
}

var _ api.Console = (*Console)(nil)

// New returns a console, which at once starts to answer the queries of other nodes. The console has
// no history until Run is called.
func New(opts Options) *Console {
	if opts.Sinks == nil {
		opts.Sinks = noSinks{}
	}
	if opts.PausedTenants == nil {
		opts.PausedTenants = func() (map[string]bool, error) { return nil, nil }
	}
	lakes := &lakeChecker{opts: opts}
	c := &Console{
		opts:    opts,
		started: opts.Now(),
		files:   loadFiles(),
		sampler: &sampler{state: opts.Broker.State(), sinks: opts.Sinks, lakes: lakes},
		reads:   newBucketLimiter(),
		queries: semaphore.NewWeighted(maxHistoryQueries),

		consumers: &consumerChecker{state: opts.Broker.State()},
		lakes:     lakes,
	}
	opts.Broker.Node().HandleQueries(c.handleQuery)
	return c
}

// Run samples rates and lags, and checks the consumers, until stop is closed. It begins when the
// node has replayed its log.
func (c *Console) Run(stop <-chan struct{}) {
	select {
	case <-c.opts.Broker.Ready():
	case <-stop:
		return
	}
	for {
		delay := c.sampler.sample(c.opts.Now())
		delay += time.Duration(c.consumers.check(c.opts.Now())) * sampleIntervalPerVisit
		select {
		case <-time.After(delay):
		case <-stop:
			return
		}
	}
}

// withPeerTimeout limits the wait for other nodes.
func withPeerTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, peerTimeout, errPeerTimeout)
}

type noSinks struct{}

func (noSinks) Status(string) status.Report                    { return status.Report{} }
func (noSinks) Bucket(string) (*config.Sink, *s3client.Client) { return nil, nil }
