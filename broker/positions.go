package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
)

// Positions returns, for each partition of a queue, the offset at which reading resumes from time
// at, which must not be ahead of the log clock.
func (l *tenantLog) Positions(ctx context.Context, queue record.QueueID, at record.Micros) ([]sinkapi.Position, error) {
	var out []sinkapi.Position
	var after record.PartitionID
	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		var page []state.Partition
		var view segment.View
		var clusterID [16]byte
		err := l.state.Read(func(r *state.Reader) error {
			if _, err := l.lookupQueue(r, queue); err != nil {
				return err
			}
			if out == nil {
				// Allocate once: a growing slice temporarily takes twice the memory.
				out = make([]sinkapi.Position, 0, r.PartitionCount(queue))
			}
			page, more = r.Partitions(queue, after, record.Beginning, partitionsPerLock)
			view = r.Segments(queue)
			clusterID = r.Seed()
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("positions of queue %d: %w", queue, err)
		}
		for _, p := range page {
			after = p.ID
			if p.Created >= at { // a partition's first record has its creation time
				continue
			}
			offset, err := offsetAt(view, p, at)
			if err != nil {
				return nil, fmt.Errorf("position of queue %d, partition %q: %w", queue, p.Name, err)
			}
			out = append(out, sinkapi.Position{
				Name:   p.Name,
				Offset: offset,
				ID:     state.UUIDBytes(clusterID, state.KindPartition, uint64(p.ID)),
			})
		}
	}
	slices.SortFunc(out, func(a, b sinkapi.Position) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// offsetAt returns the offset of the first record with a timestamp >= at.
func offsetAt(view segment.View, p state.Partition, at record.Micros) (int64, error) {
	if p.Last < at {
		return p.Next, nil
	}
	h, found, err := view.First(p.ID, at, p.Start)
	if err != nil || !found {
		return p.Next, err
	}
	return max(h.Base, p.Start), nil
}
