package state

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/segment"
	"queen/internal/record"
)

// Removing files. What is removed is decided by rows, the same on every node; each node deletes its
// files later, when it can. A segment may be deleted when nobody needs anything in it any more and
// no boot would read it: the heads count its frames, and its transaction ids are in rows.
//
//	Reclaim:  note its number in the F row -> take it out of the log in RAM -> flush the rows
//	Remove:   (package segment) delete the files, a while later
//
// A crash before the flush leaves the files, and a state that knows them. After a later crash the
// next boot deletes the files, because the F row names them; rows that were committed before the F
// row (W, H, U) are on disk with it. Segments are deleted only as a whole. Removed data is a
// contiguous stretch of the log, so at most one segment at each end of it, and at each end of an
// open window, is partly dead.

// reclaimable notes that a queue may have files to delete.
func (s *State) reclaimable(q *queue) {
	if !q.reclaim {
		q.reclaim = true
		s.reclaim = append(s.reclaim, q)
	}
}

// Reclaiming reports whether files may be waiting for deletion. Reclaim may have to flush for them.
func (s *State) Reclaiming() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.reclaim)+len(s.purged) > 0
}

// Reclaim returns files that nothing on this node's disk refers to any more. The caller deletes
// them (segment.Store.Remove). Reclaim may run concurrently with Apply, but excludes Flush and
// Checkpoint.
func (s *State) Reclaim() ([]segment.Removal, error) {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if s.closed {
		return nil, errors.New("reclaim: closed")
	}
	gone, err := s.drop()
	if err != nil || len(gone) == 0 {
		return nil, err
	}
	if err := s.flushRows(); err != nil {
		return nil, err
	}
	for _, g := range gone {
		if g.Segments == nil {
			s.segments.Detach(g.Queue)
		}
	}
	return gone, nil
}

// drop takes dead segments out of the logs.
func (s *State) drop() (gone []segment.Removal, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil {
		return nil, s.failed
	}
	for _, id := range s.purged {
		gone = append(gone, segment.Removal{Queue: id})
	}
	s.purged = nil
	rows := s.db.NewBatch()
	defer rows.Close()
	wait := s.reclaim[:0]
	for _, q := range s.reclaim {
		if s.queues[q.row.ID] != q { // the queue was deleted
			continue
		}
		segs, more := q.deadSegments(s.segments.View(q.row.ID))
		if q.reclaim = more; more {
			wait = append(wait, q)
		}
		if len(segs) == 0 {
			continue
		}
		q.dropped = q.dropped.With(segs...)
		if err := rows.Set(queueKey(tableDropped, q.row.ID), appendDropped(q.dropped), nil); err != nil {
			return nil, err
		}
		s.segments.Drop(q.row.ID, segs)
		gone = append(gone, segment.Removal{Queue: q.row.ID, Segments: segs})
	}
	s.reclaim = wait
	return gone, rows.Commit(pebble.NoSync)
}

// deadSegments returns the segments that can be deleted now. more says that there are other dead
// ones, which a boot would still read.
func (q *queue) deadSegments(v segment.View) (segs []uint32, more bool) {
	below := q.heads.below
	if n, _ := q.ids.Pending(); n > 0 {
		ids := segment.Tail{}
		if q.idsBelow != nil {
			ids = q.idsBelow.below
		}
		if ids.Seg < below.Seg || ids.Seg == below.Seg && ids.Len < below.Len {
			below = ids
		}
	}
	live := func(first, last record.Micros) bool { return len(q.removed.Live(first, last+1)) > 0 }
	all := v.DeadSegments(q.tail, live)
	segs = v.DeadSegments(below, func(first, last record.Micros) bool { return last >= q.heads.removed || live(first, last) })
	return segs, len(segs) < len(all)
}
