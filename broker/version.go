package broker

import (
	"context"
	"fmt"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode"
)

// upgradeLogInterval is how often a leader logs why it cannot raise the cluster version.
const upgradeLogInterval = time.Minute

// maxUpgradeWait limits how long a command waits for the cluster version that it needs.
const maxUpgradeWait = 3 * time.Second

// upgradeLoop raises the cluster version, one step at a time, whenever this node leads and all
// members support the next version. It returns once the cluster has the highest version of this
// build.
func (b *Broker) upgradeLoop(ctx context.Context) {
	tick := time.NewTicker(b.opts.UpgradeInterval)
	defer tick.Stop()
	var logged time.Time
	for b.state.ClusterVersion() < command.MaxClusterVersion {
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

// raiseClusterVersion raises the cluster version as far as possible, if this node leads. After an
// error, next is the version that was not reached.
func (b *Broker) raiseClusterVersion(ctx context.Context) (next int, err error) {
	for next = b.state.ClusterVersion() + 1; next <= command.MaxClusterVersion && b.node.IsLeader(); next++ {
		if err := b.node.RaiseClusterVersion(ctx, next); err != nil {
			return next, err
		}
		b.opts.Log.Info().Int("version", next).Msg("cluster version raised")
	}
	return next, nil
}

// awaitClusterVersion waits briefly for a cluster version. A cluster that has just started needs
// some time to raise its version.
func (b *Broker) awaitClusterVersion(ctx context.Context, version int) {
	supported := func() bool { return b.state.ClusterVersion() >= version }
	if supported() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, min(3*b.opts.UpgradeInterval, maxUpgradeWait))
	defer cancel()
	_ = b.awaitState(ctx, supported) // checkClusterVersion reports the failure
}

// checkClusterVersion rejects a command that some member may not be able to apply.
func (b *Broker) checkClusterVersion(kind command.Kind, body []byte) error {
	need := command.ClusterVersionOf(kind, body)
	have := b.state.ClusterVersion()
	if need > have {
		return fmt.Errorf("%w (%v needs cluster version %d, the cluster has %d)",
			raftnode.ErrUnknownCommand, kind, need, have)
	}
	return nil
}
