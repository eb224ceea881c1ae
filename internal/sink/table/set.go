// Package table does the work that follows a commit. It publishes committed windows as an Iceberg table,
// compacts that table, keeps it current in AWS Glue, and writes a marker for each complete hour. None of
// that is part of the pipeline, so a failure here never delays a window.
//
// A sink has one Set, and adds a Runner to it for each queue. Env and Queue list all that this package
// may use of the sink. Package iceberg has the rules and the files of a table; this package decides when
// they run, and with how much memory.
//
//	runner.go   publishes the versions of one table; lake.go gives it the bucket
//	compact.go  schedules compactions; permit.go makes them give way to other work
//	merge.go    writes a compacted file; download.go and largefile.go read the files that it replaces
//	refusal.go  decides when to skip a file that the store refuses to return
//	fill.go     takes the requests of `queen queue columns fill`
//	erase.go    schedules erasures, which change the table and the windows
//	days.go     drops the days that a table no longer keeps
//	missing.go  notices that a table lists a file that was deleted
//	overdue.go  notices that nobody runs `queen lake gc`
//	catalog.go  serves the Iceberg catalog, and `queen lake drop`
//	glue.go     keeps the tables current in AWS Glue
//	markers.go  writes the hour markers
//
// The tests need a whole sink:
//
//	go test ./internal/sink -run 'Table|Publish|Version|Hint|Owner|Day|Compact|Fill|Glue'
//	go test ./internal/node -run 'Table|Catalog|Glue|Marker'
package table

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"queen/commit"
	"queen/encode"
	"queen/internal/config"
	"queen/internal/iceberg"
	"queen/internal/sink/scheduler"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/upload"
	"queen/upload/s3client"
)

// Env is what the tables of a sink use of that sink.
type Env struct {
	Config   *config.Sink
	Log      sinkapi.Log
	KV       sinkapi.KV
	Applied  sinkstate.LocalKV
	Queues   sinkstate.Queues
	Reporter *status.Reporter
	Now      stages.Now
	Backoff  commit.Backoff // also has the source of jitter, and says when the sink is stopping

	// Lake returns the lake that the sink is bound to, whose endpoint may differ from that of Config.
	Lake     func() sinkapi.Location
	Client   *s3client.Client
	Bucket   Bucket
	MaxConns int // of Client, or 0
	// Format and Upload are those of new windows. A compaction writes its files with them.
	Format   encode.Format
	Upload   upload.StageOptions
	Formats  encode.Registry
	Erasures Erasures

	Budget  *stages.Budget
	Account *stages.Account // the sink's
	// StallTimeout is how long a request may keep memory from others.
	StallTimeout time.Duration
	// Compacting is held during a compaction. All sinks of a node share it.
	Compacting *sync.Mutex

	// VersionBurst is how many versions a table that was quiet may publish before it is paced.
	VersionBurst int
	// ClusterVersion, which may be nil, returns the version that the cluster has reached.
	ClusterVersion func() int
	// AbortOnPanic runs fn, and aborts the sink if fn panics.
	AbortOnPanic func(component string, fn func())
}

// Erasures is what erasures need of the node. Log is nil for the sink of a tenant, which has none.
type Erasures struct {
	Log sinkstate.LogEraser
	// Dir and Room are as in erase.Env.
	Dir  string
	Room func() int64
}

// Bucket knows whether the bucket works.
type Bucket interface {
	// State returns whether the bucket is down, and how often it has come back.
	State() (down bool, recoveries int)
	RequestProbe()
	RetryDelay(err *s3client.Error, failures int) time.Duration
	WaitUntilResponsive(ctx context.Context) error
}

// Queue is what a Runner uses of its queue. The functions must be safe for concurrent use.
type Queue struct {
	Name   string
	Lease  *commit.Lease
	Leased *s3client.Client // sends requests only while the lease is valid
	// Unanswered has the writes of Leased, and those of earlier owners.
	Unanswered *s3client.Unanswered
	Status     *status.Queue
	// Owner is never called with a lock of this package held, except for its method Established.
	Owner Owner
}

// Owner is the part of the sink that writes a queue's windows.
type Owner interface {
	// Established reports whether this node owns the queue, and has caught up with its log.
	Established() bool
	// LakeChecked reports whether the lake is known to have no window that the broker lacks.
	LakeChecked() bool
	// HasCommitted reports whether window k is committed.
	HasCommitted(k uint64) bool
	// RequestWindow asks for a window soon, even if the queue has no new records.
	RequestWindow()
}

// Set holds the tables and markers of one sink. It is safe for concurrent use.
type Set struct {
	env          Env
	workers      int
	pool         *scheduler.Pool
	memory       *semaphore.Weighted // see tableShare
	catalogReads *semaphore.Weighted // limits Iceberg catalog reads, which leaves connections for uploads
	counting     *semaphore.Weighted // lets one request at a time count unfilled files
	glue         *glueUpdater        // nil without QUEEN_S3_GLUE_DATABASE

	mu      sync.Mutex
	runners map[string]*Runner
	sorted  []*Runner // caches the result of the method all; replaced, never modified
}

// New returns a set without queues. It opens nothing.
func New(env Env) *Set {
	cfg := env.Config
	workers := tableWorkers(env.Budget.Limit(), env.MaxConns)
	s := &Set{
		env:          env,
		workers:      workers,
		pool:         scheduler.NewPool(scheduler.Limits{Workers: workers, NewWorkers: workers}, env.AbortOnPanic),
		memory:       semaphore.NewWeighted(tableShare(cfg.MemoryBytes)),
		catalogReads: semaphore.NewWeighted(catalogReadLimit(workers, env.MaxConns)),
		counting:     semaphore.NewWeighted(1),
		runners:      map[string]*Runner{},
	}

	if cfg.GlueDatabase != "" {
		s.glue = &glueUpdater{Set: s, client: env.Client.Glue(cfg.GlueEndpoint, cfg.GlueDatabase, env.Now)}
	}
	return s
}

// Add returns the runner of a new queue. Runner.TryRemove takes the runner out again.
func (s *Set) Add(queue Queue) *Runner {
	t := &Runner{set: s, queue: queue, turn: semaphore.NewWeighted(1)}
	if cfg := s.env.Config; cfg.Iceberg {
		t.pace = rate.NewLimiter(rate.Every(cfg.IcebergInterval), s.env.VersionBurst)
		t.task = s.pool.NewTask(queue.Name, t, &t.mu)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runners[queue.Name] = t
	s.sorted = nil
	return t
}

func (s *Set) remove(queue string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.runners, queue)
	s.sorted = nil
}

// get returns the runner of a queue, or nil.
func (s *Set) get(queue string) *Runner {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.runners[queue]
}

// all returns the runners sorted by queue. The caller must not modify the slice.
func (s *Set) all() []*Runner {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sorted == nil {
		s.sorted = slices.SortedFunc(maps.Values(s.runners), func(a, b *Runner) int {
			return cmp.Compare(a.queue.Name, b.queue.Name)
		})
	}
	return s.sorted
}

// Start lets the runners publish until ctx ends or Drain returns. It passes each loop that the settings
// need to start, which must run the loop in a goroutine until the sink begins to stop.
//
// No runner may be woken before Start. It would count as scheduled, but never run.
func (s *Set) Start(ctx context.Context, start func(component string, loop func(context.Context))) {
	s.pool.Open(ctx)
	if s.env.Config.HourMarkers {
		start("markers", s.markerLoop)
	}
	if s.env.Config.Iceberg {
		files := &fileChecker{Set: s}
		start("drop", func(ctx context.Context) { s.everyMinute(ctx, "drop", s.dropOldDays) })
		start("table check", func(ctx context.Context) { s.everyMinute(ctx, "table check", files.checkTables) })
	}
	if s.env.Config.Iceberg && !s.isTenants() { // the table of a tenant has no compacted files
		gc := &gcChecker{Set: s}
		start("gc check", func(ctx context.Context) { s.everyMinute(ctx, "gc check", gc.checkTables) })
		start("fill", s.watchFillRequests)
	}
	if s.env.Erasures.Log != nil {
		start("erase", s.eraseLoop)
	}
	if s.glue != nil {
		start("glue", s.glue.run)
	}
}

// everyMinute calls visit with the tables in this node's copy of the KV store, until ctx ends.
func (s *Set) everyMinute(ctx context.Context, step string, visit func(context.Context, []sinkstate.Table)) {
	tick := time.NewTicker(time.Minute)
	defer tick.Stop()
	for {
		entries, err := s.env.Applied.Prefix(ctx, sinkstate.SinkTablesPrefix(s.env.Config.Name))
		var tables []sinkstate.Table
		for _, entry := range entries {
			table, err := sinkstate.ParseTable(entry.Value)
			if err == nil && table.Location == s.table(table.Queue).Location() {
				tables = append(tables, table)
			}
		}

		if err == nil {
			visit(ctx, tables)
		} else if ctx.Err() == nil {
			s.env.Reporter.Retrying(step, err)
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// Drain publishes the windows that the drain of the queues has committed. If that takes too long, it calls
// cancel, which must end the context of Start.
func (s *Set) Drain(cancel context.CancelFunc) {
	defer time.AfterFunc(min(tableDrainTimeout, s.env.Config.ShutdownGrace/20), cancel).Stop()
	for _, t := range s.all() {
		t.drain()
	}
	s.pool.Close()
}

// GlueReport returns the state of the tables in AWS Glue, or nil for a sink without Glue.
func (s *Set) GlueReport() *status.GlueReport { return s.glue.report() }

// random returns a number in [0, 1).
func (s *Set) random() float64 { return s.env.Backoff.Random() }

func (s *Set) isStopping() bool {
	select {
	case <-s.env.Backoff.Stopping:
		return true
	default:
		return false
	}
}

func (s *Set) kvKeys(queue string) commit.Keys {
	return commit.NewKeys(s.env.Config.Name, record.EscapeName(queue))
}

func (s *Set) lake(client *s3client.Client, queue string) upload.Lake {
	cfg := s.env.Config
	identity := upload.Identity{Sink: cfg.Name, Tenant: cfg.Tenant, Queue: queue}
	return upload.Lake{Client: client, Identity: identity, Prefix: cfg.Prefix}
}

// tableShare returns how much of the memory budget the tables of one sink may hold.
func tableShare(memory int64) int64 { return max(memory/4, 16<<20) }

// tableWorkers returns how many tables of a sink are published at once. Each table needs about 8
// MiB and one connection. All tables together get a quarter of the memory and of the connections.
func tableWorkers(memory int64, maxConns int) int {
	workers := min(int(memory/4/(8<<20)), 32)
	if maxConns > 0 {
		workers = min(workers, maxConns/4)
	}
	return max(1, workers)
}

func (s *Set) table(queue string) iceberg.Table {
	cfg := s.env.Config
	return iceberg.Table{Bucket: cfg.Bucket, Prefix: cfg.Prefix, Tenant: cfg.Tenant, Queue: queue, Sink: cfg.Name}
}

// findTable returns a table's entry from this node's copy of the KV store, or sinkstate.ErrNoTable.
func (s *Set) findTable(ctx context.Context, key string) (sinkstate.Table, error) {
	entries, err := s.env.Applied.Entries(ctx, []string{key})
	switch {
	case err != nil:
		return sinkstate.Table{}, err
	case len(entries) == 0:
		return sinkstate.Table{}, sinkstate.ErrNoTable
	}
	return sinkstate.ParseTable(entries[0].Value)
}

func (s *Set) publisher(client *s3client.Client, queue string) *iceberg.Publisher {
	return &iceberg.Publisher{
		Table:       s.table(queue),
		Lake:        tableLake{s.lake(client, queue)},
		KV:          s.env.KV,
		PointerKey:  s.kvKeys(queue).Committed(),
		Now:         s.env.Log.SafeTime,
		SnapshotAge: s.env.Config.IcebergSnapshotAge,
		WithMemory:  s.withTableMemory,
		Hook:        s.env.Upload.Hook,
		Notice:      func(message string) { s.env.Reporter.TableNotice(queue, message) },

		ClusterVersion: s.env.ClusterVersion,
		Erasing:        func() uint64 { return s.lastErasingWindow(queue) },
		Columns: func() typed.Options {
			info, _ := s.env.Queues.Find(queue)
			return info.ColumnOptions()
		},
	}
}

// withTableMemory reserves bytes of the memory budget and calls fn. Windows have priority over
// tables, so a slow fn is cancelled if anyone is waiting for memory. fn is slow if one request
// takes longer than Env.StallTimeout (2 s), or the whole call takes longer than maxTableHold (10 s).
//
// On a saturated link, fn gives way only to other sinks. More memory would not speed up this sink's
// windows, and no version would be published until their backlog has ended.
func (s *Set) withTableMemory(ctx context.Context, bytes int64, fn func(context.Context) error) error {
	if err := s.env.Bucket.WaitUntilResponsive(ctx); err != nil {
		return err
	}
	if share := tableShare(s.env.Config.MemoryBytes); bytes > share {
		return fmt.Errorf("the table is so large that a version takes %d MiB, and tables get %d MiB: "+
			"raise QUEEN_S3_MEMORY_MB to %d", bytes>>20, share>>20, 4*(bytes>>20+1))
	}

	if err := s.memory.Acquire(ctx, bytes); err != nil {
		return context.Cause(ctx)
	}
	defer s.memory.Release(bytes)

	granted, err := s.env.Account.Acquire(ctx, bytes)
	if err != nil {
		return err
	}
	defer s.env.Account.Release(granted)

	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)

	stalled := time.NewTimer(s.env.StallTimeout)
	deadline := s.env.Now().Add(maxTableHold)
	watcher.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-stalled.C:
			}
			if s.env.Account.OthersWaiting() || (s.env.Budget.Waiting() && !s.env.Client.Link().Saturated) {
				cancel(errPublishStalled)
			}
			stalled.Reset(s.env.StallTimeout / 8)
		}
	})

	return fn(s3client.WithWatch(ctx, func() func() {
		stalled.Reset(min(s.env.StallTimeout, deadline.Sub(s.env.Now())))
		return func() {}
	}))
}
