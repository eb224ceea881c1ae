package state

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/segment"
	"queen/stages/record"
)

// File removal. The replicated state determines which records are removed, and each node deletes
// its files later, independently. A sealed segment may be deleted once it has no live records and
// startup would not read it. Startup reads removed appends only to update stale partition entries
// (the heads).
//
// Each queue stores a dropped set, which lists the segments that may be deleted. Removal has two
// steps:
//
//	Reclaim:  add the segment to the dropped set -> drop it from memory -> flush pebble
//	Remove:   (package segment) delete the files, a while later
//
// After a crash before the flush, the files still exist and the state still refers to them. After a
// crash that follows the flush, startup deletes the files in the dropped set. The flush also makes
// all earlier writes durable, including the writes that made the segments unnecessary.
//
// Only whole segments are deleted, so a segment with some live records keeps its removed records
// too, until they are erased (erasure.go). Such segments are few, because removed data is
// contiguous. There is at most one at each end of the removed data, and one at each end of an open
// window.

// markReclaimable notes that a queue may have files to delete.
func (s *State) markReclaimable(q *queue) {
	if !q.inReclaimList {
		q.inReclaimList = true
		s.reclaim = append(s.reclaim, q)
	}
}

// ReclaimPending reports whether files may be waiting for deletion. If so, Reclaim may have to
// flush pebble.
func (s *State) ReclaimPending() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.reclaim)+len(s.purged) > 0
}

// Reclaim returns files that nothing on this node's disk refers to any more. The caller deletes
// them (segment.Store.Remove). Reclaim may run concurrently with Apply, but waits for a running
// Flush or Checkpoint.
func (s *State) Reclaim() ([]segment.Removal, error) {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.closed {
		return nil, errors.New("reclaim: closed")
	}

	removals, err := s.dropDeadSegments()
	if err != nil || len(removals) == 0 {
		return nil, err
	}
	if err := s.flushDB(); err != nil {
		return nil, err
	}

	for _, g := range removals {
		if g.Segments == nil {
			s.segments.Detach(g.Queue)
		}
	}
	return removals, nil
}

// dropDeadSegments takes the dead segments, which have no live records, out of the queues' logs.
func (s *State) dropDeadSegments() (removals []segment.Removal, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil {
		return nil, s.failed
	}

	for _, id := range s.purged {
		removals = append(removals, segment.Removal{Queue: id})
	}
	s.purged = nil

	batch := dbOf(s).NewBatch()
	defer batch.Close()
	remaining := s.reclaim[:0]
	for _, q := range s.reclaim {
		if s.queues[q.config.ID] != q { // the queue was deleted
			continue
		}

		segs, more := q.deadSegments(s.segments.View(q.config.ID))
		q.inReclaimList = more
		if more {
			remaining = append(remaining, q)
		}
		if len(segs) == 0 {
			continue
		}

		q.dropped = q.dropped.With(segs...)
		if err := batch.Set(queueKey(tableDropped, q.config.ID), appendDropped(q.dropped), nil); err != nil {
			return nil, err
		}
		for _, seg := range segs {
			if err := batch.Delete(sealedKey(q.config.ID, seg), nil); err != nil {
				return nil, err
			}
		}

		s.segments.Drop(q.config.ID, segs)
		removals = append(removals, segment.Removal{Queue: q.config.ID, Segments: segs})
	}

	s.reclaim = remaining
	return removals, batch.Commit(pebble.NoSync)
}

// deadSegments returns the segments that can be deleted now. more reports whether other segments
// have no live records either, but must stay because startup would still read them.
func (q *queue) deadSegments(v segment.View) (segs []uint32, more bool) {
	live := func(first, last record.Micros) bool { return len(q.removed.Live(first, last+1)) > 0 }
	all := v.DeadSegments(q.tail, live)
	segs = v.DeadSegments(q.heads.below, func(first, last record.Micros) bool {
		return last >= q.heads.removed || live(first, last)
	})
	return segs, len(segs) < len(all)
}
