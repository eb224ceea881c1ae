// Package node assembles the broker, its HTTP API and the sink from one Config. It is the entry
// point for commands and whole-process tests. The broker and the sink do not import each
// other: this package connects them through the interfaces of package sinkapi.
//
// See Node.Open for the startup order and Node.Close for the shutdown order.
package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/rs/zerolog"
	"golang.org/x/sync/errgroup"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/kafka/schemaregistry"
	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/broker/service/jwtauth"
	"queen/broker/service/quota"
	"queen/broker/state"
	"queen/internal/admin"
	"queen/internal/base/fdlimit"
	"queen/internal/base/logline"
	"queen/internal/base/tlsfiles"
	"queen/internal/config"
	"queen/internal/console"
	"queen/internal/controlplane"
	"queen/internal/health"
	"queen/internal/history"
	"queen/internal/roster"
	"queen/internal/sinkstate"
	"queen/upload/s3client"
)

// Version is the version of this program, as /health shows it. The sink has a separate version,
// which is part of the lake's format.
const Version = "0.1.0"

// Options configures a Node.
type Options struct {
	Config config.Config
	Now    func() time.Time // wall clock
	Log    zerolog.Logger
	Rand   io.Reader // the default is crypto/rand
	// Fatal is called once with an error after which only a restart is safe. The function must not
	// wait for Close.
	Fatal func(error)
	// Restart is called once when a snapshot replaces this node's state. The owner must then close
	// the node and open a new node with the same options. Restart is required in a cluster.
	Restart func()
	// Abort kills the process at a crash point. If it is nil, QUEEN_S3_CRASH_AT is rejected.
	Abort func()
	// Memory is the memory limit of the process in bytes, or 0 if unknown. The deduplication
	// filters may use an eighth of the limit.
	Memory uint64
	// Tune, if not nil, adjusts the Go runtime to the sink's load.
	Tune func(Tuning)
	// DroppedLogLines, if not nil, returns how many lines of Log could not be written.
	DroppedLogLines func() int64
	// AuthFailureDelay is how long a rejection is delayed if the client has failed to authenticate
	// too often. The default is one second.
	AuthFailureDelay time.Duration
	// LakeDir, if not "", is the absolute path of a directory that has the objects of the default
	// tenant's bucket as files. The console's query then reads those files instead of the bucket.
	LakeDir string
	// MaySleep says that the machine may be suspended, like a laptop. Waking looks like a forward
	// jump of the wall clock, so the log clock then follows such jumps at once.
	MaySleep bool
	// NoBallast is broker.Options.NoBallast.
	NoBallast bool
}

// Validate reports every problem.
func (o Options) Validate() error {
	var errs []error
	if o.Now == nil {
		errs = append(errs, errors.New("node: Now is required"))
	}
	if o.Fatal == nil {
		errs = append(errs, errors.New("node: Fatal is required"))
	}
	if o.Config.Cluster != nil && o.Restart == nil {
		errs = append(errs, errors.New("node: Restart is required in a cluster"))
	}
	if s := o.Config.Sink; s != nil && s.CrashAt != "never" && o.Abort == nil {
		errs = append(errs, errors.New("node: Abort is required with a crash point"))
	}
	return errors.Join(errs...)
}

// Node is a broker with its HTTP server and, optionally, the S3 sink.
type Node struct {
	opts      Options
	broker    *broker.Broker
	key       *encryption.Key // encrypts payloads at rest; nil if not configured
	sink      *sinkRunner     // nil if the sink is off
	monitor   *health.Monitor
	tls       *tls.Config // shared by all ports for clients; nil if TLS is off
	client    *httpPort   // the port for clients, which the setting PORT selects
	kafka     *port       // nil: the Kafka listener is off
	ports     []*port     // all ports for clients that are bound
	opened    bool
	ready     chan struct{} // closed once the log is replayed and the sinks are registered
	stopping  chan struct{} // closed by Close: long polls complete, /health returns 503
	serving   sync.WaitGroup
	closeOnce sync.Once
	closeErr  error

	proxy        *httpPort           // nil: the proxy is off
	controlPlane *controlplane.Store // nil: the proxy is off
	quotas       *quota.Limiter

	// These are nil unless the settings name a lake.
	history         sinkstate.History
	historyFailures func() []history.Failure
	closeHistory    func()
	roster          *roster.Keeper
	bucketClients   []*s3client.Client

	raftTLS      func() *tls.Config       // nil if TLS between nodes is off
	schemas      *schemaregistry.Registry // nil unless the Kafka listener decodes values
	verifier     *jwtauth.Verifier        // nil if JWT authentication is off
	certificates []*tlsfiles.Reloader     // of the ports with TLS
	portMetrics  *prometheus.Registry     // the failed authentications, certificates and decoded values of all ports
}

// New returns a node that is not open yet. It does no I/O.
func New(o Options) (*Node, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}

	if o.Rand == nil {
		o.Rand = rand.Reader
	}
	if o.Tune == nil {
		o.Tune = func(Tuning) {}
	}
	if o.DroppedLogLines == nil {
		o.DroppedLogLines = func() int64 { return 0 }
	}

	var key *encryption.Key
	if text := o.Config.EncryptionKey; text.Set() {
		var err error
		if key, err = encryption.ParseKey(text.Reveal()); err != nil {
			return nil, fmt.Errorf("parse encryption key: %w", err)
		}
	}

	return &Node{
		opts:        o,
		key:         key,
		ready:       make(chan struct{}),
		stopping:    make(chan struct{}),
		portMetrics: prometheus.NewRegistry(),
	}, nil
}

// Open binds the port, opens the broker, starts the sink and begins serving. It returns once the
// node accepts requests, or waits for its peers or the roster. After an error, nothing stays open.
func (n *Node) Open(ctx context.Context) error {
	if err := n.open(ctx); err != nil {
		return errors.Join(err, n.Close(ctx))
	}
	n.opened = true
	n.logStartup()
	return nil
}

// listenError wraps a listen error without repeating the address. If the port is in use, it names
// the setting to change.
func listenError(address, setting string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("listen on %s: address already in use: stop the other process, or set %s to another port",
			address, setting)
	}
	if op := (*net.OpError)(nil); errors.As(err, &op) {
		err = op.Err
	}
	return fmt.Errorf("listen on %s: %w", address, err)
}

func (n *Node) open(ctx context.Context) (err error) {
	for _, w := range n.opts.Config.Warnings {
		n.opts.Log.Warn().Str(logline.Component, "boot").Msg(w)
	}

	if err := n.openCertificates(); err != nil {
		return err
	}

	// Bind first, so that a port conflict is reported and /livez responds before the log is
	// replayed.
	if n.client, err = n.listen(n.opts.Config.Bind, n.opts.Config.Port, "PORT", n.connectionLimit()); err != nil {
		return err
	}
	if c := n.opts.Config.Proxy; c != nil {
		bind := cmp.Or(c.Bind, n.opts.Config.Bind)
		if n.proxy, err = n.listen(bind, c.Port, "QUEEN_PROXY_PORT", n.client.listener.limit); err != nil {
			return err
		}
	}
	if c := n.opts.Config.Kafka; c != nil {
		bind := cmp.Or(c.Bind, n.opts.Config.Bind)
		log := logline.Named(n.opts.Log, "kafka")
		if n.kafka, err = n.bind(bind, c.Port, "QUEEN_KAFKA_PORT", n.client.listener.limit, log); err != nil {
			return err
		}
		if err := n.openSchemaRegistry(); err != nil {
			return err
		}
	}

	if err := n.openBroker(ctx); err != nil {
		return err // the error names the directory, or the raft port
	}
	n.quotas = quota.NewLimiter(n.broker.State(), n.opts.Now)
	n.controlPlane = n.newControlPlane()
	if err := n.openRoster(); err != nil {
		return err
	}
	if n.opts.Config.Sink != nil {
		if n.sink, err = n.newSinkRunner(); err != nil {
			return err
		}
	}
	if err := n.openHistory(); err != nil {
		return err
	}
	n.openVerifier()
	n.monitor = n.newMonitor()

	security := n.apiSecurity()
	svc, err := n.newService()
	if err != nil {
		return err
	}
	handler, err := n.newHandler(svc, security)
	if err != nil {
		return err
	}

	if n.opts.Config.Cluster != nil {
		n.serving.Go(n.retryUntilReady)
	} else if err := n.registerSinks(ctx); err != nil {
		return err
	} else if err := n.becomeReady(ctx); errors.Is(err, roster.ErrWaiting) {
		n.serving.Go(n.retryUntilReady) // meanwhile, /health and the status say why
	} else if err != nil {
		return err
	}

	n.client.startup.Finish(handler)
	if n.proxy != nil {
		n.serveProxy(handler)
	}
	if n.kafka != nil {
		n.serveKafka(svc, security.Verify)
	}

	n.serving.Go(n.startSink)
	n.serving.Go(func() { n.monitor.Run(n.stopping) })
	return nil
}

// connectionLimit returns the maximum number of client connections per port. It warns if the open
// file limit is too low to be divided safely.
func (n *Node) connectionLimit() int {
	shares := fdlimit.Current()
	if shares.Limit < fdlimit.Min-1 { // Go raises the soft limit to one below the hard limit
		n.opts.Log.Warn().Str(logline.Component, "boot").Int("limit", shares.Limit).Int("wanted", fdlimit.Min).
			Msg("the open file limit is too low, the node may fail under load: raise it (ulimit -Hn, LimitNOFILE)")
	}

	ports := 1
	if n.opts.Config.Proxy != nil {
		ports++
	}
	if n.opts.Config.Kafka != nil {
		ports++
	}

	shares.ClientConns = max(1, shares.ClientConns/ports)
	if configured := n.opts.Config.Limits.Connections; configured > 0 {
		return min(configured, shares.ClientConns)
	}
	return shares.ClientConns
}

// startSink starts the sink once this node is ready, and then keeps the roster until the node stops.
func (n *Node) startSink() {
	select {
	case <-n.ready:
		n.sink.start()
		n.keepRoster()
	case <-n.stopping:
	}
}

// newService returns the service that all listeners share.
func (n *Node) newService() (*service.Service, error) {
	return service.New(service.Options{
		Broker:  n.broker,
		MaxBody: n.opts.Config.MaxBody,
		Memory:  n.opts.Memory,
		Now:     n.opts.Now,
		Rand:    n.opts.Rand,
		Key:     n.key,
		History: n.history,
		Log:     logline.Named(n.opts.Log, "api"),
		Stop:    n.stopping,
		Ready:   n.ready,

		Quotas:   n.quotas,
		QuotasOf: n.quotasOf,

		BodyMemory:    n.opts.Config.Limits.BodyMemory,
		MaxQueues:     n.opts.Config.Limits.Queues,
		MaxPartitions: n.opts.Config.Limits.Partitions,
		NoAutoCreate:  !n.opts.Config.AutoCreateQueues,
		MaxLongPolls:  n.client.listener.limit * 3 / 4,
	})
}

func (n *Node) newHandler(svc *service.Service, security api.Security) (*api.Handler, error) {
	o := api.Options{
		Service: svc,
		Broker:  n.broker,
		Members: n.broker.Node(),
		Backup:  n.broker.Backup,
		Version: Version,
		Waiting: n.describeRosterWait,
	}
	sinks := admin.Options{Broker: n.broker, Unregister: n.unregisterSink, Confirm: n.confirm}
	sinks.Unattended = n.monitor.UnattendedOutput
	if n.sink != nil {
		sinks.Sinks = n.sink.Manager
		o.Gatherers = []prometheus.Gatherer{n.sink}
	}
	o.Gatherers = append(o.Gatherers, n.monitor, n.processMetrics(), n.portMetrics)
	o.Security = security
	o.SubscriptionMode = n.opts.Config.SubscriptionMode
	o.Routes = mountedRoutes(sinks, console.New(n.monitor, n.opts.LakeDir))
	return api.New(o)
}

func mountedRoutes(sinks admin.Options, c *console.Console) []api.Route {
	return append(admin.Routes(sinks), c.Routes()...)
}

// Routes describes all routes of a node's client port. Their handlers belong to no node, so the
// list cannot be served.
func Routes() []api.Route { return append(api.Routes(), mountedRoutes(admin.Options{}, nil)...) }

func (n *Node) newMonitor() *health.Monitor {
	o := health.Options{
		Broker:  n.broker,
		Version: Version,
		Now:     n.opts.Now,
		Ready:   n.ready,
		Key:     n.key.Fingerprint(),
		Limits:  state.Counts{Queues: n.opts.Config.Limits.Queues, Partitions: n.opts.Config.Limits.Partitions},
		Pinned:  n.opts.Config.UpgradeInterval == 0,

		Settings:        n.opts.Config.SharedValues(),
		Certificates:    n.certificates,
		Schemas:         n.schemas,
		History:         n.history,
		HistoryFailures: n.historyFailures,
	}
	if n.sink != nil {
		o.Sinks = n.sink
	}
	if n.verifier != nil {
		o.JWKSProblem = n.verifier.Problem
	}
	if n.roster != nil {
		o.RosterProblem = n.roster.Problem
		o.RosterWait = n.roster.Waiting
		o.RosterOmissions = n.roster.Omissions
		o.WaitsForRoster = n.opts.Config.Sink.WaitForRoster
	}
	if c := n.opts.Config.Cluster; c != nil {
		o.Peers = c.Peers
	}
	// The stored sinks can be read even if this node has the proxy off.
	store := controlplane.NewStore(controlplane.Options{Broker: n.broker})
	o.PausedTenants = store.PausedTenants
	o.SinkOwner = store.SinkOwner
	return health.New(o)
}

// processMetrics returns the metrics of the Go runtime, the process and its log output.
func (n *Node) processMetrics() prometheus.Gatherer {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector())
	registry.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "queen_log_lines_dropped_total",
		Help: "Log lines that were dropped because writing to stderr blocked or failed.",
	}, func() float64 { return float64(n.opts.DroppedLogLines()) }))
	return withFixedStartTime(registry)
}

// logStartup logs where the node listens, where its data is, and what the sink does.
func (n *Node) logStartup() {
	log := logline.Named(n.opts.Log, "queen")
	dir, err := filepath.Abs(n.opts.Config.Dir)
	if err != nil {
		dir = n.opts.Config.Dir
	}

	log.Info().Str("url", n.URL()).Str("listen", n.Addr().String()).Str("version", Version).Msg(logline.Listening)
	n.logSecurity(log)
	log.Info().Str("dir", dir).Int("node", n.opts.Config.NodeID).Msg("using data directory")
	if n.proxy != nil {
		log.Info().Str("url", n.ProxyURL()).Stringer("listen", n.proxy.addr()).
			Bool("control_plane", n.opts.Config.Proxy.Token.Set()).Msg("the proxy is on")
	}
	n.logKafka()
	n.logCluster(log)
	if n.key != nil {
		log.Info().Str("key", n.key.String()).Msg("encryption at rest is on for queues with encryptionEnabled")
	}

	s := n.opts.Config.Sink
	if s == nil {
		log.Info().Msg("the S3 sink is off (QUEEN_S3_EMBEDDED=true starts it)")
		return
	}
	if !s.HasQueues() {
		log.Info().Msg("the S3 sink is on for tenants only (QUEEN_S3_QUEUES is not set)")
		return
	}

	event := log.Info()
	if s.All {
		event = event.Str("queues", "*")
	} else {
		event = event.Strs("queues", s.Spec().Queues)
	}
	event.Str("to", "s3://"+s.Bucket+"/"+s.Prefix).Str("endpoint", s.Endpoint).Msg("the S3 sink is on")
}

// Addr returns the address that the node listens on, with the port that the system picked if none
// was set.
func (n *Node) Addr() net.Addr { return n.client.addr() }

// URL returns where a client on this machine reaches the node.
func (n *Node) URL() string { return n.client.url() }

// Close shuts the node down. The node stops accepting connections, /health returns 503 and long
// polls complete. Concurrently, the sink drains and releases its sink leases, for at most
// QUEEN_S3_SHUTDOWN_GRACE_MS. Then the broker flushes and closes. If ctx ends first, remaining work
// is aborted without losing data. Close is idempotent.
func (n *Node) Close(ctx context.Context) error {
	n.closeOnce.Do(func() {
		close(n.stopping)
		waitForSinks := n.sink.drain(ctx)
		n.closeErr = n.stopServing(ctx)
		waitForSinks()
		for _, client := range n.bucketClients {
			client.Close()
		}

		if n.broker != nil {
			n.closeErr = errors.Join(n.closeErr, n.broker.Close())
		}
		if n.closeErr == nil && n.opened {
			log := logline.Named(n.opts.Log, "queen")
			log.Info().Msg("stopped")
		}
	})
	return n.closeErr
}

func (n *Node) stopServing(ctx context.Context) error {
	var group errgroup.Group
	for _, p := range n.ports {
		group.Go(func() error { return p.shutdown(ctx, logline.Named(n.opts.Log, "queen")) })
	}
	err := group.Wait()
	n.serving.Wait()
	if n.schemas != nil {
		n.schemas.Close()
	}
	if n.closeHistory != nil {
		n.closeHistory()
	}
	return err
}
