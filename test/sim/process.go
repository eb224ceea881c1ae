package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/raftnode/peer"
	"queen/broker/raftnode/raftlog"
	"queen/broker/service"
	"queen/internal/admin"
	"queen/internal/adminclient"
	"queen/internal/base/secret"
	"queen/internal/brokerhttp"
	"queen/internal/config"
	"queen/internal/console"
	"queen/internal/health"
	nodehistory "queen/internal/history"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/roster"
	"queen/internal/sink"
	"queen/internal/sink/table"
	"queen/internal/sinkstate"
	"queen/internal/testutil/crashwal"
	"queen/stages/record"
	"queen/upload/s3client"
)

const (
	dataDir      = "/data"
	sinkName     = "default"
	secretKey    = "never-to-be-seen"
	parquetCodec = "snappy"
	walFileBytes = 64 << 10
	maxWindow    = 5 * time.Second
	safeGuard    = 200 * time.Millisecond

	discoveryInterval = 200 * time.Millisecond
)

// process is one run of a node, from start to shutdown or crash.
type process struct {
	machine      *machine
	settings     settings
	wal          *crashwal.FS
	broker       *broker.Broker
	handler      http.Handler
	sink         *sink.Manager // nil if the sink is off
	sinkSettings *config.Sink
	history      *nodehistory.History // nil if the sink is off
	roster       *roster.Keeper       // nil if the sink is off
	monitor      *health.Monitor
	console      *console.Console
	serving      chan struct{} // closed once the sink is registered and the roster is loaded
	ready        atomic.Bool   // the node is serving, and its sink is running if it has one

	eventsUntilCrash atomic.Int64 // disk events until power loss; 0 if none is scheduled
	unsyncedPercent  int          // share of unsynced data that survives the crash
	crashRand        generator    // chooses which unsynced data survives
	once             sync.Once
	crashed          chan struct{} // closed after power loss
	poweredOff       atomic.Bool   // once set, nothing the process does is observable

	mu     sync.Mutex
	conns  map[net.Conn]bool // connections to the bucket
	resume chan struct{}     // see stall

	bucketClients []*s3client.Client // of the roster and the history

	awaitingHint atomic.Pointer[versionIntent] // a published compaction whose hint has not been sent

	ctx       context.Context // ends when the process does
	cancel    context.CancelFunc
	done      sync.WaitGroup
	sinkEnded chan struct{}
}

func (proc *process) options() broker.Options {
	m := proc.machine
	return broker.Options{
		Dir: dataDir, NodeID: m.id, Now: m.now, Elapsed: newMonotonicClock(), Log: proc.logger(),
		FS:        errorfs.Wrap(m.disk, proc),
		SealBytes: 32 << 10, SnapshotBytes: 128 << 10, UpgradeInterval: time.Second,
		EraseDeadline: 2 * time.Minute, ScrubInterval: time.Minute,
		Cluster: proc.clusterOptions(), ForceRecover: m.raft.forceRecover,
		OpenStore: func(string) (raftlog.Store, error) {
			return raftlog.OpenWAL(crashwal.Dir, proc.wal, proc.wal.Meta(), walFileBytes, proc.logger())
		},
		Fatal: func(err error) {
			if !proc.poweredOff.Load() {
				m.world.fail("%s: fatal: %v", m, err)
			}
		},
		Restart: func() {
			m.world.count("snapshot to a node")
			go m.withLifecycleLock(func() { m.restartForSnapshot(proc) })
		},
	}
}

// clusterOptions returns nil in single-node mode. The node listens at its true address even if its
// list has another, as with QUEEN_RAFT_LISTEN=0.0.0.0:7400.
func (proc *process) clusterOptions() *broker.Cluster {
	m := proc.machine
	if len(m.raft.peers) == 0 {
		return nil
	}
	listener, err := m.net.Listen(m.member().Raft)
	if err != nil {
		m.world.fail("%s: %v", m, err)
	}
	self := slices.IndexFunc(m.raft.peers, func(p peer.Member) bool { return p.ID == m.member().ID })
	return &broker.Cluster{
		Self: m.raft.peers[self], InitialVoters: m.raft.peers, Join: m.raft.join,
		Token: "secret", Listener: listener, Dial: proc.dialPeer,
	}
}

// apiOptions connects the API to the rest of the node, as internal/node does.
func (proc *process) apiOptions(svc *service.Service) api.Options {
	o := api.Options{Service: svc, Broker: proc.broker, Members: proc.broker.Node(), Backup: proc.broker.Backup}
	o.Routes = admin.Routes(admin.Options{Broker: proc.broker, Sinks: proc.sink, Confirm: proc.confirm})
	return o
}

// confirm implements admin.Options.Confirm.
func (proc *process) confirm(ctx context.Context, answer protocol.Answer) (protocol.ConfirmResponse, error) {
	if proc.roster != nil && answer == protocol.AnswerOriginalStopped {
		if err := proc.roster.Identify(ctx); err != nil {
			return protocol.ConfirmResponse{}, err
		}
	}
	return proc.broker.Confirm(ctx, answer)
}

// newMonotonicClock is a monotonic clock: steps of the wall clock do not move it.
func newMonotonicClock() func() time.Duration {
	start := time.Now()
	return func() time.Duration { return time.Since(start) }
}

// MaybeError implements errorfs.Injector. It counts writes and syncs, and never fails.
func (proc *process) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() == errorfs.OpIsWrite || op.Kind == errorfs.OpFileSync ||
		op.Kind == errorfs.OpFileSyncData {
		proc.onDiskEvent()
	}
	return nil
}

func (proc *process) String() string { return "power" }

// schedulePowerLoss makes the power fail after a number of disk events. The given percentage of
// unsynced data survives.
func (proc *process) schedulePowerLoss(g generator, percent, events int) {
	proc.unsyncedPercent = percent
	proc.crashRand = g
	proc.eventsUntilCrash.Store(int64(events))
}

// onDiskEvent counts down to a scheduled power loss.
func (proc *process) onDiskEvent() {
	if proc.eventsUntilCrash.Load() > 0 && proc.eventsUntilCrash.Add(-1) == 0 {
		proc.cutPower()
	}
}

// cutPower simulates power loss. It disconnects the network before cloning the disks, so the clones
// contain everything that was synced before the node's last message.
func (proc *process) cutPower() {
	proc.once.Do(func() {
		m := proc.machine
		proc.poweredOff.Store(true)
		m.log.printf("power is lost")
		m.net.Kill(m.member().Raft)
		proc.closeBucketConns()

		disk := m.disk.CrashClone(vfs.CrashCloneCfg{
			UnsyncedDataPercent: proc.unsyncedPercent,
			RNG:                 proc.crashRand.split().Rand,
		})
		hook := &diskHook{}
		wal := m.wal.CrashClone(proc.unsyncedPercent, proc.crashRand.split().Rand, hook.event)
		m.disk = disk
		m.wal = wal
		m.hook = hook
		close(proc.crashed)
	})
}

func (proc *process) closeBucketConns() {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	for c := range proc.conns {
		_ = c.Close() // the connection may be closed already
	}
}

// newSinkAndConsole connects the roster, the sink, the history and the console to the broker, as
// internal/node does.
func (proc *process) newSinkAndConsole() {
	m := proc.machine
	options := health.Options{Broker: proc.broker, Now: m.now, Ready: proc.serving}
	for _, p := range m.raft.peers {
		options.Peers = append(options.Peers, config.Peer{ID: int(leadingNumber(p.ID)), Raft: p.Raft, HTTP: p.HTTP})
	}

	proc.sinkSettings = m.scenario.sinkOf(proc)
	if proc.sinkSettings != nil {
		proc.roster = roster.New(roster.Options{
			Broker: proc.broker,
			Sink:   proc.sinkSettings,
			Client: proc.newBucketClient(),
			Log:    proc.logger(),
		})
		options.RosterProblem = proc.roster.Problem

		var err error
		proc.sink, err = sink.NewManager(sink.ManagerOptions{
			Config:  proc.sinkSettings,
			Connect: proc.sinkOptions,
			Tenants: func(context.Context) ([]sink.TenantSettings, error) { return nil, nil },
			Logger:  proc.logger(),
		})
		if err != nil {
			panic(err) // the settings are valid
		}
		options.Sinks = proc.sink

		proc.openHistory(proc.ctx)
		options.HistoryFailures = proc.history.Failures
	}

	proc.monitor = health.New(options)
	proc.console = console.New(proc.monitor, "")
}

// newBucketClient returns a client that shares no connection with the sink. It is closed when the process ends.
func (proc *process) newBucketClient() *s3client.Client {
	bucket := sink.BucketOptions(proc.sinkSettings)
	bucket.Dial = proc.dialBucket
	client, err := s3client.New(bucket)
	if err != nil {
		panic(err) // the settings are valid
	}
	proc.bucketClients = append(proc.bucketClients, client)
	return client
}

// end stops everything but the broker.
func (proc *process) end() {
	proc.cancel()
	proc.done.Wait()
	for _, client := range proc.bucketClients {
		client.Close()
	}
}

func (proc *process) sinkOptions(cfg *config.Sink) sink.Options {
	o := sink.Options{
		Config:  cfg,
		Log:     proc.broker.Log(cfg.Tenant),
		Binder:  proc.broker.Binder(cfg.Tenant),
		Applied: proc.broker.LocalKV(cfg.Tenant),
		Queues:  proc.broker.Queues(cfg.Tenant, cfg.Name),
		Now:     time.Now,
		Logger:  proc.logger(),
		Dial:    proc.dialBucket,

		Roster:         proc.roster,
		Erasures:       table.Erasures{Log: proc.broker.LogEraser(cfg.Name), Dir: proc.machine.world.t.TempDir()},
		VersionBurst:   1,
		ClusterVersion: func() int { return proc.broker.State().ClusterVersion() },
	}
	proc.machine.scenario.instrument(proc, &o)
	return o
}

// runSink runs the sink once the node has applied what was in its log.
func (proc *process) runSink(ctx context.Context) {
	defer close(proc.sinkEnded)
	select {
	case <-proc.broker.Ready():
	case <-ctx.Done():
		return
	}
	if proc.sink != nil && !proc.registerSink(ctx, proc.sinkSettings) {
		return
	}

	close(proc.serving)
	proc.ready.Store(true)
	if proc.sink == nil {
		return
	}

	proc.done.Go(func() { proc.roster.Run(ctx) })

	// An error is expected if the sink is being stopped.
	if err := proc.sink.Run(ctx); err != nil && ctx.Err() == nil && !proc.poweredOff.Load() && proc.ready.Load() {
		proc.machine.world.fail("%s: the sink ended: %v", proc.machine, err)
	}
}

// registerSink registers the sink in the log and loads the roster, as a node does before it serves
// requests. It retries after errors, and returns false if ctx ends first.
func (proc *process) registerSink(ctx context.Context, cfg *config.Sink) bool {
	for ctx.Err() == nil {
		attemptCtx, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := proc.broker.RegisterSink(attemptCtx, cfg.Tenant, cfg.Spec())
		cancel()
		_, isOriginal := errors.AsType[*sinkstate.OriginalLakeError](err)
		if err == nil || isOriginal || errors.Is(err, sinkstate.ErrRemovingSinks) { // the sink of a copy keeps trying
			err = proc.roster.Load(ctx)
		}
		if err == nil {
			return true
		}
		proc.machine.log.printf("cannot register the sink, retrying: %v", err)
		sleep(ctx, 200*time.Millisecond)
	}
	return false
}

// sinkConfig returns the settings of the sink that the scenarios start from.
func (proc *process) sinkConfig(tables bool) *config.Sink {
	id := proc.machine.id
	format := "jsonl"
	memory := int64(64 << 20)
	if tables {
		format = "parquet"
		memory = 256 << 20 // the least that allows compaction
	}

	return &config.Sink{
		Tenant:             record.DefaultTenant,
		Name:               proc.settings.name,
		All:                proc.settings.queues == "",
		Queues:             strings.Fields(proc.settings.queues),
		Endpoint:           "http://fakes3.test",
		Region:             "us-east-1",
		Bucket:             proc.settings.bucket,
		Prefix:             proc.settings.prefix,
		AccessKey:          fmt.Sprint("node-", id), // shows which node sent a request
		SecretKey:          secret.String(proc.settings.secret),
		PathStyle:          true,
		Format:             format,
		Compression:        "zstd",
		ParquetCodec:       parquetCodec,
		Iceberg:            tables,
		IcebergCompact:     tables,
		IcebergInterval:    tableInterval,
		Layout:             "merged",
		Align:              "hour",
		HourMarkers:        true,
		Start:              "earliest",
		TargetBytes:        targetBytes,
		MaxWindow:          maxWindow,
		MemoryBytes:        memory,
		FetchConcurrency:   2,
		DiscoveryInterval:  discoveryInterval,
		SafeGuard:          safeGuard,
		LeaseTTL:           3 * time.Second,
		MultipartThreshold: multipartThreshold,
		CheckpointEvery:    20,
		Instance:           fmt.Sprintf("node-%d@sim/node-%d", id, id),
		CrashAt:            "never",
		Threads:            1,
		ShutdownGrace:      10 * time.Second,
	}
}

// dialPeer opens a connection to another node, unless the power is gone.
func (proc *process) dialPeer(ctx context.Context, to string) (net.Conn, error) {
	c, err := proc.machine.net.Dialer(proc.machine.member().Raft)(ctx, to)
	if err == nil && proc.poweredOff.Load() {
		return nil, errors.Join(net.ErrClosed, c.Close())
	}
	return c, err
}

// dialBucket opens a connection to the bucket. The connection is closed on power loss.
func (proc *process) dialBucket(ctx context.Context, network, address string) (net.Conn, error) {
	if proc.poweredOff.Load() || proc.machine.lacksBucket.Load() {
		return nil, net.ErrClosed
	}
	c, err := proc.machine.world.s3.Dial(ctx, network, address)
	if err != nil {
		return nil, err
	}

	proc.mu.Lock()
	defer proc.mu.Unlock()
	if proc.poweredOff.Load() {
		return nil, errors.Join(net.ErrClosed, c.Close())
	}
	proc.conns[c] = true
	if uplink := proc.machine.world.uplink; uplink != nil {
		return uplink.Wrap(c), nil
	}
	return c, nil
}

func (proc *process) shutdown(drain bool) {
	wasReady := proc.ready.Swap(false)
	if wasReady && proc.sink != nil && drain {
		proc.sink.Stop()
		<-proc.sinkEnded // after ShutdownGrace at the latest
	}
	proc.end()
	if err := proc.broker.Close(); err != nil {
		proc.machine.world.fail("%s: close: %v", proc.machine, err)
	}
}

// randomReader supplies random bytes that do not depend on the simulation's seed.
type randomReader struct{}

func (randomReader) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = byte(rand.Uint32())
	}
	return len(b), nil
}

// request calls the node's HTTP API.
func (proc *process) request(ctx context.Context, method, path string, body []byte) (int, []byte) {
	r := httptest.NewRequestWithContext(ctx, method, "http://localhost"+path, bytes.NewReader(body))
	w := httptest.NewRecorder()
	proc.handler.ServeHTTP(w, r)
	return w.Code, w.Body.Bytes()
}

// RoundTrip lets an HTTP client reach the node's API.
func (proc *process) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	proc.handler.ServeHTTP(w, r)
	return w.Result(), nil
}

// stall delays the sink's KV batches for the given duration. The batches are then sent, even if the
// sink has lost its leases meanwhile.
func (proc *process) stall(duration time.Duration) {
	done := make(chan struct{})
	proc.mu.Lock()
	proc.resume = done
	proc.mu.Unlock()
	time.Sleep(duration)
	close(done)
	proc.machine.world.count("sink stalled")
}

// resumed returns a channel that blocks while the sink is stalled.
func (proc *process) resumed() <-chan struct{} {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	if proc.resume == nil {
		proc.resume = make(chan struct{})
		close(proc.resume)
	}
	return proc.resume
}

// sinkStatus returns the sink's own status, one line for each queue.
func (proc *process) sinkStatus() string {
	if proc.sink == nil {
		return "no sink"
	}
	text, err := json.Marshal(proc.sink.Status(record.NoTenant))
	if err != nil {
		return err.Error()
	}
	return strings.ReplaceAll(string(text), `{"bufferedBytes"`, "\n"+`{"bufferedBytes"`)
}

// log reads the node's records through its API.
func (proc *process) log() audit.Log { return audit.NewLog(proc.client()) }

func (proc *process) client() *adminclient.Client {
	c, err := adminclient.New(brokerhttp.Options{Address: "http://node", Warn: func(error) {}, Transport: proc})
	if err != nil {
		panic(err) // only a CA file can fail
	}
	return c
}

func (proc *process) fetch(ctx context.Context, queue, partition string, offset, maxBytes int64) (audit.Page, error) {
	request := audit.PageRequest{Partition: partition, Offset: offset, MaxBytes: maxBytes}
	pages, err := proc.log().Fetch(ctx, queue, request)
	if err != nil {
		return audit.Page{}, err
	}
	return pages[0], nil
}

func (proc *process) readPartition(sim *simulation, queue, partition string) []lake.Row {
	if sim.isDeleted(proc, queue) {
		return nil
	}

	var out []lake.Row
	for offset := int64(0); ; {
		page, err := proc.fetch(sim.t.Context(), queue, partition, offset, math.MaxInt64)
		if err != nil {
			sim.fail("node %d: read %s/%s: %v", proc.machine.id, queue, partition, err)
			return out
		}

		records := page.Rows
		out = append(out, records...)
		if len(records) > 0 {
			offset = records[len(records)-1].Offset + 1
		}
		if len(records) == 0 && offset < page.Low {
			offset = page.Low
			continue
		}
		if len(records) == 0 || offset >= page.High {
			return out
		}
	}
}
