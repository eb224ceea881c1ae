package broker

import (
	"context"
	"time"

	"queen/internal/base/retry"
)

const (
	// upgradeLogInterval is how often a leader logs why it cannot raise the cluster version.
	upgradeLogInterval = time.Minute
	// upgradeWait is three times the default of Options.UpgradeInterval.
	upgradeWait = 3 * time.Second
)

// upgradeLoop raises the cluster version, one step at a time, whenever this node leads and all
// members support the next version. It returns once the cluster has the highest version of this
// build.
func (b *Broker) upgradeLoop(ctx context.Context) {
	tick := time.NewTicker(b.opts.UpgradeInterval)
	defer tick.Stop()

	var logged time.Time
	for b.state.ClusterVersion() < b.opts.maxClusterVersion {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}

		next, err := b.raiseClusterVersion(ctx)
		now := b.opts.Now()
		if err != nil && ctx.Err() == nil && now.Sub(logged) >= upgradeLogInterval {
			logged = now
			b.opts.Log.Info().Int("version", next).AnErr("why", err).
				Msg("waiting for all members to support the next cluster version")
		}
	}
}

// awaitVersion gives the cluster time to reach a version. It gives up after upgradeWait, because the other
// nodes may be upgraded only once this one is ready.
func (b *Broker) awaitVersion(ctx context.Context, version int) {
	ctx, cancel := context.WithTimeout(ctx, upgradeWait)
	defer cancel()
	for b.opts.UpgradeInterval > 0 && b.state.ClusterVersion() < version {
		if retry.Sleep(ctx, upgradeWait/100) != nil {
			return
		}
	}
}

// warnIfPinned reminds the operator of a pin that keeps features of this build off.
func (b *Broker) warnIfPinned(ctx context.Context) {
	select {
	case <-b.ready: // until then, the state may lack the command that has set the version
	case <-ctx.Done():
		return
	}
	if version := b.state.ClusterVersion(); version < b.opts.maxClusterVersion {
		b.opts.Log.Warn().Int("version", version).Int("supported", b.opts.maxClusterVersion).
			Msg("the cluster version is pinned: to finish the upgrade, unset QUEEN_RAFT_CLUSTER_VERSION_MS")
	}
}

// raiseClusterVersion raises the cluster version as far as possible, if this node leads. After an
// error, next is the version that was not reached.
func (b *Broker) raiseClusterVersion(ctx context.Context) (next int, err error) {
	for next = b.state.ClusterVersion() + 1; next <= b.opts.maxClusterVersion && b.node.IsLeader(); next++ {
		if err := b.node.RaiseClusterVersion(ctx, next); err != nil {
			return next, err
		}
		b.opts.Log.Info().Int("version", next).Msg("cluster version raised")
	}
	return next, nil
}
