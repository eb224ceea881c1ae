package sink

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/rs/zerolog"
	"golang.org/x/sync/semaphore"

	"queen/broker/protocol"
	"queen/internal/base/retry"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/stages/record"
	"queen/upload/s3client"
)

// reconcileInterval is how often a Manager reads the tenants' settings. The documentation promises
// that a change takes effect within five seconds.
const reconcileInterval = time.Second

// ManagerOptions configure a Manager.
type ManagerOptions struct {
	// Config has the node-wide settings. If Config selects any queues, it also describes the
	// default tenant's sink.
	Config *config.Sink
	// Connect returns the Options for a sink with the given settings. Options.Shared must be the
	// same in every result.
	Connect func(*config.Sink) Options
	// Tenants returns the settings of the sinks that should run now, at most one per tenant. The
	// default tenant's sink is not among them.
	Tenants func(context.Context) ([]TenantSettings, error)
	// Started, if set, is called when a tenant's sink has reached its bucket. The call is repeated
	// until it returns nil. updatedAt identifies the TenantSettings that cfg was made from.
	Started func(ctx context.Context, cfg *config.Sink, updatedAt int64) error
	// MaxTenants limits how many sinks from Tenants may run, and TenantConns limits the connections
	// of each such sink. Without these limits, the broker could run out of file descriptors and
	// exit.
	MaxTenants, TenantConns int
	Logger                  zerolog.Logger
}

// Manager runs all sinks of a node, one per tenant. Each tenant has its own goroutine, so a slow
// probe or drain delays no other tenant.
type Manager struct {
	opts     ManagerOptions
	stopping <-chan struct{}
	stop     func()

	mu      sync.Mutex
	tenants map[record.TenantID]*tenantSink
	readErr error // of the last call of Tenants
	phase   status.Phase
}

// NewManager validates the default tenant's sink, if there is one. It opens nothing.
func NewManager(opts ManagerOptions) (*Manager, error) {
	m := &Manager{opts: opts, tenants: map[record.TenantID]*tenantSink{}, phase: status.PhaseStarting}
	m.stopping, m.stop = newLatch()
	if cfg := opts.Config; cfg.HasQueues() {
		supervisor, err := NewSupervisor(opts.Connect(cfg))
		if err != nil {
			return nil, err
		}
		m.tenants[cfg.Tenant] = &tenantSink{settings: TenantSettings{Tenant: cfg.Tenant}, supervisor: supervisor}
	}
	return m, nil
}

// Run runs the sinks until Stop has drained them, and then returns nil. If ctx ends first, Run
// aborts the sinks and returns the cause. Any other error means that the process must exit.
func (m *Manager) Run(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	var running sync.WaitGroup
	slots := semaphore.NewWeighted(int64(m.opts.MaxTenants))
	if supervisor := m.supervisor(m.opts.Config.Tenant); supervisor != nil {
		drain := supervisor.start(ctx, fail)
		running.Go(func() {
			<-m.stopping
			drain()
		})
	}

	defer context.AfterFunc(ctx, m.stop)()
	m.setPhase(status.PhaseRunning)
	for stopped := false; !stopped; {
		for _, t := range m.reconcile(ctx) {
			running.Go(func() { t.run(ctx, fail, slots) })
		}
		select {
		case <-time.After(reconcileInterval):
		case <-m.stopping:
			stopped = true
		}
	}

	for _, t := range m.list(record.NoTenant) {
		t.remove()
	}
	running.Wait()
	m.setPhase(status.PhaseStopped)
	return context.Cause(ctx)
}

// Stop begins to drain all sinks (see Sink.Drain). Run returns when that is done.
func (m *Manager) Stop() { m.stop() }

// reconcile reads the current settings, passes them to each tenant's sink, and returns the sinks
// that are new. If a removed tenant comes back while its sink still drains, a later call starts the
// new sink. If the read fails, nothing changes.
func (m *Manager) reconcile(ctx context.Context) (added []*tenantSink) {
	wanted, err := m.opts.Tenants(ctx)

	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil && m.readErr == nil && ctx.Err() == nil {
		m.opts.Logger.Warn().Err(err).Msg("cannot read the tenants' sinks, retrying")
	}
	if m.readErr = err; err != nil {
		return nil
	}

	maps.DeleteFunc(m.tenants, func(_ record.TenantID, t *tenantSink) bool { return t.ended.Load() })
	unwanted := maps.Clone(m.tenants)
	for _, settings := range wanted {
		delete(unwanted, settings.Tenant)
		if t := m.tenants[settings.Tenant]; t != nil {
			t.update(settings)
			continue
		}
		t := &tenantSink{opts: &m.opts, settings: settings}
		m.tenants[settings.Tenant] = t
		added = append(added, t)
	}

	delete(unwanted, m.opts.Config.Tenant)
	for _, t := range unwanted {
		t.remove()
	}
	return added
}

func (m *Manager) setPhase(phase status.Phase) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.phase = phase
}

// list returns the sink of a tenant. If tenant is zero, it returns all sinks, sorted by tenant.
func (m *Manager) list(tenant record.TenantID) (list []*tenantSink) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range slices.SortedFunc(maps.Keys(m.tenants), record.TenantID.Compare) {
		if tenant == record.NoTenant || tenant == id {
			list = append(list, m.tenants[id])
		}
	}
	return list
}

// supervisor returns the sink of a tenant, or nil.
func (m *Manager) supervisor(tenant record.TenantID) *Supervisor {
	m.mu.Lock()
	defer m.mu.Unlock()
	if t := m.tenants[tenant]; t != nil {
		return t.current()
	}
	return nil
}

// CountRequest adds a request of another client to the metrics of a tenant's sink, if it has one.
func (m *Manager) CountRequest(tenant record.TenantID, op s3client.Op, code int) {
	if supervisor := m.supervisor(tenant); supervisor != nil {
		supervisor.current().reporter.CountRequest(string(op), code)
	}
}

// Bucket returns the settings and the S3 client of a tenant's sink, or nil if it has none.
func (m *Manager) Bucket(tenant record.TenantID) (*config.Sink, *s3client.Client) {
	if supervisor := m.supervisor(tenant); supervisor != nil {
		return supervisor.opts.Config, supervisor.current().output.client
	}
	return nil, nil
}

// ConcurrencyWith returns the fetch concurrency that an override gives on this node, or nil if the node
// runs no sink. The memory of a worker depends on the format, so the result is that of the sink which gets
// the most workers.
func (m *Manager) ConcurrencyWith(override int) (highest *protocol.NodeConcurrency) {
	for _, t := range m.list(record.NoTenant) {
		supervisor := t.current()
		if supervisor == nil {
			continue
		}

		out := supervisor.current().output
		c := out.shared.concurrencyWith(out.cfg, out.format, override)
		if highest == nil || c.Effective > highest.Effective {
			highest = &c
		}
	}
	return highest
}

// Resume calls Sink.Resume of a tenant's sink.
func (m *Manager) Resume(
	ctx context.Context, tenant record.TenantID, req protocol.ResumeRequest,
) (protocol.ResumeResponse, error) {
	supervisor := m.supervisor(tenant)
	// A resume usually follows the confirmation of the cluster, so the sink may be about to start.
	if supervisor == nil && retry.Sleep(ctx, 2*reconcileInterval) == nil {
		supervisor = m.supervisor(tenant)
	}
	if supervisor == nil {
		return protocol.ResumeResponse{},
			fmt.Errorf("this node runs no sink for tenant %s: GET /status lists the tenants that have one", tenant)
	}
	return supervisor.awaitCurrent(ctx).Resume(ctx, req)
}

// Status returns the `s3` object of GET /status for one tenant. If tenant is zero, it returns the
// operator's view, which has all sinks.
func (m *Manager) Status(tenant record.TenantID) status.Report {
	m.mu.Lock()
	report := status.Report{
		Mode:    status.Mode,
		Phase:   m.phase,
		Sinks:   []status.SinkReport{},
		Threads: m.opts.Config.Threads,
	}
	if m.readErr != nil && tenant == record.NoTenant {
		report.ControlPlane.Error = status.NullString(m.readErr.Error())
	}
	m.mu.Unlock()

	for _, t := range m.list(tenant) {
		report.Sinks = append(report.Sinks, t.report())
	}
	return report
}

// Gather implements prometheus.Gatherer with the metrics of all sinks.
func (m *Manager) Gather() ([]*dto.MetricFamily, error) {
	var sinks []prometheus.Gatherer
	for _, t := range m.list(record.NoTenant) {
		sinks = append(sinks, t.metrics())
	}
	return status.Merge(sinks...)
}
