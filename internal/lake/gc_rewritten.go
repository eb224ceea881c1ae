package lake

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"queen/internal/sinkstate"
)

// This file finds the objects that an erasure has rewritten, on the days that a table has dropped. A lifecycle rule
// counts from the upload, so it would keep those objects longer than the rest of their day.
//
// Only its manifest says that an object was rewritten, and a day has hundreds of manifests. So GC reads them all only
// if the table still has the snapshot of an erasure, or if one of these samples was rewritten:
//   - the youngest object of each day, if it was uploaded late;
//   - the objects of the first windows, which the sink checks for its warning about an overdue GC.
//
// If GC misses a rewritten object, a lifecycle rule deletes that object about when it deletes the rest of its day.

const (
	// lateUpload is the time after the end of its window from which an upload counts as late.
	lateUpload = time.Hour
	// sampledWindows is how many of the first windows are samples.
	sampledWindows = 8
)

// rewrittenFinder finds the rewritten objects of the queue of one table.
type rewrittenFinder struct {
	*Reader
	queue         *QueueKeys
	droppedBefore string // a date
	hasErasure    bool   // the queue is known to have had an erasure
	hasLateUpload bool
}

// rewrittenObjects returns the rewritten objects of the days before a date.
func (r TableReader) rewrittenObjects(ctx context.Context, o Options, droppedBefore string) ([]Object, error) {
	m, err := r.ReadMetadata(ctx, r.NewestVersion())
	if err != nil {
		return nil, err
	}
	f := &rewrittenFinder{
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
	if f.hasLateUpload {
		o.Warnf(f.queue.String(), "%v. If you have never erased records of this queue, you can ignore this", err)
	}
	return nil, nil
}

func (f *rewrittenFinder) find(ctx context.Context) ([]Object, error) {
	objects, err := f.listDroppedDays(ctx)
	if err != nil {
		return nil, err
	}

	if !f.hasErasure {
		found, err := f.filter(ctx, f.sample(objects))
		if len(found) == 0 {
			return nil, err
		}
		f.hasErasure = true
	}
	return f.filter(ctx, objects)
}

// sample returns the objects that show whether an erasure has rewritten any, and sets f.hasLateUpload.
func (f *rewrittenFinder) sample(objects []Object) (samples []Object) {
	windows := map[uint64]bool{}
	for _, o := range objects {
		windows[f.options.ParseKey(o.Key).K] = true
		if len(windows) > sampledWindows {
			break
		}
		samples = append(samples, o)
	}

	for _, o := range youngestByDay(f.options, objects) {
		if o.Modified.Sub(f.options.ParseKey(o.Key).End.Time()) > lateUpload {
			f.hasLateUpload = true
			samples = append(samples, o)
		}
	}
	return samples
}

func youngestByDay(o Options, objects []Object) map[string]Object {
	youngest := map[string]Object{}
	for _, object := range objects {
		day := o.ParseKey(object.Key).date()
		if !object.Modified.Before(youngest[day].Modified) {
			youngest[day] = object
		}
	}
	return youngest
}

// listDroppedDays returns the data objects of the dropped days.
func (f *rewrittenFinder) listDroppedDays(ctx context.Context) (objects []Object, _ error) {
	for object, err := range f.Store.List(ctx, f.options.Prefix+"/"+f.queue.String()+"/dt=") {
		if err != nil {
			return nil, err
		}
		key := f.options.ParseKey(object.Key)
		if key.kind != dataKey {
			continue
		}

		if key.date() >= f.droppedBefore {
			break
		}
		if key.End <= startOfDay(f.droppedBefore) { // a window without alignment may reach into a day that stays
			objects = append(objects, object)
		}
	}
	return objects, nil
}

// filter returns those objects that their manifests call rewritten. It leaves an object without a valid manifest alone.
func (f *rewrittenFinder) filter(ctx context.Context, objects []Object) (rewritten []Object, _ error) {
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
	youngest := youngestByDay(o, objects)
	others := slices.DeleteFunc(slices.Clone(objects), func(object Object) bool {
		return youngest[o.ParseKey(object.Key).date()].Key == object.Key
	})

	err := deleteInOrder(ctx, remove, others, slices.Collect(maps.Values(youngest)))
	if IsAccessDenied(err) {
		return fmt.Errorf("%w. To remove the objects that an erasure has rewritten on dropped days, "+
			"gc needs s3:DeleteObject on %s/tenant=*", err, o.Prefix)
	}
	return err
}
