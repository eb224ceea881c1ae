package lake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"time"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file finds windows that are missing at the beginning or the end of a lake. They leave no gap,
// so only the broker's commit pointer shows that they existed, and when they were committed.

// checkEnd compares a queue's first and last window in the lake with the broker's commit pointer.
func (a *audit) checkEnd(ctx context.Context, q *queueKeys, c coverage) error {
	p := c.pointer
	switch {
	case c.movedAway:
		a.warnf(q.String(), "sink %q has moved to %s, which has the windows from %d on",
			c.sink, c.series.Describe(), c.series.First)
		if len(q.manifests) > 0 && q.last+1 < c.series.First {
			a.reportMissingEnd(q, q.last+1, c.series.First-1)
		}
	case c.otherLake != "":
		a.reportf(q.String(), "is not in the lake of sink %q, which is registered to %s: "+
			"verify that lake, or this one without the broker", c.sink, c.otherLake)
	case p != nil && p.K < c.firstWindow(): // nothing was committed to this lake yet
		a.noteEarlierWindows(q, c)
		return nil
	case a.isUnderPrefix(q, p):
		a.noteEarlierWindows(q, c)
		return a.checkPointer(ctx, q, c)
	case q.sink == "": // the queue has no valid manifest; an invalid manifest was reported already
		return nil
	case p != nil:
		a.warnf(q.String(),
			"continues under another prefix (%s), so missing last windows cannot be detected", p.Manifest)
	case a.options.Log != nil:
		a.warnf(q.String(),
			"the broker has no commit pointer of sink %q, so missing last windows cannot be detected", q.sink)
	}

	a.warnIfAllExpired(q, q.expired, q.expiredEnd)
	return nil
}

// noteEarlierWindows notes in the summary where a queue's earlier windows are, if the sink has moved
// here.
func (a *audit) noteEarlierWindows(q *queueKeys, c coverage) {
	if c.series.Earlier.Lake != "" {
		earlier := EarlierWindows{Queue: unescapeName(q.queue), Last: c.series.First - 1, Location: c.series.Earlier}
		a.summary.Broker.EarlierWindows = append(a.summary.Broker.EarlierWindows, earlier)
	}
}

// checkPointer checks that the lake has every window up to the commit pointer, except for windows
// that may have expired. The pointer was read after the lake was listed.
func (a *audit) checkPointer(ctx context.Context, q *queueKeys, c coverage) error {
	p := c.pointer
	now, err := a.options.Log.SafeTime(ctx)
	if err != nil {
		return err
	}

	recent := max(firstRecentWindow(p, now), c.firstWindow())
	next := max(q.last+1, c.firstWindow())
	if q.last == 0 {
		next = min(recent, p.K)
	}

	if next <= p.K { // the sink may have committed more since the listing
		listed, err := a.listManifests(ctx, q)
		if err != nil {
			return err
		}

		for listed[next] {
			next++
		}
		for k := range listed {
			if k > q.last && k >= c.firstWindow() {
				q.firstLate = min(k, cmp.Or(q.firstLate, k))
			}
		}
		maps.DeleteFunc(q.data, func(key string, _ Object) bool {
			k := parseKey(a.options.Prefix+"/", key).k
			return k > q.last && listed[k]
		})
	}

	absent, end := q.expired, q.expiredEnd // the last window that is absent from the lake's beginning
	switch {
	case next > p.K:
	case len(q.manifests) == 0:
		absent, end = p.K, p.End
	default:
		a.reportMissingEnd(q, next, p.K)
	}

	if absent >= recent && !a.wasDropped(ctx, q, absent, end) {
		a.reportf(q.String(), "windows %d to %d are missing or incomplete, but were committed within the last day, "+
			"too recently to have expired: their objects were deleted, or are in another bucket", recent, absent)
		return nil
	}
	a.warnIfAllExpired(q, absent, end)
	return nil
}

// firstRecentWindow returns the first window that cannot have expired by now, or p.K+1.
func firstRecentWindow(p *Pointer, now record.Micros) uint64 {
	if k, ok := p.Recent.First(now); ok {
		return k
	}
	// A pointer that a resume has written lists no commits. But no window is committed before it
	// ends.
	if now < p.End.Add(sinkapi.MinObjectLifetime) {
		return p.K
	}
	return p.K + 1
}

func (a *audit) reportMissingEnd(q *queueKeys, first, last uint64) {
	a.reportf(q.String(), "windows %d to %d are committed but have no manifest: "+
		"they were deleted, or are in another bucket, or this is an outdated copy of the lake", first, last)
}

// wasDropped reports whether `queen lake drop` has taken the windows up to k out of the queue's
// table, after which the operator may delete them. end is when window k ended, or 0 if its manifest
// is gone.
func (a *audit) wasDropped(ctx context.Context, q *queueKeys, k uint64, end record.Micros) bool {
	s, before := a.newestSnapshot(ctx, q)
	switch {
	case before == 0:
		return false
	case end != 0:
		return end <= before
	}
	// The table lists each of these windows unless it was dropped, and the audit of the table
	// reports a listed object that is missing.
	return s.number("queen.k") >= int64(k) && s.number("queen.excluded-records") == 0 &&
		s.number("queen.missing-windows") == 0
}

// newestSnapshot returns the current snapshot of a queue's table, and the time before which the table has
// dropped all days. That time is 0 if there is no table, or no drop.
func (a *audit) newestSnapshot(ctx context.Context, q *queueKeys) (_ snapshot, droppedBefore record.Micros) {
	table := a.tables[sinkstate.TableRoot(a.options.Prefix, unescapeName(q.tenant), unescapeName(q.queue))]
	if table == nil {
		return snapshot{}, 0
	}
	m, err := newTableReader(table, a.store).readMetadata(ctx, table.newestVersion(anyFile))
	if err != nil {
		return snapshot{}, 0 // the audit of the table reports the error
	}
	before, err := time.Parse(time.DateOnly, m.current().Summary["queen.dropped-before"])
	if err != nil {
		return m.current(), 0
	}
	return m.current(), record.MicrosOf(before)
}

// warnIfAllExpired warns of a queue that has no complete window left. k is the last expired window,
// and end is the time at which that window ended. This is no problem, because all windows of a quiet
// queue can expire.
func (a *audit) warnIfAllExpired(q *queueKeys, k uint64, end record.Micros) {
	// The remaining windows may have no objects because they list only lost records. That is worth
	// reporting only if an earlier manifest names objects that are gone, which is the case when end
	// is nonzero.
	verified := len(q.manifests) > 0 && (len(q.data) > 0 || end == 0)
	if k > 0 && !verified {
		a.warnf(q.String(), "has no complete window, so no record was verified: "+
			"all windows up to %d, which ended at %s, have expired or were deleted", k, iso(end))
	}
}

// isUnderPrefix reports whether p, which may be nil, names a manifest of the audited lake.
func (a *audit) isUnderPrefix(q *queueKeys, p *Pointer) bool {
	return p != nil && p.Manifest == fmt.Sprintf("%s%010d.json", a.manifestDir(q), p.K)
}

func (a *audit) manifestDir(q *queueKeys) string {
	return a.options.Prefix + "/_queen/" + q.String() + "/windows/"
}

// listManifests returns the windows of a queue that have a manifest now.
func (a *audit) listManifests(ctx context.Context, q *queueKeys) (map[uint64]bool, error) {
	windows := map[uint64]bool{}
	for object, err := range a.store.List(ctx, a.manifestDir(q)) {
		if err != nil {
			return nil, err
		}
		if key := parseKey(a.options.Prefix+"/", object.Key); key.kind == manifestKey {
			windows[key.k] = true
		}
	}
	return windows, nil
}
