package state

import (
	"errors"
	"maps"
	"slices"
	"sort"

	"queen/broker/command"
	"queen/broker/state/dedup"
	"queen/broker/state/watch"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// A queue with one partition per order gains partitions forever, although retention removes their
// records. With the option removeEmptyPartitions, a retain command removes the partitions too. A
// later push to the same name creates a partition with a new ID, whose offsets start at 0.
//
// A partition is removed only if all of the following hold:
//   - None of its records is left, not even in a span that is kept for an open window. So no
//     listing can need the partition's name.
//   - Every sink that covers the queue has committed its records, or has listed them as lost. So a
//     bucket that is down cannot cause more lost ranges than there are partitions. For a sink that
//     no longer covers the queue, see lost_merge.go.
//   - Its last push is older than the deduplication window. Transaction IDs are stored by partition
//     ID, so a new partition would not recognize a repeated push.
//   - It has no consumer lease, no dead letter and no timer.
//
// A removed partition leaves no entry behind. Its frames may stay in a segment that has other
// records, and its transaction IDs stay until their hour expires.

// partitionEntryCount is how many pebble entries a partition has besides its cursors. Removing a
// partition costs one append of a retain command's budget for each entry and for each group.
const partitionEntryCount = 2

// mayHaveEmptyPartitions is a cheap precheck for findEmptyPartitions.
func (q *queue) mayHaveEmptyPartitions() bool {
	return !q.hidden && q.config.Bool(command.OptRemoveEmptyPartitions) && len(q.partitions) > 0
}

// findEmptyPartitions returns the indexes of the first partitions that may be removed, at most
// limit. It reads only arrays, so a million partitions take a few milliseconds.
func (q *queue) findEmptyPartitions(reader sinkReader, limit uint64) (indexes []int, err error) {
	if !q.mayHaveEmptyPartitions() || reader.s.retentionRests() {
		return nil, nil
	}
	before, err := q.emptyBefore(reader)
	if err != nil {
		return nil, err
	}

	isKept := q.keptPartitions()
	isInUse := q.consumers.PartitionsInUse()
	for i, last := range q.lastAppends {
		if last >= before || q.timerCounts[i] > 0 || isKept(i) || isInUse(i) {
			continue
		}
		indexes = append(indexes, i)
		if uint64(len(indexes)) == limit {
			break
		}
	}
	return indexes, nil
}

// emptyBefore returns the timestamp that the last append of a partition must be below, for the
// partition to be removed.
func (q *queue) emptyBefore(reader sinkReader) (record.Micros, error) {
	window := dedup.Seconds(q.config.Int(command.OptDedupWindowSeconds))
	before := min(q.removed.Below, reader.s.meta.now-window)
	sinks, err := reader.sinksOf(q.config.Name)
	for _, s := range sinks {
		// A removed record that a sink has not committed is in a lost range. So a sink without lost
		// ranges needs no removed record, even if its position is behind because the queue is idle.
		losses := (&Reader{s: reader.s}).Losses(q.config.Tenant, s.Name, q.config.Name)
		if s.Relation == sinkstate.Mirrored && losses.Records > 0 {
			before = min(before, s.Position)
		}
	}
	// A partition that only had a timer was never written, and its last timestamp is 0.
	return max(before, 1), err
}

// keptPartitions returns a function that reports whether a partition may have records in a span
// that is kept for an open window. That is so if the partition was created before the end of the
// span, and was written at or after the start of the span.
func (q *queue) keptPartitions() func(index int) bool {
	kept := q.removed.Kept
	older := make([]int, len(kept)) // for each span, how many partitions were created before its end
	for k, span := range kept {
		older[k] = sort.Search(len(q.partitions), func(i int) bool { return q.partitions[i].Created >= span.To })
	}
	return func(index int) bool {
		for k, span := range kept {
			if index < older[k] && q.lastAppends[index] >= span.From {
				return true
			}
		}
		return false
	}
}

// removeEmptyPartitions removes partitions of a queue until budget, a number of appends, is
// exhausted. Any budget above 0 is enough for one partition.
func (tx *transaction) removeEmptyPartitions(q *queue, budget *uint64) error {
	if *budget == 0 || !q.mayHaveEmptyPartitions() {
		return nil
	}

	retired, err := tx.sinksToMerge(q)
	if err != nil {
		return err
	}
	cost := uint64(partitionEntryCount + len(q.consumers.Groups()) + partitionCost*len(retired))
	indexes, err := q.findEmptyPartitions(tx.sinkReader(q.config.Tenant), (*budget-1)/cost+1)
	if err != nil || len(indexes) == 0 {
		return err
	}

	*budget -= min(*budget, cost*uint64(len(indexes)))
	for _, sink := range retired {
		if err := tx.mergeLostRanges(q, sink, indexes); err != nil {
			return err
		}
	}
	if err := q.consumers.RemovePartitions(tx.consumers(), indexes); err != nil {
		return err
	}
	for _, i := range indexes {
		if err := tx.deletePartition(q, q.partitions[i]); err != nil {
			return err
		}
	}

	q.partitions = deleteIndexes(q.partitions, indexes)
	q.partitionIDs = deleteIndexes(q.partitionIDs, indexes)
	q.lastAppends = deleteIndexes(q.lastAppends, indexes)
	q.timerCounts = deleteIndexes(q.timerCounts, indexes)
	if len(q.partitions) <= q.peakPartitions/shrinkFactor {
		q.shrink()
	}
	return nil
}

// deletePartition removes a partition from pebble and from the maps.
func (tx *transaction) deletePartition(q *queue, p *partition) error {
	delete(q.byName, p.Name)
	tx.s.owners.remove(p.ID)
	tx.removedPartitions = append(tx.removedPartitions, p)
	// A fetch that waits at the end of the partition has to learn that its offset is gone.
	tx.s.watches.NotifyAll(watch.Key{Tenant: q.config.Tenant, Queue: q.config.Name, Partition: p.Name})
	return errors.Join(
		tx.batch.Delete(partitionNameKey(q.config.ID, p.Name), nil),
		tx.batch.Delete(partitionKey(q.config.ID, p.ID), nil))
}

// deleteIndexes removes the elements at the given sorted indexes from s, in place. The removed
// partitions are usually the oldest, so deleteIndexes closes the gaps by moving the earlier
// elements up. The elements after the last index are not touched.
func deleteIndexes[E any](s []E, indexes []int) []E {
	for k, index := range slices.Backward(indexes) {
		from := 0
		if k > 0 {
			from = indexes[k-1] + 1
		}
		gaps := len(indexes) - k
		copy(s[from+gaps:], s[from:index])
	}
	clear(s[:len(indexes)])
	return s[len(indexes):]
}

// Go's maps and slices never shrink, so a queue copies them when 1/shrinkFactor of its partitions
// is left. After a peak of a million partitions, that is a copy of 62,500.
const shrinkFactor = 16

// shrink frees the memory that a queue has kept from a time with more partitions.
func (q *queue) shrink() {
	q.partitions = append([]*partition(nil), q.partitions...)
	q.partitionIDs = append([]record.PartitionID(nil), q.partitionIDs...)
	q.lastAppends = append([]record.Micros(nil), q.lastAppends...)
	q.timerCounts = append([]int64(nil), q.timerCounts...)
	q.peakPartitions = len(q.partitions)
	byName := make(map[string]*partition, len(q.byName))
	maps.Copy(byName, q.byName) // maps.Clone would keep the size
	q.byName = byName
	q.consumers.Shrink()
}
