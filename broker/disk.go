package broker

import (
	"context"
	"fmt"

	"queen/broker/command"
	"queen/broker/raftnode"
)

const (
	diskCheckBytes = 1 << 20 // free space is checked each time Apply has written this many bytes
	// maxSpaceWait is how long a command waits for disk space. Two rounds of the flush loop are
	// enough to truncate the raft log.
	maxSpaceWait = 2 * flushInterval
)

// admit rejects commands that this node may not propose now, and claims disk space for the others.
// The caller calls release when the proposal has ended.
func (b *Broker) admit(ctx context.Context, kind command.Kind, body []byte) (release func(), err error) {
	if b.failure.Load() != nil {
		return nil, raftnode.ErrNoLeader
	}
	if err := b.state.CheckVersion(kind, body); err != nil {
		return nil, err
	}
	use, err := b.space.UseOf(b.state, kind, body)
	if err != nil { // a newer build may have forwarded the command
		return nil, fmt.Errorf("%w: %w", raftnode.ErrUnknownCommand, err)
	}
	return b.space.Claim(ctx, use, b.state.Written, b.hasSealedLog)
}

// hasSealedLog reports whether the raft log has a full file, which a snapshot would free. Without a
// full file, the log grows only into space that is already allocated.
func (b *Broker) hasSealedLog() bool {
	select {
	case <-b.ready:
		return b.node.LogBytes(0) >= lowSpaceSnapshotBytes
	default:
		return false
	}
}

// reportSpace returns this node's report for the other members. A suspended node sends no report.
// Such a node applies no entries, and must not block writes if its snapshot never fits.
func (b *Broker) reportSpace() (report raftnode.SpaceReport, ok bool) {
	// Read the index before the free space, so that the free space includes the effect of that
	// entry.
	applied := b.state.Applied()
	if b.suspension != nil {
		return report, false
	}
	b.space.Check()
	return raftnode.SpaceReport{Room: b.space.Room(), Applied: applied, Damaged: b.damage.Any()}, true
}
