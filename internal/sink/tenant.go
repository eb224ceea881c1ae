package sink

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"queen/internal/base/retry"
	"queen/internal/base/secret"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Before new settings replace working settings, they must pass a trial: writing a probe object to
// their bucket within trialTimeout. A trial that fails is repeated with a backoff, because a new
// key or bucket may take a while to become valid.
const (
	trialTimeout    = 10 * time.Second
	firstTrialDelay = time.Second
	maxTrialDelay   = 30 * time.Second
)

// TenantSettings describe the sink of a tenant, as the control plane stores it.
type TenantSettings struct {
	Cluster   string
	Tenant    record.TenantID
	Config    []byte // see config.Sink.ForTenant
	SecretKey secret.String
	UpdatedAt int64 // microseconds since the epoch; changes with every write
	Err       error // why this node cannot read the settings
}

// tenantSink keeps one tenant's sink in line with its settings.
//
// Invariants:
//   - At most one sink of the tenant runs: the next sink starts when the previous sink has drained.
//   - A running sink is replaced only by a sink that has access to its bucket, so a mistake in new
//     settings does not stop mirroring.
type tenantSink struct {
	// opts is nil for the default tenant's sink. The settings of that sink come from the
	// environment and never change, so run is not called for it.
	opts  *ManagerOptions
	ended atomic.Bool // the method run has returned

	mu         sync.Mutex
	settings   TenantSettings // the latest
	removed    bool
	supersede  context.CancelFunc // tells run that the field settings or removed has changed; may be nil
	supervisor *Supervisor        // nil until the first sink starts
	problem    string             // why the latest settings are not in use
	uncovered  bool               // the latest settings select a queue that the running sink does not
}

func (t *tenantSink) update(settings TenantSettings) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if settings.UpdatedAt != t.settings.UpdatedAt && t.supersede != nil {
		t.supersede()
	}
	t.settings = settings
}

func (t *tenantSink) remove() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removed = true
	if t.supersede != nil {
		t.supersede()
	}
}

// run applies each version of the settings until the tenant is removed or ctx ends. slots limits
// how many tenants have a sink. The tenant takes a slot when its first sink starts, and keeps the
// slot until run returns.
func (t *tenantSink) run(ctx context.Context, fail context.CancelCauseFunc, slots *semaphore.Weighted) {
	defer t.ended.Store(true)
	drain := func() {}
	defer func() {
		drain()
		if t.current() != nil {
			slots.Release(1)
		}
	}()

	for {
		t.mu.Lock()
		if t.removed || ctx.Err() != nil {
			t.mu.Unlock()
			return
		}
		settings := t.settings
		var latest context.Context // ends when these settings are superseded
		latest, t.supersede = context.WithCancel(ctx)
		t.mu.Unlock()

		if next := t.prepare(latest, settings); next != nil && t.ensureSlot(latest, slots) {
			drain()
			t.mu.Lock()
			t.supervisor = next
			t.problem = ""
			t.uncovered = false
			t.mu.Unlock()
			drain = next.start(ctx, fail)
			t.announce(latest, next, settings.UpdatedAt)
		}
		<-latest.Done()
	}
}

// announce calls ManagerOptions.Started once the sink has reached its bucket. It repeats the call
// until Started succeeds or ctx ends.
//
// announce waits for the bucket because a running sink does not prove that its settings work. A
// node that has just restarted runs the latest settings without a trial. If those settings are
// wrong, the other nodes still need the previous settings.
func (t *tenantSink) announce(ctx context.Context, sink *Supervisor, updatedAt int64) {
	for t.opts.Started != nil && retry.Sleep(ctx, reconcileInterval) == nil {
		if sink.current().reachedBucket.Load() && t.opts.Started(ctx, sink.opts.Config, updatedAt) == nil {
			return
		}
	}
}

// ensureSlot returns false if ctx ends before the tenant has a slot.
func (t *tenantSink) ensureSlot(ctx context.Context, slots *semaphore.Weighted) bool {
	if t.current() != nil || slots.TryAcquire(1) {
		return true
	}
	t.reportProblem(fmt.Errorf("the open file limit of this node allows only %d tenants' sinks: raise it (ulimit -Hn)",
		t.opts.MaxTenants), nil)
	return slots.Acquire(ctx, 1) == nil
}

// prepare returns a sink that may replace the current sink. It returns nil if the settings are
// invalid, or if ctx ends before they work.
func (t *tenantSink) prepare(ctx context.Context, settings TenantSettings) *Supervisor {
	previous := t.current()
	next, err := t.build(settings)
	if err != nil {
		t.reportProblem(err, nil)
		return nil
	}
	if previous == nil || !previous.current().reachedBucket.Load() {
		return next // there is no working sink to protect, so skip the trial
	}

	out := next.current().output
	defer out.client.Close()
	backoff := retry.Backoff{First: firstTrialDelay, Max: maxTrialDelay}
	for n := 0; ; n++ {
		trial, cancel := context.WithTimeoutCause(ctx, trialTimeout, fmt.Errorf("no success within %v", trialTimeout))
		err := out.client.Check(trial, out.cfg.Prefix)
		cancel()
		if err == nil {
			break
		}
		if ctx.Err() == nil {
			t.reportProblem(err, out.cfg)
		}
		if retry.Sleep(ctx, backoff.Delay(n)) != nil {
			return nil
		}
	}

	// Give the new keys to the old sink. Its own keys may be revoked already, and it still has to
	// finish its windows during the drain.
	if old := previous.current().output; old.cfg.Endpoint == out.cfg.Endpoint && old.cfg.Bucket == out.cfg.Bucket {
		old.client.SetKeys(out.cfg.AccessKey, out.cfg.SecretKey)
	}
	return next
}

func (t *tenantSink) build(settings TenantSettings) (*Supervisor, error) {
	if settings.Err != nil {
		return nil, settings.Err
	}
	cfg, err := t.opts.Config.ForTenant(settings.Tenant, settings.Config, settings.SecretKey)
	if err != nil {
		return nil, err
	}
	opts := t.opts.Connect(cfg)
	opts.MaxConns = t.opts.TenantConns
	return NewSupervisor(opts)
}

// reportProblem records why the latest settings are not in use. wanted is the parsed form of these
// settings, or nil if they are invalid.
func (t *tenantSink) reportProblem(err error, wanted *config.Sink) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.supervisor != nil {
		err = fmt.Errorf("the new settings are unusable, so the previous ones stay in use: %w", err)
		t.uncovered = wanted != nil && !coversQueues(t.supervisor.opts.Config, wanted)
	}
	t.problem = fmt.Sprintf("%.512s", err.Error())
	t.opts.Logger.Error().Stringer("tenant", t.settings.Tenant).Str("cluster", t.settings.Cluster).AnErr("why", err).
		Msg("cannot apply the settings of a tenant's sink")
}

// coversQueues reports whether running selects every queue that wanted does.
func coversQueues(running, wanted *config.Sink) bool {
	selectors := sinkstate.Selectors(running.Spec())
	isNew := func(selector string) bool { return !sinkstate.AnyIncludes(selectors, selector) }
	return !slices.ContainsFunc(sinkstate.Selectors(wanted.Spec()), isNew)
}

// current returns the sink, or nil.
func (t *tenantSink) current() *Supervisor {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.supervisor
}

func (t *tenantSink) report() status.SinkReport {
	t.mu.Lock()
	supervisor, settings, problem, uncovered := t.supervisor, t.settings, t.problem, t.uncovered
	t.mu.Unlock()

	report := status.SinkReport{Tenant: settings.Tenant, Phase: status.PhaseStarting, Queues: []status.QueueReport{}}
	if supervisor != nil {
		report = supervisor.Status().Sinks[0]
	} else if problem != "" {
		report.Phase = status.PhaseError
		report.Health.Reason = status.ReasonSettings
	}

	if uncovered && report.Health.OK {
		report.OK = false
		report.Health = status.Health{Reason: status.ReasonSettings}
	}
	if t.opts != nil {
		report.Source = "cp"
		report.Cluster = status.NullString(settings.Cluster)
		report.Error = cmp.Or(status.NullString(problem), report.Error)
	}
	return report
}

func (t *tenantSink) metrics() prometheus.Gatherer {
	t.mu.Lock()
	defer t.mu.Unlock()
	var sink prometheus.Gatherer
	if t.supervisor != nil {
		sink = t.supervisor.Registry()
	}
	if t.opts == nil {
		return sink
	}
	return status.TenantMetrics(t.settings.Tenant, sink, t.problem == "", !t.uncovered)
}
