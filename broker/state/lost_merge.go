package state

import (
	"errors"
	"slices"

	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// A retired sink no longer mirrors a queue, and may never list its lost ranges. Such a sink cannot
// hold back the removal of empty partitions, because it may stay retired forever.
// But each removed partition would then leave a lost range behind, without a limit.
//
// So once a retired sink has lost more than maxNamedLosses records of a queue, the ranges of each
// removed partition are merged into ranges without a partition, which keep only the number of
// records. These ranges have the partition ID 0 and the name "". A partition that still exists
// keeps its own ranges, so the lake gets no unexplained gap if the sink comes back.

// maxNamedLosses limits the ranges of removed partitions to about 10 MB for each sink and queue.
const maxNamedLosses = 100_000

// sinksToMerge returns the sinks whose lost ranges are merged when a partition of q is removed.
func (tx *transaction) sinksToMerge(q *queue) ([]retention.Sink, error) {
	sinks, err := tx.sinkReader(q.config.Tenant).sinksOf(q.config.Name)
	return slices.DeleteFunc(sinks, func(s retention.Sink) bool {
		key := lossKey{sink: sinkID{tenant: q.config.Tenant, name: s.Name}, queue: q.config.Name}
		losses := tx.s.losses.bySink[key.sink][key.queue]
		// A running sweep would not see a range that moves to a key that the sweep has passed.
		isMirrored := s.Relation == sinkstate.Mirrored
		return isMirrored || losses == nil || losses.Records <= maxNamedLosses || tx.s.losses.sweeps[key] != nil
	}), err
}

// mergeLostRanges merges a sink's ranges of the partitions with these indexes, and the ranges that
// were merged earlier. A range that an open window lists stays as it is.
func (tx *transaction) mergeLostRanges(q *queue, sink retention.Sink, indexes []int) error {
	docs := tx.documents()
	prefix := lostPrefix(sinkID{tenant: q.config.Tenant, name: sink.Name}, q.config.Name)
	ids := []record.PartitionID{0}
	for _, i := range indexes {
		ids = append(ids, q.partitionIDs[i])
	}

	var merged []lostRange
	for _, id := range ids {
		lower := lostRange{id: id, first: max(firstUnread(sink), 0)}
		upper := lostRange{id: id + 1}
		var decodeErr error
		err := docs.Scan(lower.key(prefix), upper.key(prefix), func(key, value []byte) bool {
			var l lostRange
			l, decodeErr = decodeLost(prefix, key, value)
			merged = append(merged, l)
			return decodeErr == nil
		})
		if err := errors.Join(err, decodeErr); err != nil {
			return err
		}
	}

	for _, l := range merged {
		if err := docs.Delete(l.key(prefix)); err != nil {
			return err
		}
	}
	for _, l := range withoutPartitions(merged) {
		if err := docs.Set(l.key(prefix), l.append()); err != nil {
			return err
		}
	}
	return nil
}

// withoutPartitions returns at most two ranges without a partition, which have as many records as
// the given ranges. The result also has the same oldest and newest timestamp, because a restarted
// node computes Losses from the stored ranges, and must get the same Losses as its peers.
func withoutPartitions(ranges []lostRange) []lostRange {
	var records int64
	var newest record.Micros
	oldest := retention.Forever
	for _, l := range ranges {
		records += l.records()
		oldest = min(oldest, l.first)
		newest = max(newest, l.first)
	}

	switch {
	case records == 0:
		return nil
	case oldest == newest:
		return []lostRange{{first: oldest, to: records - 1}}
	}
	return []lostRange{{first: oldest, to: records - 2}, {first: newest, from: records - 1, to: records - 1}}
}
