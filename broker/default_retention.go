package broker

import (
	"context"
	"time"

	"queen/broker/command"
	"queen/broker/state"
)

// defaultRetentionInterval is how often the leader of a cluster calls SyncDefaultRetention.
const defaultRetentionInterval = 10 * time.Second

// SyncDefaultRetention stores the Options.DefaultRetention that a majority of the voters has, as the
// retention of the queues that are created from now on. This node's own value counts only as the vote
// of a voter. If the voters that respond within a second have no such majority, the stored default
// stays, and that is no error.
//
// A node calls SyncDefaultRetention once it is Ready, and before it accepts requests.
func (b *Broker) SyncDefaultRetention(ctx context.Context) error {
	agreed, found := b.node.MajorityRetention(ctx)
	if !found {
		return nil
	}
	want := state.DefaultRetention(agreed)
	var have state.DefaultRetention
	err := b.state.Read(func(r *state.Reader) (err error) {
		have, err = r.DefaultRetention()
		return err
	})
	if err != nil || have == want {
		return err
	}
	b.opts.Log.Warn().Int64("seconds", want.Seconds).Int64("bytes", want.Bytes).
		Int64("old_seconds", have.Seconds).Int64("old_bytes", have.Bytes).
		Msg("changing the default retention of new queues")
	_, err = b.Propose(ctx, command.KindKV, want.Command().Append(nil))
	return err
}

// defaultRetentionLoop finds a majority that no starting node has seen, because a voter did not
// respond then, or because the voters have changed since.
func (b *Broker) defaultRetentionLoop(ctx context.Context) {
	select {
	case <-b.Ready():
	case <-ctx.Done():
		return
	}
	for {
		select {
		case <-time.After(defaultRetentionInterval):
		case <-ctx.Done():
			return
		}
		if b.node.IsLeader() {
			_ = b.SyncDefaultRetention(ctx) // the next round tries again
		}
	}
}
