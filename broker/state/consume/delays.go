package consume

import (
	"cmp"
	"maps"
	"slices"
)

// EndDelays makes the delayed partitions ready, so that the next pop checks them against the
// changed Rules. Ending a delay takes a write, so EndDelays ends at most limit delays.
// Coordinator.Wake later ends the delays of the remaining groups.
func (q *Queue) EndDelays(tx Tx, limit int) error {
	for _, g := range q.groups {
		if len(g.delays.cursors) > limit {
			g.setWakeBelow(q.source.NumPartitions())
			if err := g.save(tx); err != nil {
				return err
			}
			continue
		}

		limit -= len(g.delays.cursors)
		for len(g.delays.cursors) > 0 {
			if err := g.delays.cursors[0].endDelay(tx); err != nil {
				return err
			}
		}
	}
	return nil
}

func (g *Group) setWakeBelow(index int) {
	g.wakeBelow = index
	if index > 0 {
		g.queue.coordinator.waking[g] = true
	} else {
		delete(g.queue.coordinator.waking, g)
	}
}

// IsWaking reports whether Wake has anything to do.
func (co *Coordinator) IsWaking() bool { return len(co.waking) > 0 }

// Wake continues EndDelays for up to limit partitions. The group with the fewest partitions left
// goes first, so that a large queue does not hold up a small queue.
func (co *Coordinator) Wake(tx Tx, limit int) error {
	groups := slices.SortedFunc(maps.Keys(co.waking), func(a, b *Group) int {
		return cmp.Or(cmp.Compare(a.wakeBelow, b.wakeBelow), cmp.Compare(a.Created, b.Created))
	})
	for i := 0; i < len(groups) && limit > 0; i++ {
		g := groups[i]
		from := max(g.wakeBelow-limit, 0)
		limit -= g.wakeBelow - from
		for index := from; index < g.wakeBelow; index++ {
			c := g.findCursor(index)
			if c == nil || c.wakeAt == 0 || c.lease.deadline != 0 {
				continue
			}
			if err := c.endDelay(tx); err != nil {
				return err
			}
		}

		g.setWakeBelow(from)
		if err := g.save(tx); err != nil {
			return err
		}
	}
	return nil
}
