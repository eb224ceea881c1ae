package sink

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"golang.org/x/sync/semaphore"

	"queen/commit"
	"queen/internal/config"
	"queen/internal/sink/scheduler"
	"queen/internal/sink/status"
	"queen/internal/sink/table"
	"queen/internal/sinkstate"
	"queen/source"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// Version is that of the sink's formats, not of Queen. The sink's status and the manifests have it.
const Version = "2.0.0"

// maxWorkers is how many queues may run at once. A small window spends most of its time waiting for
// the bucket, and holds about 2 MiB meanwhile.
const maxWorkers = 176

// queueLimits returns the size of the worker pool that runs the queues. New queues (see
// queueOutput.established) may use three quarters of the workers, which is 132 of 176. If maxConns
// is below 176, they get three quarters of maxConns. This also limits how much work of new queues
// an established queue has to wait for, in the KV store, the bucket and the encoders.
func queueLimits(maxConns int) scheduler.Limits {
	usable := min(maxWorkers, cmp.Or(maxConns, maxWorkers))
	return scheduler.Limits{Workers: maxWorkers, NewWorkers: max(usable*3/4, maxConcurrentClaims)}
}

// urgentInterval is how often a sink checks for queues that are new, or are being flushed or deleted.
const urgentInterval = 500 * time.Millisecond

// Options configure a sink.
type Options struct {
	Config *config.Sink
	Log    sinkapi.Log
	Binder sinkstate.Binder // gives access to the KV store
	Queues sinkstate.Queues
	// Applied reads this node's copy of the KV store. It lets the sink watch the leases of other
	// nodes without writing to the raft log.
	Applied sinkstate.LocalKV
	Now     stages.Now
	// Key is the fingerprint of the key that Log decrypts payloads with, or "" if it has none.
	Key    string
	Logger zerolog.Logger
	// Rand is the source of jitter, and of the ids that tell processes apart. The default is
	// crypto/rand.
	Rand io.Reader
	// Dial, if set, opens the connections to the bucket.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// MaxConns, if set, limits the number of connections to the bucket.
	MaxConns int
	// TenantPolicy restricts where the sink may connect. It does not apply to the default tenant.
	TenantPolicy s3client.EndpointPolicy
	// Abort, if set, ends the process at the crash point QUEEN_S3_CRASH_AT.
	Abort func()
	// VersionBurst is how many versions a table that was quiet may publish before it is paced. The
	// default is 10. The tables of the simulation have too few versions for that.
	VersionBurst int
	// ClusterVersion, which may be nil, returns the version that the cluster has reached.
	ClusterVersion func() int
	// Roster and Erasures are set only for the default tenant.
	Roster   Roster
	Erasures table.Erasures
	// Shared holds the limits of the process. If it is nil, the sink gets its own.
	Shared *Shared
}

// Roster is what a sink needs from package internal/roster.
type Roster interface {
	// Sync updates the roster in the bucket. The sink writes nothing until Sync has returned nil.
	Sync(ctx context.Context) error
	// ResumeCheck returns, for one request, a function that says why a queue whose lake is ahead must not be resumed.
	ResumeCheck(ctx context.Context, acceptLoss bool) func(queue string) error
}

type noRoster struct{}

func (noRoster) Sync(context.Context) error { return nil }

func (noRoster) ResumeCheck(context.Context, bool) func(string) error {
	return func(string) error { return nil }
}

// Sink mirrors the queues of one tenant into one bucket.
type Sink struct {
	*env
	bound     *boundKV
	reporter  *status.Reporter
	output    *output
	takeover  *takeoverCheck
	pool      *scheduler.Pool
	discovery *source.Discovery
	queues    *queueSet
	leases    *leaseKeeper
	placer    *placer
	tables    *table.Set

	cancelWork    context.CancelCauseFunc // cancels the queues but keeps their leases; set before running is true
	running       atomic.Bool
	reachedBucket atomic.Bool
	done          chan struct{} // closed when Run returns
	stuck         chan struct{} // closed when a sink that panicked does not stop in time
}

// New validates the options and returns a sink. It opens nothing.
func New(opts Options) (*Sink, error) {
	s, err := newSink(opts, status.Carryover{})
	if err != nil {
		return nil, fmt.Errorf("sink: %w", err)
	}
	return s, nil
}

// newSink returns a sink that continues the counters and errors in carryover.
func newSink(opts Options, carryover status.Carryover) (*Sink, error) {
	cfg := opts.Config
	if cfg == nil || opts.Log == nil || opts.Binder == nil || opts.Applied == nil ||
		opts.Queues == nil || opts.Now == nil {
		return nil, errors.New("the options Config, Log, Binder, Applied, Queues and Now are required")
	}

	if opts.Rand == nil {
		opts.Rand = rand.Reader
	}
	if opts.Roster == nil {
		opts.Roster = noRoster{}
	}
	if opts.Shared == nil {
		opts.Shared = NewShared(SharedOptions{Memory: cfg.MemoryBytes, Threads: cfg.Threads})
	}

	random, err := newRandom(opts.Rand)
	if err != nil {
		return nil, err
	}

	lifecycle := newLifecycle()
	bound := newBoundKV(opts.Binder)
	s := &Sink{
		env: &env{
			cfg:     cfg,
			log:     opts.Log,
			kv:      timeoutKV{KV: bound},
			catalog: opts.Queues,
			now:     opts.Now,
			random:  random,
			shared:  opts.Shared,
			backoff: commit.Backoff{
				First:    time.Second,
				Max:      time.Minute,
				Random:   random,
				Stopping: lifecycle.stopping,
			},
			lifecycle: lifecycle,
			roster:    opts.Roster,
		},
		bound:  bound,
		pool:   scheduler.NewPool(queueLimits(opts.MaxConns), lifecycle.abortOnPanic),
		queues: &queueSet{byName: map[string]*queueRunner{}},
		done:   make(chan struct{}),
		stuck:  make(chan struct{}),
	}

	format, err := s.shared.formats.Lookup(cfg.Format, cfg.Codec(), cfg.CompressionLevel)
	if err != nil {
		return nil, err
	}

	s.reporter = status.NewReporter(status.Options{
		Config:    cfg,
		Version:   Version,
		Logger:    opts.Logger,
		Now:       s.now,
		SafeTime:  s.log.SafeTime,
		Budget:    s.shared.budget,
		Queues:    s.queues.statuses,
		Carryover: carryover,
		Level:     format.Level(),

		Concurrency: func() status.Concurrency { return s.shared.concurrency(cfg, format) },
		Glue:        func() *status.GlueReport { return s.tables.GlueReport() },
		Link:        func() *status.LinkReport { return s.output.linkReport() },
	})
	if s.output, err = newOutput(s.env, opts, format, s.reporter, s.contended); err != nil {
		return nil, err
	}
	s.takeover = &takeoverCheck{output: s.output, bound: bound, turn: make(chan struct{}, 1)}
	s.tables = s.newTables(opts)

	store := &commit.Store{
		KV:       s.kv,
		Log:      s.log,
		Now:      s.now,
		Sink:     cfg.Name,
		Instance: cfg.Instance,
		TTL:      cfg.LeaseTTL,
		Backoff:  s.backoff,
	} // waitForBinding sets RetentionWait
	incarnation, err := commit.NewIncarnation(opts.Rand)
	if err != nil {
		return nil, err
	}
	s.placer = newPlacer(s.env, commit.NewPresence(store, incarnation), opts.Applied, s.queues, s.output)

	s.leases = &leaseKeeper{
		env:      s.env,
		store:    store,
		entropy:  opts.Rand,
		queues:   s.queues,
		reporter: s.reporter,
		claims:   semaphore.NewWeighted(maxConcurrentClaims),
	}

	s.discovery, err = source.NewDiscovery(source.Options{
		Log:      s.log,
		Guard:    cfg.SafeGuard,
		Interval: cfg.DiscoveryInterval,
		OnPoll:   s.reporter.Polled,
	})
	if err != nil {
		return nil, err
	}

	for _, name := range cfg.Queues {
		if _, err := s.addQueue(name); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// Run mirrors until Drain has finished, and then returns nil. If ctx ends first, it aborts and
// returns the cause; open windows are redone after the next start.
func (s *Sink) Run(ctx context.Context) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	work, cancelWork := context.WithCancelCause(ctx)
	defer cancelWork(nil)
	defer close(s.done)
	defer s.output.client.Close()
	defer s.output.bucket.client.Close()

	s.lifecycle.started = s.now()
	s.lifecycle.abort = abort
	s.cancelWork = cancelWork
	s.running.Store(true)
	s.pool.Open(work)
	s.reporter.Starting()
	defer s.reporter.SetPhase(status.PhaseStopped)

	serving, stop := s.untilDrain(ctx)
	defer stop()
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watching, stopWatching := context.WithCancel(ctx)
	defer stopWatching()

	var reachable bool
	s.lifecycle.abortOnPanic("probe", func() {
		if !s.waitForBinding(serving) {
			return
		}
		watcher.Go(func() { s.lifecycle.abortOnPanic("binding", func() { s.watchBinding(watching) }) })
		// While the bucket is unreachable, keep adding queues, so that the status and the metrics
		// show them as waiting.
		reachable = s.output.bucket.waitForBucket(serving, s.checkOwnsLake, func() { s.addNewQueues(s.catalog.List()) })
	})

	var result status.DrainResult
	if reachable {
		s.reachedBucket.Store(true)
		s.output.account.SetActive(true)
		defer s.output.account.SetActive(false)
		s.reporter.SetPhase(status.PhaseRunning)
		result = s.serve(ctx, serving, work)
	}

	if err := context.Cause(ctx); err != nil {
		return err
	}
	s.reporter.Stopped(result)
	return nil
}

// checkOwnsLake fails if the sink must not write yet, because its lake may be that of another cluster. The roster
// comes first: it brings back the exclusions, and one confirmation then covers all sinks.
func (s *Sink) checkOwnsLake(ctx context.Context) error {
	if err := s.roster.Sync(ctx); err != nil {
		return err
	}
	return s.takeover.run(ctx)
}

// serve runs the queues until serving ends, and then drains them.
func (s *Sink) serve(ctx, serving, work context.Context) status.DrainResult {
	start := func(ctx context.Context, group *sync.WaitGroup, component string, loop func(context.Context)) {
		group.Go(func() { s.lifecycle.abortOnPanic(component, func() { loop(ctx) }) })
	}
	var loops sync.WaitGroup

	// The tables start before the placement claims a queue, because a claim wakes the queue's table.
	publishing, stopPublishing := context.WithCancel(work)
	defer stopPublishing()
	s.tables.Start(publishing, func(component string, loop func(context.Context)) {
		start(serving, &loops, component, loop)
	})

	start(serving, &loops, "discovery", s.discovery.Run)
	start(serving, &loops, "list", s.listLoop)
	start(serving, &loops, "placement", s.placer.run)
	start(serving, &loops, "lake check", s.checkAfterOutages)
	start(serving, &loops, "lake check", s.checkUnownedQueues)

	// These loops continue during the drain, which needs the sink leases and may wait for the
	// bucket.
	var keepers sync.WaitGroup
	keeping, stopKeepers := context.WithCancel(ctx)
	start(keeping, &keepers, "refresh", s.leases.refreshLoop)
	start(keeping, &keepers, "presence", s.placer.heartbeatLoop)
	start(keeping, &keepers, "bucket", func(ctx context.Context) { s.output.bucket.run(ctx, s.resumeAfterOutage) })

	for _, q := range s.queues.all() {
		q.wake()
	}
	<-serving.Done()
	loops.Wait()
	s.drainQueues()
	s.tables.Drain(stopPublishing)
	stopKeepers()
	keepers.Wait()

	result := s.drainResult(context.Cause(work))
	if held := s.queues.heldLeases(); len(held) > 0 && ctx.Err() == nil {
		s.leases.release(ctx, held...)
	}
	s.placer.leave(ctx)
	return result
}

// contended reports whether a queue is waiting for a worker or for memory.
func (s *Sink) contended() bool { return s.pool.Queued() > 0 || s.shared.budget.Waiting() }

// addQueue creates the runner of a queue. It returns nil if the queue already has a runner.
func (s *Sink) addQueue(name string) (*queueRunner, error) {
	if s.queues.get(name) != nil {
		return nil, nil
	}

	name = strings.Clone(name)
	lease, err := s.leases.newLease(name)
	if err != nil {
		return nil, err
	}

	q := &queueRunner{
		env:       s.env,
		name:      name,
		lease:     lease,
		placer:    s.placer,
		leases:    s.leases,
		discovery: s.discovery,
		names:     &s.queues.names,
		takeover:  s.takeover,
	}

	q.status = s.reporter.NewQueue(name, q)
	q.out = &queueOutput{output: s.output, name: name, lease: lease, status: q.status}
	q.out.named = slices.Contains(s.cfg.Queues, name)
	q.out.selected = s.cfg.Selects(name)
	q.out.unanswered = &s3client.Unanswered{Now: s.now, Deadline: sinkapi.RequestDeadline}
	q.out.leased = s.output.client.WithPermit(lease.Check).WithUnanswered(q.out.unanswered)
	q.task = s.pool.NewTask(name, q, &q.mu)
	q.table = s.tables.Add(table.Queue{
		Name: name, Lease: lease, Leased: q.out.leased, Unanswered: q.out.unanswered, Status: q.status, Owner: q,
	})
	s.queues.add(q)
	return q, nil
}

// listLoop keeps the runners in sync with the broker's queues until ctx ends.
func (s *Sink) listLoop(ctx context.Context) {
	all := time.NewTicker(s.listInterval())
	defer all.Stop()
	urgent := time.NewTicker(urgentInterval)
	defer urgent.Stop()

	s.syncQueues(ctx)
	var newest record.QueueID
	for {
		select {
		case <-ctx.Done():
			return
		case <-all.C:
			s.syncQueues(ctx)
		case <-urgent.C:
			newest = s.startCreatedQueues(newest)
			s.syncUrgentQueues()
		}
	}
}

// syncQueues tells each runner the current state of its queue. It also adds runners for new queues
// and for open tables, and removes the runners of the other queues that were deleted or disabled.
func (s *Sink) syncQueues(ctx context.Context) {
	// Allocate all runners before any starts, so that the long-lived runners are not scattered
	// among short-lived garbage on the heap.
	for _, q := range s.addNewQueues(s.catalog.List()) {
		q.wake()
	}

	openTables := s.addOpenTables(ctx)
	for _, q := range s.queues.all() {
		info, exists := s.catalog.Find(q.name)
		q.onQueueInfo(info, exists)
		if exists {
			q.followColumns(info)
		}

		isNeeded := q.out.named || openTables[q.name] || q.status.LostRecently() || (exists && s.needsRunner(q.name))
		if !isNeeded && q.tryRemove() {
			s.queues.remove(q.name)
		}
	}
}

// startCreatedQueues starts the queues that were created after the queue with the ID newest, so that
// they do not wait for syncQueues. It returns the argument for its next call.
func (s *Sink) startCreatedQueues(newest record.QueueID) record.QueueID {
	created := s.catalog.CreatedAfter(newest)
	for _, info := range created {
		if q := s.queues.get(info.Name); q != nil {
			q.onQueueInfo(s.catalog.Find(info.Name)) // the sink may still need a deleted queue with this name
		}
		newest = info.ID
	}
	for _, q := range s.addNewQueues(created) {
		q.wake()
	}
	return newest
}

// syncUrgentQueues does the work of syncQueues for the queues that are being flushed or deleted,
// and closes the windows that those requests are waiting for.
func (s *Sink) syncUrgentQueues() {
	for _, urgent := range s.catalog.Urgent() {
		info, exists := s.catalog.Find(urgent.Name)
		if exists && s.queues.get(urgent.Name) == nil && s.needsRunner(urgent.Name) {
			if q := s.tryAddQueue(urgent.Name); q != nil {
				q.wake()
			}
		}
		if q := s.queues.get(urgent.Name); q != nil {
			q.onQueueInfo(info, exists)
			q.onFlushRequested(urgent.FlushThrough)
		}
	}
}

// tryAddQueue calls addQueue, and logs an error instead of returning it. The caller tries again
// later.
func (s *Sink) tryAddQueue(name string) *queueRunner {
	q, err := s.addQueue(name)
	if err != nil {
		s.reporter.Retrying("list", err)
	}
	return q
}

// addNewQueues creates the missing runners of the given queues. It does not start them.
func (s *Sink) addNewQueues(queues []sinkapi.QueueInfo) (added []*queueRunner) {
	for _, info := range queues {
		if s.queues.get(info.Name) != nil || !s.needsRunner(info.Name) {
			continue
		}
		if q := s.tryAddQueue(info.Name); q != nil {
			added = append(added, q)
		}
	}
	return added
}

// Status returns the `s3` object of GET /status.
func (s *Sink) Status() status.Report { return s.reporter.Report(s.placer.report()) }

// Registry returns the metrics of this sink.
func (s *Sink) Registry() prometheus.Gatherer { return s.reporter.Gatherer() }
