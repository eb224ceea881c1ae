package state

import (
	"context"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// SeekPreview is what a seek would do.
type SeekPreview struct {
	GroupResult       // what applying the seek would return
	Skipped     int64 // messages that the group would move forward over
	Repeated    int64 // messages that the group would move back over

	// RemovedBefore is not 0 if retention has removed the target of the seek (Reader.RemovedSince).
	// Oldest is then the timestamp of the queue's oldest record, or 0 if the queue is empty.
	RemovedBefore, Oldest record.Micros
}

// PreviewSeek counts the messages between a group's position and the target of a seek.
//
// Applying a seek visits no partition, so it cannot count. PreviewSeek takes up to two searches in
// the index per partition, and reads in pages, each of which waits for the tenant's turn (InTurn).
// Pushes and acks go on meanwhile, so the counts are exact only for a queue that is idle.
func (s *State) PreviewSeek(ctx context.Context, seek command.Group) (out SeekPreview, err error) {
	var id record.QueueID
	var page progressPage
	var end record.PartitionID
	var view segment.View
	err = s.Read(func(rd *Reader) error {
		q := s.findQueue(seek.Tenant, seek.Queue)
		if q == nil || q.consumers.Group(seek.Group) == nil {
			return nil
		}

		id = q.config.ID
		if seek.Partition == "" {
			end = record.PartitionID(s.meta.nextPartition)
		} else if p := q.byName[seek.Partition]; p != nil {
			page.next = p.ID
			end = p.ID + 1
		} else {
			return nil
		}

		out.GroupResult = GroupResult{Found: true, Partitions: q.searchPartition(end) - q.searchPartition(page.next)}
		if seek.To != consume.FromNow {
			out.RemovedBefore = rd.RemovedSince(id, seek.To)
			view = rd.Segments(id)
		}
		return nil
	})

	if err == nil && out.RemovedBefore != 0 {
		err = s.InTurn(ctx, seek.Tenant, func() (err error) {
			out.Oldest, _, err = view.OldestTimestamp(out.RemovedBefore)
			return err
		})
	}

	for more := out.Found; more && err == nil; more = len(page.positions) == progressPageSize {
		err = s.InTurn(ctx, seek.Tenant, func() error {
			if err := page.readNext(s, id, seek.Group, end); err != nil {
				return err
			}
			for _, p := range page.positions {
				target, err := seekTarget(page.view, p.partition, seek.To)
				if err != nil {
					return err
				}
				out.Skipped += max(target-p.progress.Next, 0)
				out.Repeated += max(p.progress.Next-target, 0)
			}
			return nil
		})
	}
	return out, err
}

// seekTarget returns the offset at which a group continues in a partition after a seek.
func seekTarget(view segment.View, p Partition, to record.Micros) (int64, error) {
	switch {
	case to == consume.FromNow || to > p.Last || p.Start == p.Next:
		return p.Next, nil
	case to <= p.Created:
		return p.Start, nil
	}
	h, ok, err := view.First(p.ID, to, p.Start)
	if !ok {
		return p.Next, err
	}
	return max(h.Base, p.Start), nil
}
