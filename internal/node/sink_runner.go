package node

import (
	"context"
	"fmt"
	"sync"

	"github.com/rs/zerolog"

	"queen/internal/admin"
	"queen/internal/base/fdlimit"
	"queen/internal/base/logline"
	"queen/internal/config"
	"queen/internal/node/processors"
	"queen/internal/sink"
	"queen/internal/sink/table"
	"queen/stages/record"
)

// sinkRunner runs the sinks of a node. On a nil receiver, start and drain do nothing.
type sinkRunner struct {
	*sink.Manager
	opts     Options
	log      zerolog.Logger
	tuner    *tuner
	pushes   func() uint64
	override func() int // of the fetch concurrency; 0 if there is none

	once    sync.Once // drain also runs this Once, which prevents a later start
	abort   context.CancelFunc
	running sync.WaitGroup
}

// newSinkRunner connects the sinks to the broker, which must be open, and to the control plane.
func (n *Node) newSinkRunner() (*sinkRunner, error) {
	node, b := n.opts.Config.Sink, n.broker
	log := logline.Named(n.opts.Log, "queen-s3")
	r := &sinkRunner{
		opts:     n.opts,
		log:      log,
		tuner:    newTuner(n.opts.Tune, node.MemoryBytes),
		pushes:   b.State().Pushes,
		override: func() int { return admin.FetchConcurrencyOverride(b) },
		abort:    func() {},
	}
	shared := sink.NewShared(sink.SharedOptions{
		Memory:     node.MemoryBytes,
		Threads:    node.Threads,
		Held:       r.tuner.setHeld,
		Cores:      processors.Count(),
		Pushing:    r.tuner.pushing,
		Override:   r.override,
		Standalone: n.opts.Config.Cluster == nil,
	})

	connect := func(cfg *config.Sink) sink.Options {
		opts := sink.Options{
			Config:  cfg,
			Log:     b.Log(cfg.Tenant),
			Binder:  b.Binder(cfg.Tenant),
			Applied: b.LocalKV(cfg.Tenant),
			Queues:  b.Queues(cfg.Tenant, cfg.Name),
			Now:     n.opts.Now,
			Key:     n.key.Fingerprint().String(),
			Logger:  log,
			Rand:    n.opts.Rand,
			Abort:   n.opts.Abort,
			Shared:  shared,

			TenantPolicy:   *n.tenantPolicy(),
			ClusterVersion: func() int { return b.State().ClusterVersion() },
		}
		if cfg.Tenant == record.DefaultTenant {
			opts.Roster = n.roster
			opts.Erasures = table.Erasures{Log: b.LogEraser(cfg.Name), Dir: n.opts.Config.Dir, Room: b.SpareDisk}
		}
		return opts
	}

	var err error
	files := fdlimit.Current()
	r.Manager, err = sink.NewManager(sink.ManagerOptions{
		Config:      node,
		Connect:     connect,
		Tenants:     n.tenantSinks,
		Started:     n.controlPlane.SinkStarted, // never called if controlPlane is nil: there are no tenants
		MaxTenants:  files.TenantSinks,
		TenantConns: files.TenantConns,
		Logger:      log,
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// tenantSinks returns the sinks that the control plane wants to run. There are none while the cluster
// is unconfirmed, so that no inherited settings are left in memory when a copy has removed them.
func (n *Node) tenantSinks(ctx context.Context) (settings []sink.TenantSettings, err error) {
	isConfirmed := n.broker.State().Recovery().CheckConfirmed() == nil
	if n.controlPlane == nil || !isConfirmed {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	sinks, err := n.controlPlane.Sinks(ctx)
	for _, s := range sinks {
		settings = append(settings, sink.TenantSettings(s))
	}
	return settings, err
}

func (r *sinkRunner) start() {
	if r == nil {
		return
	}

	r.once.Do(func() {
		if override := r.override(); override != 0 {
			r.log.Warn().Int("override", override).Int("setting", r.opts.Config.Sink.FetchConcurrency).
				Msg("an override replaces QUEEN_S3_FETCH_CONCURRENCY on all nodes; " +
					"to use the setting, run `queen sink concurrency --clear`")
		}

		var ctx context.Context
		ctx, r.abort = context.WithCancel(context.Background())
		r.running.Go(func() { r.tuner.run(ctx, r.opts.Config.Sink.DiscoveryInterval, r.pushes) })
		r.running.Go(func() {
			defer r.abort()
			if err := r.Run(ctx); err != nil && ctx.Err() == nil {
				r.opts.Fatal(fmt.Errorf("S3 sink stopped unexpectedly: %w", err))
			}
		})
	})
}

// drain begins to drain the sinks, and returns a function that waits for them. After the grace
// period, or when ctx ends, the sinks are aborted. No data is lost: the next owner redoes each
// window from its intent.
func (r *sinkRunner) drain(ctx context.Context) (wait func()) {
	if r == nil {
		return func() {}
	}
	r.once.Do(func() {})
	r.Stop()
	stop := context.AfterFunc(ctx, r.abort)
	return func() {
		r.running.Wait()
		stop()
	}
}
