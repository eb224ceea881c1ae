package consume

import (
	"maps"
	"slices"

	"queen/stages/record"
)

// Retention may remove a partition that has no records left. All later partitions then get a lower
// index. A queue may have a million cursors, so cursors name their partition by ID and stay as they
// are. Only the bitsets and three positions of each group have to be renumbered.

// PartitionsInUse returns a function that reports whether consumers still need a partition, even if
// the partition has no records. That is the case for two reasons:
//   - A consumer holds a lease. If the partition were created again, a second consumer could get
//     the new messages while the first consumer still works on older messages.
//   - The partition has a dead letter, which stores only the partition's ID and not its name.
func (q *Queue) PartitionsInUse() func(partition int) bool {
	var used bitset
	used.addAll(&q.withLetters)
	for _, g := range q.groups {
		used.addAll(&g.leased)
	}
	return used.has
}

// RemovePartitions deletes the cursors of partitions that are not in use (PartitionsInUse), and
// renumbers the other partitions. indexes must be sorted. The Source must still have the
// partitions, and must remove them right after the call.
func (q *Queue) RemovePartitions(tx Tx, indexes []int) error {
	q.withLetters.closeGaps(indexes)
	for _, g := range q.groups {
		if err := g.removePartitions(tx, indexes); err != nil {
			return err
		}
	}
	return nil
}

func (g *Group) removePartitions(tx Tx, indexes []int) error {
	for _, index := range indexes {
		c := g.findCursor(index)
		if c == nil {
			continue
		}
		c.set(cursorState{}) // takes the cursor out of the heaps
		delete(g.cursors, c.partitionID)
		if err := tx.Delete(g.cursorKey(c.partitionID)); err != nil {
			return err
		}
	}

	g.unclaimed.closeGaps(indexes)
	g.ready.closeGaps(indexes)
	g.leased.closeGaps(indexes)

	renumber := func(index int) int {
		removedBelow, _ := slices.BinarySearch(indexes, index)
		return index - removedBelow
	}
	g.position = renumber(g.position)
	g.roundEnd = renumber(g.roundEnd)
	g.setWakeBelow(renumber(g.wakeBelow))
	return g.save(tx)
}

// Shrink frees the memory that the maps and heaps have kept from a time with more partitions. It
// takes time in proportion to the number of cursors.
func (q *Queue) Shrink() {
	for _, g := range q.groups {
		cursors := make(map[record.PartitionID]*cursor, len(g.cursors))
		maps.Copy(cursors, g.cursors) // maps.Clone would keep the size
		g.cursors = cursors
		for _, h := range []*cursorHeap{&g.backlog, &g.expiries.cursorHeap, &g.delays.cursorHeap} {
			h.cursors = append([]*cursor(nil), h.cursors...)
		}
	}
}

// countLetters adds n to the number of dead letters of a partition.
func (q *Queue) countLetters(id record.PartitionID, n int64) {
	if q.letterCounts == nil {
		q.letterCounts = make(map[record.PartitionID]int64)
	}
	count := q.letterCounts[id] + n
	q.letterCounts[id] = count
	if count == 0 {
		delete(q.letterCounts, id)
	}
	index, _ := q.source.PartitionIndex(id)
	q.withLetters.set(index, count > 0)
}
