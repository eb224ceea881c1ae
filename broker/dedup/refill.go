package dedup

import "fmt"

// Refill rebuilds the filter of one level from its rows while everything else goes on. It is for
// two cases: a boot reads only as many ids as it has time for, and a level may have begun when
// there was no memory for its filter. Without a filter, each new id is looked up on disk until the
// bucket is too old.
//
// The owner of the index calls Refill, Grow, Wanted and Done under the same lock as inserts and
// look-ups. Between them it reads the rows and calls Add without the lock, so pushes do not wait.
// Store adds ids that are stored meanwhile to the new filter, so it does not matter whether the
// reader sees their rows. The filter is not used before Done.
type Refill struct {
	index    *Index
	filter   filter // has at least one element
	level    uint8
	ahead    uint64 // how many ids may still follow
	From, To []byte // range of the rows to read: From <= key < To
}

// Missing reports whether some level has no filter, in a bucket that is not older than since.
func (x *Index) Missing(since uint32) bool {
	_, l := x.unfiltered(since)
	return l != nil
}

// Refill starts to rebuild one filter: that of the smallest level without one, in the newest bucket
// that has such a level and is not older than since. It returns nil if there is none, or no memory
// for it.
func (x *Index) Refill(since uint32) *Refill {
	b, l := x.unfiltered(since)
	if l == nil {
		return nil
	}
	r := &Refill{index: x, level: l.number, ahead: x.expected(b, l)}
	if r.Grow(); r.filter == nil {
		return nil
	}
	l.refill = r
	r.From, r.To = levelRows(x.queue, b.number, l.number)
	return r
}

// unfiltered returns the level that Refill would start with, and its bucket.
func (x *Index) unfiltered(since uint32) (*bucket, *level) {
	for i := len(x.buckets) - 1; i >= 0 && x.buckets[i].number >= since; i-- {
		levels := x.buckets[i].levels
		for k := range levels {
			if levels[k].filter == nil && levels[k].refill == nil {
				return &x.buckets[i], &levels[k]
			}
		}
	}
	return nil, nil
}

// Full reports whether Grow must be called. It needs no lock.
func (r *Refill) Full() bool { return r.filter[len(r.filter)-1].room == 0 && r.ahead > 0 }

// Grow makes room for more ids. If there is no memory for that, the last filter takes all remaining
// ids.
func (r *Refill) Grow() {
	n := len(r.filter)
	if r.filter.grow(r.index.shared, r.level, 1, r.ahead); len(r.filter) == n {
		r.ahead = 0
	}
}

// Add adds the ids of a row. It needs no lock.
func (r *Refill) Add(key, row []byte) error {
	if err := checkGroup(row); err != nil {
		return fmt.Errorf("dedup row %x: %w", key, err)
	}
	b := r.filter[len(r.filter)-1]
	n := uint64(len(row) / recordSize)
	b.room -= min(b.room, n)
	r.ahead -= min(r.ahead, n)
	for ; len(row) > 0; row = row[recordSize:] {
		b.addBeside(r.index.shared.placeOf(recordAt(row)))
	}
	return nil
}

// beside adds an id that is stored meanwhile.
func (r *Refill) beside(at place) { r.filter[len(r.filter)-1].addBeside(at) }

// Wanted reports whether the filter is still needed. It is not if its bucket was dropped.
func (r *Refill) Wanted() bool { return r.at() != nil }

// Done ends the refill after all rows were read. The filter is used from now on.
func (r *Refill) Done() {
	if l := r.at(); l != nil {
		l.filter = r.filter
		l.refill = nil
	}
}

// at returns the level of this refill, or nil if it no longer exists.
func (r *Refill) at() *level {
	for i := range r.index.buckets {
		levels := r.index.buckets[i].levels
		for k := range levels {
			if levels[k].refill == r {
				return &levels[k]
			}
		}
	}
	return nil
}
