package groups

import (
	"cmp"
	"context"
	"slices"

	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// The lag of a group is not stored, but summed over its partitions. So Slowest compares only as many
// groups as have comparedPositions together, such as 200 groups in a queue with 1,000 partitions.
const (
	comparedPositions = 200_000
	minComparedGroups = 5
	maxComparedGroups = 1000
)

// ComparedGroups returns how many groups one request may compare in a queue with that many partitions.
func ComparedGroups(partitions int) int {
	return min(max(comparedPositions/max(partitions, 1), minComparedGroups), maxComparedGroups)
}

// SlowestGroup is the result of Reader.Slowest.
type SlowestGroup struct {
	Name string // "" if the queue has no Queen group
	// Oldest is the timestamp of the oldest message that any group has left. It is 0 unless several groups
	// have messages left.
	Oldest  record.Micros
	Partial bool // a group that was not compared may have a larger lag
}

// Slowest returns the Queen group of a queue that has the most messages left to complete. If there
// are too many groups to compare, it prefers those with the oldest messages.
//
// Slowest waits for turns, so the caller must not hold one.
func (r Reader) Slowest(ctx context.Context, queue record.QueueID) (slowest SlowestGroup, err error) {
	var backlogs []consume.Backlog
	var limit int
	err = r.State.Read(func(rd *state.Reader) error {
		if _, exists := rd.QueueByID(queue); !exists {
			return nil
		}

		limit = ComparedGroups(rd.PartitionCount(queue))
		for _, g := range rd.Consumers(queue).Groups() {
			slowest.Name = cmp.Or(slowest.Name, g.Name)
			if b, ok := g.OldestBacklog(); ok {
				backlogs = append(backlogs, b)
			}
		}
		return nil
	})
	if len(backlogs) == 0 {
		return slowest, err
	}
	if len(backlogs) == 1 {
		return SlowestGroup{Name: backlogs[0].Group}, nil
	}

	slices.SortStableFunc(backlogs, func(a, b consume.Backlog) int { return cmp.Compare(a.Since, b.Since) })
	largest := int64(-1)
	for _, b := range backlogs[:min(len(backlogs), limit)] {
		var lag int64
		err := r.State.ScanProgress(ctx, r.Turns, queue, b.Group, func(p state.Partition, at consume.Progress) error {
			if at.Head != 0 {
				lag += p.Lag(at.Next)
				slowest.Oldest = min(cmp.Or(slowest.Oldest, at.Head), at.Head)
			}
			return nil
		})
		if err != nil {
			return SlowestGroup{}, err
		}

		if lag > largest {
			slowest.Name = b.Group
			largest = lag
		}
	}
	slowest.Partial = len(backlogs) > limit
	return slowest, nil
}
