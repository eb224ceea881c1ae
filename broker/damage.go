package broker

import (
	"context"
	"time"

	"queen/broker/datadir/repair"
	"queen/broker/segment"
	"queen/stages/record"
)

const defaultScrubInterval = 24 * time.Hour

// newRepairer returns the repairer of this node. raft must have started.
func (b *Broker) newRepairer() *repair.Repairer {
	return &repair.Repairer{
		FS:        b.disk,
		Dir:       b.opts.Dir,
		NodeID:    b.opts.NodeID,
		Now:       b.opts.Now,
		Log:       b.opts.Log,
		State:     b.state,
		Segments:  b.segments,
		Node:      b.node,
		Damage:    b.damage,
		Clustered: b.opts.Cluster != nil,
		Suspended: b.suspension != nil,
		Ready:     b.ready,
		Running:   b.running,

		Propose:        b.Propose,
		NewestSnapshot: b.snapshots.newest.Load,
		LogHas:         b.logHas,
		WatchDiskWork:  b.watchDiskWork,
		TrialSnapshot:  b.trialSnapshot,
		NeedSnapshot:   b.needSnapshot,
		Restart:        b.restart,
	}
}

// HasDamage reports whether this node knows of a damaged file that is not repaired yet.
func (b *Broker) HasDamage() bool { return b.damage.Any() }

// repairForReader reports whether an append that a reader could not read is intact now. So a client does
// not notice the damage, unless the repair has to wait.
func (b *Broker) repairForReader(ctx context.Context, queue record.QueueID, ref record.Ref) bool {
	select {
	case <-b.started:
	default:
		return false
	}
	known := b.damage.Has(repair.SegmentPath(segment.ID{Queue: queue, Seg: ref.Seg})) // RepairLoop is trying already
	return !known && b.repairer.RepairAppend(ctx, queue, ref) == nil
}

// repairForApply returns once an append that apply needs is readable, or cannot become readable.
func (b *Broker) repairForApply(queue record.QueueID, h record.Header) error {
	if b.opts.Cluster == nil {
		return repair.ErrNoCopy
	}
	<-b.started // nothing is committed before raft has started
	return b.repairer.AwaitRepair(queue, h, b.opts.Stopping)
}
