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

// Positions returns, for each partition of a queue, the offset at which reading continues from the
// stamp at. That stamp must be in the past of the log clock.
func (l *log) Positions(ctx context.Context, queue record.QueueID, at record.Micros) ([]sinkapi.Position, error) {
	var out []sinkapi.Position
	var after record.PartitionID
	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		var page []state.Partition
		var view segment.View
		var seed [16]byte
		err := l.state.Read(func(r *state.Reader) error {
			if _, err := l.queue(r, queue); err != nil {
				return err
			}
			if out == nil {
				// allocated once: a slice that grows takes twice the memory for a while
				out = make([]sinkapi.Position, 0, r.PartitionCount(queue))
			}
			page, more = r.Partitions(queue, after, record.Beginning, namesAtOnce)
			view, seed = r.Segments(queue), r.Seed()
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("positions of queue %d: %w", queue, err)
		}
		for _, p := range page {
			after = p.ID
			if p.Created >= at { // the first record of a partition is stamped at its creation
				continue
			}
			offset, err := positionOf(view, p, at)
			if err != nil {
				return nil, fmt.Errorf("position of queue %d, partition %q: %w", queue, p.Name, err)
			}
			out = append(out, sinkapi.Position{
				Name:   p.Name,
				Offset: offset,
				ID:     state.UUIDBytes(seed, state.KindPartition, uint64(p.ID)),
			})
		}
	}
	slices.SortFunc(out, func(a, b sinkapi.Position) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// positionOf returns the offset of the first record stamped at or above at.
func positionOf(view segment.View, p state.Partition, at record.Micros) (int64, error) {
	if p.Last < at {
		return p.Next, nil
	}
	h, found, err := view.First(p.ID, at, p.Start)
	if err != nil || !found {
		return p.Next, err
	}
	return max(h.Base, p.Start), nil
}
