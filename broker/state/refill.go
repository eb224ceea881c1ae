package state

import (
	"fmt"

	"queen/broker/dedup"
	"queen/internal/record"
)

// A boot reads only as many transaction ids as it has time for (loadFilters). One goroutine then
// rebuilds the missing filters. It reads rows without the lock: ids that are pushed meanwhile are
// looked up on disk, and should not wait for the lock as well. Filters for which there was no
// memory are rebuilt in the same way, once an hour of ids has expired.

// wantedEvery is how many bytes of rows are read between two checks whether the filter is still
// needed.
const wantedEvery = 4 << 20

// startRefill rebuilds the missing filters of ids that may still be looked up, queue by queue.
func (s *State) startRefill(ids []record.QueueID) {
	var missing []record.QueueID
	for _, id := range ids {
		if q := s.queues[id]; q.ids.Missing(s.oldestIDs(q)) {
			missing = append(missing, id)
		}
	}
	if len(missing) == 0 {
		return
	}
	s.refills.Go(func() {
		for _, id := range missing {
			for more := true; more; {
				var err error
				if more, err = s.refill(id); err != nil {
					_ = s.stop(fmt.Errorf("transaction ids of queue %d: %w", id, err)) // stop also tells the owner
					return
				}
			}
		}
	})
}

// oldestIDs returns the oldest bucket of ids that pushes to a queue still look into.
func (s *State) oldestIDs(q *queue) uint32 {
	return dedup.BucketOf(max(s.meta.now-q.idTimes().window, 0))
}

// refill rebuilds one filter of a queue. more says that there may be another one to rebuild.
func (s *State) refill(id record.QueueID) (more bool, err error) {
	s.mu.Lock()
	var r *dedup.Refill
	if q := s.queues[id]; q != nil && s.failed == nil {
		r = q.ids.Refill(s.oldestIDs(q))
	}
	s.mu.Unlock()
	if r == nil {
		return false, nil
	}
	var fault error
	wanted := true
	left := 0
	err = s.rows(r.From, r.To, func(key, row []byte) bool {
		// checked rarely, because it needs the lock, and entries take long to apply while a filter
		// is missing
		if left -= len(row); left <= 0 {
			wanted = s.wanted(r)
			left = wantedEvery
		}
		if r.Full() {
			s.growFilter(r)
		}
		fault = r.Add(key, row)
		return fault == nil && wanted
	})
	if err == nil && fault != nil {
		err = fmt.Errorf("%w: %w", record.ErrCorrupt, fault)
	}
	if err != nil || !wanted {
		return false, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r.Done()
	return true, nil
}

// growFilter enlarges a filter.
func (s *State) growFilter(r *dedup.Refill) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Wanted() { // otherwise its memory was released
		r.Grow()
	}
}

// wanted reports whether the filter is still needed and the state still runs.
func (s *State) wanted(r *dedup.Refill) bool {
	select {
	case <-s.closing:
		return false
	default:
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.failed == nil && r.Wanted()
}
