package audit

import (
	"cmp"
	"context"
	"maps"

	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file finds windows that are missing at the beginning or the end of a lake. They leave no gap,
// so only the broker's commit pointer shows that they existed, and when they were committed.

// checkEnd compares a queue's first and last window in the lake with the broker's commit pointer.
func (a *audit) checkEnd(ctx context.Context, q *queueAudit, c coverage) error {
	p := c.pointer
	switch {
	case c.movedAway:
		a.options.Warnf(q.String(), "sink %q has moved to %s, which has the windows from %d on",
			c.sink, c.series.Describe(), c.series.First)
		if len(q.Manifests) > 0 && q.Last+1 < c.series.First {
			a.reportMissingEnd(q, q.Last+1, c.series.First-1)
		}
	case c.otherLake != "":
		a.reportf(q.String(), "is not in the lake of sink %q, which is registered to %s: "+
			"verify that lake, or this one without the broker", c.sink, c.otherLake)
	case p != nil && p.K < c.firstWindow(): // nothing was committed to this lake yet
		a.noteEarlierWindows(q, c)
		return nil
	case a.IsUnderPrefix(q.QueueKeys, p):
		a.noteEarlierWindows(q, c)
		return a.checkPointer(ctx, q, c)
	case q.Sink == "": // the queue has no valid manifest; an invalid manifest was reported already
		return nil
	case p != nil:
		a.options.Warnf(q.String(),
			"continues under another prefix (%s), so missing last windows cannot be detected", p.Manifest)
	case a.options.Log != nil:
		a.options.Warnf(q.String(),
			"the broker has no commit pointer of sink %q, so missing last windows cannot be detected", q.Sink)
	}

	a.warnIfAllExpired(q, q.Expired, q.ExpiredEnd)
	return nil
}

// expireSurvivors counts all windows of a queue as expired if an erasure has rewritten them, and the windows that
// were committed after them are gone. checkPointer then decides whether those windows can have expired.
func (a *audit) expireSurvivors(ctx context.Context, q *queueAudit) error {
	if !q.MayOutliveSuccessors {
		return nil
	}
	c, err := a.findCoverage(ctx, q)
	if err != nil || c.movedAway || !a.IsUnderPrefix(q.QueueKeys, c.pointer) || c.pointer.K <= q.Last {
		return err
	}

	listed, err := a.ListManifests(ctx, q.QueueKeys) // the sink may have committed more since the listing
	if err == nil && !listed[max(q.Last+1, c.firstWindow())] {
		a.Expire(q.QueueKeys, q.Last)
	}
	return err
}

// noteEarlierWindows notes in the summary where a queue's earlier windows are, if the sink has moved
// here.
func (a *audit) noteEarlierWindows(q *queueAudit, c coverage) {
	if c.series.Earlier.Lake != "" {
		earlier := lake.EarlierWindows{Queue: q.Queue, Last: c.series.First - 1, Location: c.series.Earlier}
		a.Summary.Broker.EarlierWindows = append(a.Summary.Broker.EarlierWindows, earlier)
	}
}

// checkPointer checks that the lake has every window up to the commit pointer, except for windows
// that may have expired, or that an operator may have deleted. The pointer was read after the lake
// was listed.
func (a *audit) checkPointer(ctx context.Context, q *queueAudit, c coverage) error {
	p := c.pointer
	now, err := a.options.Log.SafeTime(ctx)
	if err != nil {
		return err
	}

	recent := max(firstRecentWindow(p, now), c.firstWindow())
	next := max(q.Last+1, c.firstWindow())
	if q.Last == 0 {
		next = min(recent, p.K)
	}

	if next <= p.K { // the sink may have committed more since the listing
		listed, err := a.ListManifests(ctx, q.QueueKeys)
		if err != nil {
			return err
		}

		for listed[next] {
			next++
		}
		for k := range listed {
			if k > q.Last && k >= c.firstWindow() {
				q.firstLate = min(k, cmp.Or(q.firstLate, k))
			}
		}
		maps.DeleteFunc(q.Data, func(key string, _ lake.Object) bool {
			k := a.options.ParseKey(key).K
			return k > q.Last && listed[k]
		})
	}

	absent, end := q.Expired, q.ExpiredEnd // the last window that is absent from the lake's beginning
	switch {
	case next > p.K:
	case len(q.Manifests) == 0:
		absent, end = p.K, p.End
	default:
		a.reportMissingEnd(q, next, p.K)
	}

	if absent >= recent { // an operator who has removed a deleted queue's table may delete its windows
		removed, err := a.options.Log.RemovedThrough(ctx, c.sink, q.Queue)
		if err != nil || absent <= removed {
			return err
		}
		recent = max(recent, removed+1)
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
func firstRecentWindow(p *sinkapi.Pointer, now record.Micros) uint64 {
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

func (a *audit) reportMissingEnd(q *queueAudit, first, last uint64) {
	a.reportf(q.String(), "windows %d to %d are committed but have no manifest: "+
		"they were deleted, or are in another bucket, or this is an outdated copy of the lake", first, last)
}

// wasDropped reports whether `queen lake drop` has taken the windows up to k out of the queue's
// table, after which the operator may delete them. end is when window k ended, or 0 if its manifest
// is gone.
func (a *audit) wasDropped(ctx context.Context, q *queueAudit, k uint64, end record.Micros) bool {
	s, before := a.NewestSnapshot(ctx, q.QueueKeys)
	switch {
	case before == 0:
		return false
	case end != 0:
		return end <= before
	}
	// The table lists each of these windows unless it was dropped, and the audit of the table
	// reports a listed object that is missing.
	return s.Number("queen.k") >= int64(k) && s.Number("queen.excluded-records") == 0 &&
		s.Number("queen.missing-windows") == 0
}

// warnIfAllExpired warns of a queue that has no complete window left. k is the last expired window,
// and end is the time at which that window ended. This is no problem, because all windows of a quiet
// queue can expire.
func (a *audit) warnIfAllExpired(q *queueAudit, k uint64, end record.Micros) {
	// The remaining windows may have no objects because they list only lost records or new columns.
	// That is worth reporting only if an earlier manifest names objects that are gone, which is the
	// case when end is nonzero.
	verified := len(q.Manifests) > 0 && (len(q.Data) > 0 || end == 0)
	if k > 0 && !verified {
		a.options.Warnf(q.String(), "has no complete window, so no record was verified: "+
			"all windows up to %d, which ended at %s, have expired or were deleted", k, lake.FormatTime(end))
	}
}
