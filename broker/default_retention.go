package broker

import (
	"context"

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
	if have == want {
		return nil
	}
	b.opts.Log.Warn().Int64("seconds", want.Seconds).Int64("bytes", want.Bytes).
		Int64("old_seconds", have.Seconds).Int64("old_bytes", have.Bytes).
		Msg("changing the default retention of new queues")
	_, err := b.Propose(ctx, command.KindKV, want.Command().Append(nil))
	return err
}
