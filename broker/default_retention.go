package broker

import (
	"context"
	"errors"

	"queen/broker/command"
	"queen/broker/state"
)

// SetDefaultRetention sets the retention of the queues that are created from now on, on any node.
// It proposes nothing if neither the cluster nor the caller has a default.
//
// A node calls SetDefaultRetention once, before it accepts requests. So the node that started last
// decides, and nodes with different settings do not take turns at changing the default.
func (b *Broker) SetDefaultRetention(ctx context.Context, want state.DefaultRetention) error {
	var none, have state.DefaultRetention
	read := func(r *state.Reader) (err error) {
		have, err = r.DefaultRetention()
		return err
	}
	if err := b.state.Read(read); err != nil || (want == none && have == none) {
		return err
	}
	if err := b.barrier(ctx); err != nil {
		return err
	}
	if err := b.state.Read(read); err != nil {
		return err
	}
	if have != want {
		b.opts.Log.Warn().Int64("seconds", want.Seconds).Int64("bytes", want.Bytes).
			Int64("old_seconds", have.Seconds).Int64("old_bytes", have.Bytes).
			Msg("changing the default retention of new queues")
		if _, err := b.Propose(ctx, command.KindKV, want.Command().Append(nil)); err != nil {
			return err
		}
	}
	if want == none {
		return nil
	}
	return b.awaitDefaultRetention(ctx)
}

// awaitDefaultRetention waits for the cluster version that the default retention needs. A new
// cluster starts at version 1, and its first queue has to get the default too. So in a new cluster,
// a version that stays too low is an error. Any other cluster only gets a warning, because a node
// has to become ready during a rolling upgrade.
func (b *Broker) awaitDefaultRetention(ctx context.Context) error {
	isNew := false
	err := b.state.Read(func(r *state.Reader) error {
		isNew = b.state.ClusterVersion() == command.MinClusterVersion && r.Counts().Queues == 0
		return nil
	})
	if err != nil {
		return err
	}
	mustUpgrade := isNew && b.opts.UpgradeInterval > 0
	if mustUpgrade {
		_, _ = b.raiseClusterVersion(ctx) // the upgrade loop logs why this fails
	}
	b.awaitClusterVersion(ctx, command.LifecycleVersion)
	switch version := b.state.ClusterVersion(); {
	case version >= command.LifecycleVersion:
	case mustUpgrade:
		return errors.New("a new cluster can use a default retention only once all its members have started")
	default:
		b.opts.Log.Warn().Int("version", version).Int("needed", command.LifecycleVersion).
			Msg("new queues get no default retention until the cluster version is raised: " +
				"upgrade all nodes, and unset QUEEN_RAFT_CLUSTER_VERSION_MS")
	}
	return nil
}
