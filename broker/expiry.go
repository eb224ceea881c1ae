package broker

import (
	"context"
	"time"

	"queen/broker/command"
	"queen/broker/state"
)

// expiryInterval is the pause after all expired KV entries were removed. Nobody can read an expired
// entry, so the pause only delays freeing disk space.
const expiryInterval = time.Second

// expiryLoop proposes expire commands while this node leads. As long as expired KV entries are
// left, it proposes the next command without a pause.
func (b *Broker) expiryLoop(ctx context.Context) {
	var cursor state.ExpiryCursor
	for ctx.Err() == nil {
		if b.node.IsLeader() && b.removeExpired(ctx, &cursor) {
			continue
		}
		select {
		case <-time.After(expiryInterval):
		case <-ctx.Done():
		}
	}
}

// removeExpired removes some expired KV entries, and reports whether to continue at once.
func (b *Broker) removeExpired(ctx context.Context, cursor *state.ExpiryCursor) bool {
	expire, more, err := b.state.PrepareExpire(cursor)
	if err != nil {
		return false
	}
	if len(expire.Documents) > 0 && !b.proposeIfLeader(ctx, command.KindExpire, expire.Append(nil)) {
		return false
	}
	return more
}
