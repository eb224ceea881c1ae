package lake

import (
	"context"
	"maps"
	"slices"
	"time"

	"queen/stages/record"
)

// This file tells the windows that have expired from damage.

// DropExpired removes the keys of expired windows from q. A bucket's lifecycle rule deletes objects
// by age, and may apply to data, to manifests or to both. So all windows before the first window
// that still has data count as expired. If that first window lacks some objects, it counts as
// expired too. Anything missing after that point is damage, except in the days before the time
// dropped, which the table no longer has: a store deletes the objects that expire on one day in any
// order.
//
// What an erasure has rewritten is younger than its window, and so does not count as that first data. If
// window 3 was rewritten, and the windows 1, 2, 4 and 5 are gone, all five have expired. CannotExpireBefore is the
// exception.
func (r *Reader) DropExpired(ctx context.Context, q *QueueKeys, dropped record.Micros) error {
	ks := slices.Sorted(maps.Keys(q.Manifests))
	if len(ks) > 0 {
		q.Expired = max(ks[0], 1) - 1
	}
	first, err := r.findLastWithoutData(ctx, q, ks)
	if err != nil {
		return err
	}

	var isReadingAhead bool
	var survivor uint64 // the first of the rewritten windows before k, if nothing is missing since then
	for i := first; i < len(ks); i++ {
		k := ks[i]
		if q.MayOutliveSuccessors && k != ks[i-1]+1 {
			q.Expired = k - 1
			q.ExpiredEnd = 0
			survivor = 0
		}
		q.MayOutliveSuccessors = false

		text, err := ReadText(ctx, r.Store, q.Manifests[k].Key)
		if err != nil {
			return err
		}
		m, err := ParseManifest(text)
		if err != nil {
			break // the caller reports the invalid manifest
		}

		q.Sink = m.Sink
		missing := q.missingObjects(&m)
		if survivor > 0 && missing == len(m.Objects) && m.End > dropped &&
			m.CannotExpireBefore(q.Manifests[k], q.Manifests[survivor]) {
			break
		}
		if missing > 0 {
			q.Expired = k
			q.ExpiredEnd = m.End
			survivor = 0
		} else if survivor == 0 && len(m.Erased) > 0 {
			survivor = k
		}

		hasOriginal := slices.ContainsFunc(m.Objects, func(o DataObject) bool { return q.has(o) && !o.IsRewritten() })
		if hasOriginal && m.End > dropped {
			break
		}

		q.MayOutliveSuccessors = len(m.Erased) > 0
		if q.MayOutliveSuccessors && !isReadingAhead { // one erasure may have rewritten thousands of windows
			isReadingAhead = true
			defer Expect(r.Store, q.PlanManifests()[i:])()
		}
	}

	r.Expire(q, q.Expired)
	return nil
}

// CannotExpireBefore reports whether the objects of m are too young for a lifecycle rule to delete them while those
// of an earlier, rewritten window remain. That is so if they were all rewritten too, and not on an earlier day. own and
// earlier are the two windows' manifests, which an erasure writes together with the objects.
func (m *Manifest) CannotExpireBefore(own, earlier Object) bool {
	hasOriginal := slices.ContainsFunc(m.Objects, func(o DataObject) bool { return !o.IsRewritten() })
	return len(m.Objects) > 0 && !hasOriginal && !own.Modified.Before(earlier.Modified.Truncate(24*time.Hour))
}

// Expire counts the windows of q up to last as expired, and removes their keys from q.
func (r *Reader) Expire(q *QueueKeys, last uint64) {
	if last == 0 {
		return
	}
	r.Summary.Expired += int64(last - q.counted)
	q.counted = last
	q.Expired = last
	if t := r.TableOf(q); t != nil {
		t.Expired = last
	}
	r.ForgetWindows(q, last)
}

// findLastWithoutData returns the index in ks of the last window that had objects and comes before all
// data that is left, or 0. The earlier manifests need not be read. They never expire under the rules of
// `queen lake lifecycle`, so a queue may have millions of them.
func (r *Reader) findLastWithoutData(ctx context.Context, q *QueueKeys, ks []uint64) (int, error) {
	for i := r.firstWithData(q, ks) - 1; i > 0; i-- {
		text, err := ReadText(ctx, r.Store, q.Manifests[ks[i]].Key)
		if err != nil {
			return 0, err
		}
		if m, err := ParseManifest(text); err == nil && len(m.Objects) > 0 {
			return i, nil
		}
	}
	return 0, nil
}

func (q *QueueKeys) has(o DataObject) bool {
	_, exists := q.Data[o.Key]
	return exists
}

// missingObjects returns how many of the objects that a manifest names do not exist.
func (q *QueueKeys) missingObjects(m *Manifest) (n int) {
	for _, o := range m.Objects {
		if !q.has(o) {
			n++
		}
	}
	return n
}

// skipIfCollected reports whether GC has removed a rewritten object of a window, and then counts the window as
// expired. GC does that once the table has dropped the window's day, when earlier windows may still exist.
func (r *Reader) skipIfCollected(ctx context.Context, q *QueueKeys, m *Manifest) bool {
	if !slices.ContainsFunc(m.Objects, func(o DataObject) bool { return o.IsRewritten() && !q.has(o) }) {
		return false
	}
	if q.dropped == nil {
		_, before := r.NewestSnapshot(ctx, q)
		q.dropped = &before
	}
	if m.End > *q.dropped {
		return false
	}
	r.Summary.Expired++
	return true
}

// NewestSnapshot returns the current snapshot of a queue's table, and the time before which the table has
// dropped all days. That time is 0 if there is no table, or no drop.
func (r *Reader) NewestSnapshot(ctx context.Context, q *QueueKeys) (_ Snapshot, droppedBefore record.Micros) {
	table := r.TableOf(q)
	if table == nil {
		return Snapshot{}, 0
	}
	m, err := NewTableReader(table, r.Store).ReadMetadata(ctx, table.NewestVersion())
	if err != nil {
		return Snapshot{}, 0 // the audit of the table reports the error
	}
	return m.Current(), startOfDay(m.Current().Summary["queen.dropped-before"])
}

// startOfDay returns the time at which a UTC date begins, or 0 if date is not a date.
func startOfDay(date string) record.Micros {
	start, err := time.Parse(time.DateOnly, date)
	if err != nil {
		return 0
	}
	return record.MicrosOf(start)
}
