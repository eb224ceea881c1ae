// Package health decides whether a cluster is Healthy, and otherwise names its problems
// (docs/reference/status.md). `queen status`, the console and the alerts' metrics all show this verdict.
//
// Each node samples its own rates and lags (sampler.go) and diagnoses its own sinks (report.go,
// problems.go). The node that is asked collects these reports over the raft port and merges them
// (snapshot.go). It computes what the lakes lack from its own copy of the replicated state (lake.go),
// which also gives the metrics of the registered sinks (metrics.go). Nothing goes through the log, so
// there is a verdict without a quorum too. causes.go lists every kind of problem, with its text. The
// leader exports the problems as a metric, on which the alerts are based (problem_metrics.go).
package health

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/broker/kafka/schemaregistry"
	"queen/broker/raftnode"
	"queen/broker/segment/encryption"
	"queen/broker/state"
	"queen/internal/base/tlsfiles"
	"queen/internal/config"
	"queen/internal/history"
	"queen/internal/roster"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// maxChartQueries limits concurrent chart queries to other nodes. The queries use the same
// streams as forwarded commands, and must leave most of those streams free.
const maxChartQueries = 4

// Broker is what the monitor and the console need from the broker.
type Broker interface {
	State() *state.State
	Status() raftnode.Status
	Node() *raftnode.Node
	Log(tenant record.TenantID) sinkapi.Log
	Queues(tenant record.TenantID, sink string) sinkstate.Queues
	LocalKV(tenant record.TenantID) sinkstate.LocalKV
	Ready() <-chan struct{}
	CatchUp(ctx context.Context) error
}

// Sinks is what the monitor and the console need from the sinks of this node.
type Sinks interface {
	// Status returns the status of one tenant's sink, or of all sinks if tenant is zero.
	Status(tenant record.TenantID) status.Report
	// Bucket returns the settings and the S3 client of a tenant's sink, or nil if this node runs no
	// sink for the tenant.
	Bucket(tenant record.TenantID) (*config.Sink, *s3client.Client)
}

// Options configure a Monitor.
type Options struct {
	Broker  Broker // must be open
	Sinks   Sinks  // nil if the sink is off
	Version string
	Now     func() time.Time
	Ready   <-chan struct{}        // closed once the node accepts requests; nil means that it does
	Key     encryption.Fingerprint // identifies this node's encryption key; 0 if the node has no key
	Peers   []config.Peer          // QUEEN_RAFT_PEERS
	Limits  state.Counts           // QUEEN_MAX_QUEUES and QUEEN_MAX_PARTITIONS; zero means no limits
	Pinned  bool                   // QUEEN_RAFT_CLUSTER_VERSION_MS is 0
	// PausedTenants returns the tenants whose sinks are paused on purpose. It may be
	// nil.
	PausedTenants func() (map[record.TenantID]bool, error)
	// SinkOwner returns the name by which `queen tenant` knows a tenant with a sink, or "". It may be nil.
	SinkOwner func(record.TenantID) (string, error)
	// Settings are compared with those of the other nodes.
	Settings     []config.SharedValue
	Certificates []*tlsfiles.Reloader     // of this node's ports
	Schemas      *schemaregistry.Registry // nil unless this node decodes Kafka values
	JWKSProblem  func() string            // nil if JWT authentication is off

	WaitsForRoster  bool                     // QUEEN_S3_WAIT_FOR_ROSTER
	RosterWait      func() roster.Wait       // nil unless this node can read a lake
	RosterProblem   func() string            // nil unless this node can read a lake
	RosterOmissions func() roster.Omissions  // nil unless this node can read a lake
	HistoryFailures func() []history.Failure // nil unless this node can read a lake
	History         sinkstate.History        // for the lag of Kafka groups; nil if the sink is off
}

// Monitor watches the cluster from one node. It is safe for concurrent use.
type Monitor struct {
	opts    Options
	started time.Time
	sampler *sampler

	consumers *consumerChecker
	hidden    *hiddenChecker
	refused   refusedFetches
	lakes     *lakeChecker
	limits    atomic.Pointer[limitUsage]     // replaced, never modified
	exported  atomic.Pointer[exportedStatus] // nil unless this node was the leader at the last refresh

	// refreshing is held while latest is read or replaced, which may take seconds. A caller that waited
	// for a mutex would stop a simulated clock.
	refreshing chan struct{}
	latest     *Snapshot
	queries    *semaphore.Weighted // limits the chart queries to other nodes
}

// New returns a monitor, which at once starts to answer the queries of other nodes. The monitor has
// no samples until Run is called.
func New(opts Options) *Monitor {
	if opts.Sinks == nil {
		opts.Sinks = noSinks{}
	}
	if opts.PausedTenants == nil {
		opts.PausedTenants = func() (map[record.TenantID]bool, error) { return nil, nil }
	}
	opts.Limits = cmp.Or(opts.Limits, state.Counts{Queues: math.MaxInt, Partitions: math.MaxInt})

	mon := &Monitor{
		opts:    opts,
		started: opts.Now(),
		sampler: &sampler{state: opts.Broker.State(), sinks: opts.Sinks},

		refreshing: make(chan struct{}, 1),
		queries:    semaphore.NewWeighted(maxChartQueries),

		consumers: &consumerChecker{state: opts.Broker.State(), history: opts.History},
		hidden:    &hiddenChecker{fetches: map[record.QueueID]fetchSpan{}},
		lakes:     &lakeChecker{opts: opts},
	}
	mon.limits.Store(&limitUsage{})
	opts.Broker.Node().HandleQueries(mon.handleQuery)
	return mon
}

// Run samples rates and lags, checks the consumers and the limits, and refreshes the exported status,
// until stop is closed. It begins when the node has replayed its log.
func (mon *Monitor) Run(stop <-chan struct{}) {
	select {
	case <-mon.opts.Broker.Ready():
	case <-stop:
		return
	}

	var exporting sync.WaitGroup
	defer exporting.Wait()
	exporting.Go(func() { mon.exportStatus(stop) })

	for {
		delay := mon.sampler.sample(mon.opts.Now(), mon.consumers.kafkaConsumed)
		delay += time.Duration(mon.consumers.check(mon.opts.Now())) * sampleIntervalPerVisit
		mon.hidden.check(mon.opts.Broker.State())
		mon.limits.Store(new(mon.measureLimits()))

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

func (noSinks) Status(record.TenantID) status.Report                    { return status.Report{} }
func (noSinks) Bucket(record.TenantID) (*config.Sink, *s3client.Client) { return nil, nil }

// Charts returns the recent samples of a queue. Nodes that do not respond are left out.
func (mon *Monitor) Charts(ctx context.Context, key QueueKey) Charts {
	nodes := mon.Snapshot().Nodes
	owners := make([]ownerCharts, len(nodes))
	ctx, cancel := withPeerTimeout(ctx)
	defer cancel()

	var wg sync.WaitGroup
	for i, n := range nodes {
		if n.Self {
			owners[i] = mon.ownerCharts(key)
		} else if n.Error == "" && mon.queries.Acquire(ctx, 1) == nil {
			wg.Go(func() {
				defer mon.queries.Release(1)
				_ = mon.ask(ctx, n.ID, query{Lag: &key}, &owners[i]) // the overview reports nodes that are down
			})
		}
	}
	wg.Wait()

	own := func(value func(sample) float32) Series { return mon.sampler.series(key, mon.nodeID(), value) }
	h := Charts{
		Pushed:             own(func(s sample) float32 { return s.pushed }),
		Consumed:           own(func(s sample) float32 { return s.consumed }),
		PayloadMBPerSecond: own(func(sample) float32 { return 0 }),
		FetchConcurrency:   own(func(s sample) float32 { return s.concurrency }),
		Lag:                []Series{},
	}
	for _, owner := range owners {
		h.PayloadMBPerSecond.add(owner.MirrorRate)
		if slices.ContainsFunc(owner.Values, func(v *float32) bool { return v != nil }) {
			h.Lag = append(h.Lag, owner.Series)
		}
	}
	return h
}

// add adds the values of another series. Nodes sample at different times, so each value of s gets the
// latest value of other that is not newer. s must have no null values.
func (s Series) add(other Series) {
	for i, at := range s.Times {
		j, exact := slices.BinarySearch(other.Times, at)
		if !exact {
			j--
		}
		if j >= 0 && j < len(other.Values) && other.Values[j] != nil {
			*s.Values[i] += *other.Values[j]
		}
	}
}

// Rates returns the messages per second that are pushed to a queue now, and that are consumed.
func (mon *Monitor) Rates(key QueueKey) (pushed, consumed float64) { return mon.sampler.rates(key) }

// Options returns the options of the monitor, with their defaults.
func (mon *Monitor) Options() Options { return mon.opts }
