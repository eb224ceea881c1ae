package lake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"queen/internal/sinkstate"
)

// This file finds the objects that an erasure has rewritten, on the days that a table has dropped. A lifecycle rule
// counts from the upload, so it would keep those objects longer than the rest of their day.
//
// Only its manifest says that an object was rewritten, and a day has hundreds of manifests. So GC reads them only:
//   - while the table has the snapshot of an erasure; or
//   - if the youngest object of the day was uploaded late, and its manifest says that it was rewritten.
//
// On any other day, a lifecycle rule deletes the rewritten objects about when it deletes the others.

// lateUpload is how long after the end of its window an object may be uploaded without being checked.
const lateUpload = time.Hour

// rewrittenFinder finds the rewritten objects of the queue of one table.
type rewrittenFinder struct {
	*Reader
	queue         *QueueKeys
	droppedBefore string // a date
	hasErasure    bool   // the table has the snapshot of an erasure
}

// rewrittenObjects returns the rewritten objects of the days before a date, oldest first.
func (r TableReader) rewrittenObjects(ctx context.Context, o Options, droppedBefore string) ([]Object, error) {
	m, err := r.ReadMetadata(ctx, r.NewestVersion())
	if err != nil {
		return nil, err
	}
	f := rewrittenFinder{
		Reader:        NewReader(r.Store, o),
		queue:         &QueueKeys{Tenant: r.Tenant, Queue: m.Properties["queen.queue"]},
		droppedBefore: droppedBefore,
		hasErasure:    slices.ContainsFunc(m.Snapshots, Snapshot.isErasure),
	}
	if sinkstate.TableName(f.queue.Queue) != r.Name {
		return nil, Damagef(r.MetadataKey(m.Version), "names the queue %.300q, which has another table", f.queue.Queue)
	}

	objects, err := f.find(ctx)
	if !IsAccessDenied(err) {
		return objects, err
	}
	err = fmt.Errorf("%w. To find the objects that an erasure has rewritten, gc needs s3:ListBucket, "+
		"and s3:GetObject on %s/_queen/tenant=*", err, o.Prefix)
	if f.hasErasure {
		return nil, err
	}
	o.Warnf(f.queue.String(), "%v. If you have never erased records of this queue, you can ignore this", err)
	return nil, nil
}

func (f rewrittenFinder) find(ctx context.Context) (rewritten []Object, _ error) {
	days, err := f.listDroppedDays(ctx)
	if err != nil {
		return nil, err
	}

	for _, objects := range days {
		if !f.hasErasure {
			youngest := slices.MaxFunc(objects, compareAge)
			if youngest.Modified.Sub(f.options.ParseKey(youngest.Key).End.Time()) <= lateUpload {
				continue
			}
			found, err := f.filter(ctx, []Object{youngest})
			if err != nil {
				return nil, err
			}
			if len(found) == 0 {
				continue
			}
		}

		found, err := f.filter(ctx, objects)
		if err != nil {
			return nil, err
		}
		rewritten = append(rewritten, found...)
	}
	slices.SortFunc(rewritten, compareAge)
	return rewritten, nil
}

func compareAge(a, b Object) int {
	return cmp.Or(a.Modified.Compare(b.Modified), strings.Compare(a.Key, b.Key))
}

// listDroppedDays returns the data objects of each dropped day that still has any.
func (f rewrittenFinder) listDroppedDays(ctx context.Context) (map[string][]Object, error) {
	days := map[string][]Object{}
	for object, err := range f.Store.List(ctx, f.options.Prefix+"/"+f.queue.String()+"/dt=") {
		if err != nil {
			return nil, err
		}
		key := f.options.ParseKey(object.Key)
		if key.kind != dataKey {
			continue
		}

		day := key.date()
		if day >= f.droppedBefore {
			break
		}
		if key.End <= startOfDay(f.droppedBefore) { // a window without alignment may reach into a day that stays
			days[day] = append(days[day], object)
		}
	}
	return days, nil
}

// filter returns those objects that their manifests call rewritten. It leaves an object without a valid manifest alone.
func (f rewrittenFinder) filter(ctx context.Context, objects []Object) (rewritten []Object, _ error) {
	const usualSize = 64 << 10 // the manifests' sizes are unknown
	manifests := map[uint64]Object{}
	listed := map[string]Object{}
	for _, o := range objects {
		k := f.options.ParseKey(o.Key).K
		manifests[k] = Object{Key: f.ManifestKey(f.queue, k), Size: usualSize}
		listed[o.Key] = o
	}

	defer Expect(f.Store, sortedByKey(manifests))()
	for _, k := range slices.Sorted(maps.Keys(manifests)) {
		m, err := f.ReadManifest(ctx, manifests[k].Key)
		if IsNotFound(err) || errors.As(err, new(Damage)) {
			continue
		}
		if err != nil {
			return nil, err
		}

		for _, o := range m.Objects {
			if object, isListed := listed[o.Key]; isListed && len(o.Earlier) > 0 {
				rewritten = append(rewritten, object)
			}
		}
	}
	return rewritten, nil
}

// deleteRewritten removes the result of rewrittenObjects. The youngest object of each day goes last, because
// the next run finds the others by that object.
func deleteRewritten(ctx context.Context, o Options, objects []Object, remove deleteFunc) error {
	youngest := map[string]Object{}
	dayOf := func(object Object) string { return o.ParseKey(object.Key).date() }
	for _, object := range objects {
		youngest[dayOf(object)] = object
	}
	others := slices.DeleteFunc(slices.Clone(objects), func(x Object) bool { return youngest[dayOf(x)].Key == x.Key })

	err := deleteInOrder(ctx, remove, others, slices.Collect(maps.Values(youngest)))
	if IsAccessDenied(err) {
		return fmt.Errorf("%w. To remove the objects that an erasure has rewritten on dropped days, "+
			"gc needs s3:DeleteObject on %s/tenant=*", err, o.Prefix)
	}
	return err
}
