package state

import (
	"encoding/binary"
	"fmt"
	"slices"

	"queen/broker/segment"
	"queen/stages/record"
)

// An open segment cannot be deleted, and keeps its index in memory. So besides the segment store,
// which seals a segment at 64 MiB, Apply seals a segment in four cases:
//
//   - Most of the segment is removed.
//   - The queue removes records by age, and the segment spans many hours.
//   - The open segments of all queues together have too many appends.
//   - The queue has given up appends. Startup scans an open segment, and would fail at a damaged header.
//
// These rules use only the replicated state, and nothing else seals. So a segment has the same
// number, length and appends on every node.
const (
	// minPartlyRemovedBytes is the smallest segment that is sealed while it has live records.
	minPartlyRemovedBytes = 1 << 20
	// A segment spans 6 hours, or a 32nd of the retention if that is longer. So a trickle of pushes
	// does not turn into thousands of files.
	minSpanSeconds       = 6 * 60 * 60
	segmentsPerRetention = 32
	// maxOpenAppends limits the indexes of all open segments to about 16 MiB. With over 1,024 queues,
	// the limit is minSealAppends per queue instead, so that no smaller segment is sealed for it.
	maxOpenAppends = 256 << 10
	minSealAppends = 256
)

// sealSegments seals the segments that are due. The frames of the raft entry must be in the segments.
func (tx *transaction) sealSegments() error {
	s := tx.s
	for _, q := range tx.touched {
		if s.queues[q.config.ID] == q && q.tail.IsOpen() && (s.isDueForSeal(q) || slices.Contains(tx.gaveUp, q)) {
			if err := tx.seal(q); err != nil {
				return err
			}
		}
	}

	for s.openAppends > max(s.maxOpenAppends, minSealAppends*len(s.queues)) {
		if err := tx.seal(s.mostOpenAppends()); err != nil {
			return err
		}
	}
	return nil
}

func (s *State) isDueForSeal(q *queue) bool {
	if q.liveBytes == 0 || q.tail.Len >= max(2*q.liveBytes, minPartlyRemovedBytes) {
		return true
	}
	span := int64((q.last - q.openSince) / 1_000_000)
	if span < minSpanSeconds {
		return false
	}
	rules := q.config.retentionRules()
	maxAge := max(rules.Seconds, rules.MaxWait)
	return maxAge > 0 && span >= maxAge/segmentsPerRetention
}

// mostOpenAppends returns the queue whose open segment has the most appends. The lowest ID wins a tie.
func (s *State) mostOpenAppends() (most *queue) {
	for id, q := range s.queues {
		if most == nil || q.openAppends > most.openAppends ||
			(q.openAppends == most.openAppends && id < most.config.ID) {
			most = q
		}
	}
	return most
}

func (tx *transaction) seal(q *queue) error {
	tail, err := tx.s.segments.Seal(q.config.ID)
	if err != nil {
		return fmt.Errorf("seal a segment of queue %d: %w", q.config.ID, err)
	}
	return tx.setTail(q, tail)
}

// setTail records where a queue's segments now end.
func (tx *transaction) setTail(q *queue, tail segment.Tail) error {
	q.tail = tail
	tx.s.measureOpen(q)
	value := appendTail(q.tail, q.last)
	if tail.Sealed {
		if err := tx.set(sealedKey(q.config.ID, tail.Seg), value); err != nil {
			return err
		}
	}
	return tx.set(queueKey(tableTail, q.config.ID), value)
}

func sealedKey(queue record.QueueID, seg uint32) []byte {
	return binary.BigEndian.AppendUint32(queueKey(tableSealed, queue), seg)
}

// measureOpen updates what the state knows about the open segment of a queue.
func (s *State) measureOpen(q *queue) {
	s.openAppends -= q.openAppends
	q.openAppends, q.openSince = s.segments.View(q.config.ID).OpenSegment()
	s.openAppends += q.openAppends
}
