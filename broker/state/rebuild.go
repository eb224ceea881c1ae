package state

import (
	"fmt"

	"queen/broker/state/dedup"
	"queen/stages/record"
)

// Startup reads at most maxStartupIDs transaction IDs, so some Bloom filters of package dedup may
// be missing afterwards. A goroutine then rebuilds these filters. The goroutine scans without the
// lock, because a missing filter already slows pushes down with disk lookups.
//
// A filter may also be missing because it did not fit in memory. Such a filter is rebuilt the same
// way, once a bucket (one hour of IDs) has expired and freed its memory.

// rebuildCheckBytes is how often a rebuild checks that its filter is still needed: once per this
// many bytes read.
const rebuildCheckBytes = 4 << 20

// startRebuild rebuilds the missing filters of these queues in the background, queue by queue. It
// skips the buckets that pushes no longer search.
func (s *State) startRebuild(ids []record.QueueID) {
	var missing []record.QueueID
	for _, id := range ids {
		if q := s.queues[id]; q.ids.HasMissingFilter(s.oldestDedupBucket(q)) {
			missing = append(missing, id)
		}
	}
	if len(missing) == 0 {
		return
	}

	s.rebuilds.Go(func() {
		for _, id := range missing {
			for more := true; more; {
				var err error
				if more, err = s.rebuildFilter(id); err != nil {
					// The error is reported through Options.Fatal.
					_ = s.abort(fmt.Errorf("transaction ids of queue %d: %w", id, err))
					return
				}
			}
		}
	})
}

// oldestDedupBucket returns the oldest bucket of IDs that pushes to a queue still look into.
func (s *State) oldestDedupBucket(q *queue) uint32 {
	return dedup.BucketOf(max(s.meta.now-q.dedupTimes().window, 0))
}

// rebuildFilter rebuilds one filter of a queue. more reports whether there may be another one to
// rebuild.
func (s *State) rebuildFilter(id record.QueueID) (more bool, err error) {
	s.mu.Lock()
	var r *dedup.Rebuild
	if q := s.queues[id]; q != nil && s.failed == nil {
		r = q.ids.StartRebuild(s.oldestDedupBucket(q))
	}
	s.mu.Unlock()
	if r == nil {
		return false, nil
	}

	var visitErr error
	needed := true
	untilCheck := 0
	err = s.scanIDs(r.From, r.To, func(key, value []byte) bool {
		// Check rarely: the check takes the lock, which Apply holds for a long time while a filter
		// is missing.
		untilCheck -= len(value)
		if untilCheck <= 0 {
			needed = s.rebuildNeeded(r)
			untilCheck = rebuildCheckBytes
		}
		if r.Full() {
			s.growFilter(r)
		}
		visitErr = r.Add(key, value)
		return visitErr == nil && needed
	})
	if err == nil && visitErr != nil {
		err = fmt.Errorf("%w: %w", record.ErrCorrupt, visitErr)
	}
	if err != nil || !needed {
		return false, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	r.Finish()
	return true, nil
}

// growFilter enlarges a filter.
func (s *State) growFilter(r *dedup.Rebuild) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Needed() { // the memory of an unneeded filter was already released
		r.Grow()
	}
}

// rebuildNeeded reports whether the filter is still needed and the state still runs.
func (s *State) rebuildNeeded(r *dedup.Rebuild) bool {
	if s.isClosing() {
		return false
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.failed == nil && r.Needed()
}
