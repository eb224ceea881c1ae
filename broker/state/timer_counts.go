package state

import (
	"encoding/binary"
	"errors"
	"slices"

	"queen/stages/record"
)

// Firing a timer cannot be rejected, so the timer's partition is created when the timer is
// scheduled, and counts against the limit on partitions from then on. Retention must therefore keep
// a partition that has timers. Timers are too large to count at startup, so the counts are stored.

func timerCountKey(q record.QueueID, p record.PartitionID) []byte {
	return binary.BigEndian.AppendUint64(queueKey(tableTimerCount, q), uint64(p))
}

// countTimers adds n to the number of timers of the named partition.
func (tx *transaction) countTimers(q *queue, partition string, n int64) error {
	p := q.byName[partition]
	if p == nil {
		return nil
	}
	index := q.searchPartition(p.ID)
	count := max(q.timerCounts[index]+n, 0)
	q.timerCounts[index] = count
	key := timerCountKey(q.config.ID, p.ID)
	if count == 0 {
		return tx.batch.Delete(key, nil)
	}
	return tx.set(key, binary.AppendUvarint([]byte{formatVersion}, uint64(count)))
}

func (s *State) loadTimerCount(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err != nil {
		return err
	}
	if len(key) != 17 {
		return errors.New("bad key")
	}
	index, ok := slices.BinarySearch(q.partitionIDs, record.PartitionID(binary.BigEndian.Uint64(key[9:])))
	if !ok {
		return errors.New("no such partition")
	}

	r := newValueReader(value)
	q.timerCounts[index] = int64(r.Uvarint())
	return r.End()
}
