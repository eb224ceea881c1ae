package segment

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"queen/stages/record"
)

// Range covers the segments From to To, both inclusive.
type Range struct{ From, To uint32 }

// DroppedSet lists the segments of a queue that no longer exist. The ranges are in ascending order
// and neither overlap nor adjoin.
type DroppedSet []Range

// Has reports whether a segment was dropped.
func (d DroppedSet) Has(seg uint32) bool {
	return slices.ContainsFunc(d, func(r Range) bool { return r.From <= seg && seg <= r.To })
}

// With returns d with these segments added.
func (d DroppedSet) With(segs ...uint32) DroppedSet {
	var all DroppedSet
	all = append(all, d...)
	for _, seg := range segs {
		all = append(all, Range{From: seg, To: seg})
	}
	slices.SortFunc(all, func(a, b Range) int { return int(int64(a.From) - int64(b.From)) })

	out := all[:0]
	for _, r := range all {
		if n := len(out); n > 0 && uint64(r.From) <= uint64(out[n-1].To)+1 {
			out[n-1].To = max(out[n-1].To, r.To)
			continue
		}
		out = append(out, r)
	}
	return out
}

// Removal names files for Remove: segments of a queue, or the whole queue.
type Removal struct {
	Queue    record.QueueID
	Segments []uint32 // nil means the queue's whole directory
}

// Drop removes sealed segments from a queue's log: new Views do not show them. Drop must not run
// concurrently with Append or Seal. The files stay until Remove.
func (s *Store) Drop(queue record.QueueID, segs []uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.queues[queue]
	if q == nil {
		return
	}
	q.dropped = q.dropped.With(segs...)
	q.sealed = slices.DeleteFunc(slices.Clone(q.sealed), func(x *sealedSegment) bool {
		return slices.Contains(segs, x.seg)
	})
}

// Detach removes a deleted queue from the store. The caller has made sure that no state on disk
// refers to the queue, and removes its directory with Remove.
func (s *Store) Detach(queue record.QueueID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q := s.queues[queue]; q != nil && q.file != nil {
		q.file.sealed = true
	}
	delete(s.queues, queue)
}

// Remove deletes the files of dropped segments or detached queues. The caller has made sure that no
// state on disk refers to these files. A reader that has a file open or mapped can finish; a reader
// that opens the file later gets record.ErrStaleRef. If a crash leaves some files, the next
// Reconcile removes them.
func (s *Store) Remove(removals []Removal) error {
	for _, r := range removals {
		dir := s.queueDir(r.Queue)
		if r.Segments == nil {
			if err := s.opts.FS.RemoveAll(dir); err != nil {
				return fmt.Errorf("remove directory of queue %d: %w", r.Queue, err)
			}
			s.evictQueue(r.Queue)
			s.mu.Lock()
			delete(s.dirtyDirs, dir)
			s.mu.Unlock()
			s.markDirDirty(s.opts.Dir)
			continue
		}

		for _, seg := range r.Segments {
			for _, name := range []string{summaryName(seg), indexName(seg), segmentName(seg)} {
				path := s.opts.FS.PathJoin(dir, name)
				if err := s.opts.FS.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
					return fmt.Errorf("remove %s: %w", path, err)
				}
				s.handles.evict(path) // evict after the removal, so that the file cannot be reopened
			}
			s.mmaps.evict(mapKey{queue: r.Queue, seg: seg})
		}
		s.markDirDirty(dir)
	}
	return nil
}

// evictQueue drops the cached handles and mappings of a queue.
func (s *Store) evictQueue(queue record.QueueID) {
	s.mmaps.mu.Lock()
	for key, x := range s.mmaps.open {
		if key.queue == queue {
			s.mmaps.evictLocked(x)
		}
	}
	s.mmaps.mu.Unlock()

	dir := s.queueDir(queue)
	s.handles.mu.Lock()
	var paths []string
	for path := range s.handles.open {
		if s.opts.FS.PathDir(path) == dir {
			paths = append(paths, path)
		}
	}
	s.handles.mu.Unlock()

	for _, path := range paths {
		s.handles.evict(path)
	}
}

// IsDropped reports whether a segment was dropped or its queue was detached.
func (s *Store) IsDropped(queue record.QueueID, seg uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.queues[queue]
	return q == nil || q.dropped.Has(seg)
}

// wrapIfDropped turns a missing-file error into ErrStaleRef if the segment was dropped while a View
// or a listing still referred to it. Other errors are returned unchanged.
func (s *Store) wrapIfDropped(queue record.QueueID, seg uint32, err error) error {
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if !s.IsDropped(queue, seg) {
		return err
	}
	return fmt.Errorf("segment %d of queue %d has been removed: %w", seg, queue, record.ErrStaleRef)
}
