package lake

import (
	"context"
	"fmt"
	"maps"
	"time"

	"queen/stages/record"
)

// This file finds windows that are missing at the end of a lake. They leave no gap, so only the
// broker's commit pointer shows that they existed.

// minExpiryAge is the shortest lifetime that a lifecycle rule can give an object.
const minExpiryAge = 24 * time.Hour

// checkEnd compares a queue's last window in the lake with the broker's commit pointer p, which may
// be nil.
func (a *audit) checkEnd(ctx context.Context, q *queueKeys, p *Pointer) error {
	if a.isUnderPrefix(q, p) {
		return a.checkPointer(ctx, q, p)
	}
	switch {
	case q.sink == "": // the queue has no valid manifest; an invalid manifest was reported already
		return nil
	case p != nil:
		a.warnf(q.String(),
			"continues under another prefix (%s), so missing last windows cannot be detected", p.Manifest)
	case a.options.Log != nil:
		a.warnf(q.String(),
			"the broker has no commit pointer of sink %q, so missing last windows cannot be detected", q.sink)
	}
	return a.checkAllExpired(ctx, q, q.expired, q.expiredEnd, false)
}

// checkPointer checks that the lake has every window up to the commit pointer p. The pointer was
// read after the lake was listed.
func (a *audit) checkPointer(ctx context.Context, q *queueKeys, p *Pointer) error {
	next := q.last + 1
	if q.last == 0 {
		next = p.K
	}
	if next <= p.K { // the sink may have committed more since the listing
		now, err := a.listManifests(ctx, q)
		if err != nil {
			return err
		}
		for now[next] {
			next++
		}
		maps.DeleteFunc(q.data, func(key string, _ Object) bool {
			k := parseKey(a.options.Prefix+"/", key).k
			return k > q.last && now[k]
		})
	}
	switch {
	case next > p.K:
		return a.checkAllExpired(ctx, q, q.expired, q.expiredEnd, true)
	case len(q.manifests) == 0:
		return a.checkAllExpired(ctx, q, p.K, p.End, true)
	}
	a.reportf(q.String(), "windows %d to %d are committed but have no manifest: "+
		"they were deleted, or are in another bucket, or this is an outdated copy of the lake", next, p.K)
	return nil
}

// checkAllExpired reports a queue that has no complete window left. k is the last expired window,
// and end is the time at which that window ended. current is set if the broker still writes to this
// lake.
//
// Normally the report is only a warning, because all windows of a quiet queue can expire. But no
// lifecycle rule removes an object within 24 hours. So the report is a problem if current is set
// and window k ended less than 24 hours ago.
func (a *audit) checkAllExpired(ctx context.Context, q *queueKeys, k uint64, end record.Micros, current bool) error {
	// The remaining windows may have no objects because they list only lost records. That is worth
	// reporting only if an earlier manifest names objects that are gone, which is the case when end
	// is nonzero.
	verified := len(q.manifests) > 0 && (len(q.data) > 0 || end == 0)
	if k == 0 || verified {
		return nil
	}
	if current {
		now, err := a.options.Log.SafeTime(ctx)
		if err != nil {
			return err
		}
		if now < end.Add(minExpiryAge) {
			a.reportf(q.String(), "has no complete window, and window %d ended at %s, too recently to have expired: "+
				"its objects were deleted, or are in another bucket", k, iso(end))
			return nil
		}
	}
	a.warnf(q.String(), "has no complete window, so no record was verified: "+
		"all windows up to %d, which ended at %s, have expired or were deleted", k, iso(end))
	return nil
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
