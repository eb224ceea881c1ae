package dedup

import "fmt"

// A bucket holds the transaction IDs of one hour. A bucket is divided into levels of growing size,
// which are filled in order. Each level has a filter, which consists of one or more Bloom filters.

// Rebuild reconstructs the filter of one level from storage in the background. A filter is missing
// if startup skipped the level or if there was no memory when the level was created. Without a
// filter, each new ID is looked up on disk until the bucket expires.
//
// The owner of the index calls StartRebuild, Grow, Needed and Finish under the lock that guards
// inserts and lookups. In between, the owner scans storage and calls Add without the lock, so
// pushes are not blocked. IDs that are stored during the scan need not be seen by the scan, because
// Index.Store adds them to the new filter. The filter is not used before Finish.
type Rebuild struct {
	index     *Index
	filter    filter // has at least one element
	level     uint8
	remaining uint64 // how many IDs may still follow
	From, To  []byte // range of the entries to read: From <= key < To
}

// HasMissingFilter reports whether some level has no filter. It ignores buckets whose number is
// less than since.
func (x *Index) HasMissingFilter(since uint32) bool {
	_, l := x.findUnfiltered(since)
	return l != nil
}

// StartRebuild starts to rebuild one missing filter. It picks the newest bucket that lacks a
// filter, and in that bucket the smallest such level. Buckets whose number is less than since are
// ignored. The result is nil if no filter is missing, or if there is no memory.
func (x *Index) StartRebuild(since uint32) *Rebuild {
	b, l := x.findUnfiltered(since)
	if l == nil {
		return nil
	}
	r := &Rebuild{index: x, level: l.number, remaining: x.filterCapacity(b, l)}
	r.Grow()
	if r.filter == nil {
		return nil
	}
	l.rebuild = r
	r.From, r.To = levelBounds(x.queue, b.number, l.number)
	return r
}

// findUnfiltered returns the level that StartRebuild would choose, and its bucket.
func (x *Index) findUnfiltered(since uint32) (*bucket, *level) {
	for i := len(x.buckets) - 1; i >= 0 && x.buckets[i].number >= since; i-- {
		levels := x.buckets[i].levels
		for k := range levels {
			if levels[k].filter == nil && levels[k].rebuild == nil {
				return &x.buckets[i], &levels[k]
			}
		}
	}
	return nil, nil
}

// Full reports whether Grow must be called. It needs no lock.
func (r *Rebuild) Full() bool { return r.filter[len(r.filter)-1].capacity == 0 && r.remaining > 0 }

// Grow adds capacity for more IDs. If there is no memory for that, the last Bloom filter takes all
// remaining IDs.
func (r *Rebuild) Grow() {
	n := len(r.filter)
	r.filter.grow(r.index.shared, r.level, 1, r.remaining)
	if len(r.filter) == n {
		r.remaining = 0
	}
}

// Add adds the IDs of an entry. It needs no lock.
func (r *Rebuild) Add(key, value []byte) error {
	if err := checkGroup(value); err != nil {
		return fmt.Errorf("dedup entry %x: %w", key, err)
	}
	b := r.filter[len(r.filter)-1]
	n := uint64(len(value) / recordSize)
	b.capacity -= min(b.capacity, n)
	r.remaining -= min(r.remaining, n)
	for ; len(value) > 0; value = value[recordSize:] {
		b.addAtomic(r.index.shared.mixHash(recordAt(value)))
	}
	return nil
}

// addConcurrent adds an ID that is stored while the rebuild is running.
func (r *Rebuild) addConcurrent(mixed mixedHash) { r.filter[len(r.filter)-1].addAtomic(mixed) }

// Needed reports whether the filter is still needed. The result is false once the filter's bucket
// was dropped.
func (r *Rebuild) Needed() bool { return r.targetLevel() != nil }

// Finish ends the rebuild after all entries were read. The filter is used from now on.
func (r *Rebuild) Finish() {
	if l := r.targetLevel(); l != nil {
		l.filter = r.filter
		l.rebuild = nil
	}
}

// targetLevel returns the level of this rebuild, or nil if it no longer exists.
func (r *Rebuild) targetLevel() *level {
	for i := range r.index.buckets {
		levels := r.index.buckets[i].levels
		for k := range levels {
			if levels[k].rebuild == r {
				return &levels[k]
			}
		}
	}
	return nil
}
