package erase

import (
	"context"
	"fmt"
	"slices"
	"sort"

	"golang.org/x/sync/errgroup"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// window is a window with named records.
type window struct {
	k             uint64
	start, end    record.Micros
	bytes         int64 // of its objects, as committed
	objects       int64 // at most
	manifestBytes int64
	hasErased     bool
}

func windowOf(m *upload.ManifestReader) window {
	w := window{
		k: m.K, start: m.Start, end: m.End, bytes: m.Bytes, objects: 1, manifestBytes: m.Size, hasErased: m.HasErased,
	}
	if m.Layout != "merged" {
		w.objects = int64(m.Partitions)
	}
	return w
}

// recordsOf returns the records of a window that must leave its files.
func (e *Eraser) recordsOf(w window) record.Runs { return e.recordsBetween(w.start, w.end) }

// recordsBetween returns the records with from <= timestamp < before that must leave the files.
func (e *Eraser) recordsBetween(from, before record.Micros) record.Runs {
	named := e.named.Between(from, before)
	if unfinished := e.unfinished.Between(from, before); len(unfinished) > 0 {
		return named.Union(unfinished)
	}
	return named
}

// windowsFrom returns the affected windows that end after a timestamp.
func (e *Eraser) windowsFrom(ts record.Micros) []window {
	return e.windows[sort.Search(len(e.windows), func(i int) bool { return e.windows[i].end > ts }):]
}

// locateWindows finds the windows of the named records.
//
// An earlier erasure may have marked records in these windows, and may have been forgotten with a restore. An object
// is always rewritten without all the records that its manifest lists, so those have to leave the table too.
func (e *Eraser) locateWindows(ctx context.Context) (err error) {
	e.unfinished = nil
	if e.windows, err = e.bisect(ctx, 1, e.state.Through, e.named); err != nil {
		return err
	}

	marked := slices.DeleteFunc(slices.Clone(e.windows), func(w window) bool { return !w.hasErased })
	unfinished := make([]record.Runs, len(marked))
	for _, err := range e.inParallel(ctx, marked, func(i int) error {
		m, err := e.readManifest(ctx, marked[i])
		if m == nil {
			return err
		}
		for _, t := range targetsOf(m, m.Erased.Minus(e.named)) {
			if t.Records > t.liveRecords {
				unfinished[i] = append(unfinished[i], t.runs...)
			}
		}
		return nil
	}) {
		if err != nil {
			return err
		}
	}

	e.unfinished = record.NewRuns(slices.Concat(unfinished...))
	e.isLocated = true
	return nil
}

// bisect returns the windows from first to last that have a timestamp of the records, in order. It reads about 11
// of 2,000 manifests for one window, and none twice.
func (e *Eraser) bisect(ctx context.Context, first, last uint64, records record.Runs) ([]window, error) {
	if len(records) == 0 || first > last {
		return nil, nil
	}

	middle := first + (last-first)/2
	w, err := e.firstWindow(ctx, middle, last)
	switch {
	case err != nil:
		return nil, err
	case w.k == 0:
		return e.bisect(ctx, first, middle-1, records)
	}

	var earlier, later []window
	group, ctx := errgroup.WithContext(ctx)
	search := func(result *[]window, first, last uint64, from, before record.Micros) {
		group.Go(func() error {
			return stages.CatchPanic(func() (err error) {
				*result, err = e.bisect(ctx, first, last, records.Between(from, before))
				return err
			})
		})
	}
	search(&earlier, first, middle-1, record.Beginning, w.start)
	search(&later, w.k+1, last, w.end, e.state.Last+1)
	if err := group.Wait(); err != nil {
		return nil, err
	}

	if len(records.Between(w.start, w.end)) > 0 {
		earlier = append(earlier, w)
	}
	return append(earlier, later...), nil
}

// firstWindow returns the first window from k to last that has a manifest, or the zero value.
func (e *Eraser) firstWindow(ctx context.Context, k, last uint64) (window, error) {
	if err := e.transfers.Acquire(ctx, 1); err != nil {
		return window{}, context.Cause(ctx)
	}
	defer e.transfers.Release(1)

	for k != 0 && k <= last {
		m, err := e.openManifest(ctx, k)
		if m != nil {
			return windowOf(m), nil
		}
		if err == nil {
			k, err = e.env.Windows.NextAfter(ctx, k)
		}
		if err != nil {
			return window{}, err
		}
	}
	return window{}, nil
}

func (e *Eraser) openManifest(ctx context.Context, k uint64) (*upload.ManifestReader, error) {
	m, err := e.env.Windows.OpenManifest(ctx, k)
	return m, blame(e.env.Windows.ManifestKey(k), err)
}

// Limits of findOldestRecord.
const (
	maxSearchedKeys    = 10_000
	maxSearchedWindows = 64
	listingPageKeys    = 100
)

// findOldestRecord returns the timestamp from which the lake has the queue's records. Earlier ones were skipped, or
// have expired. A window that an erasure has rewritten does not count if it has outlived its successor.
func (e *Eraser) findOldestRecord(ctx context.Context) (record.Micros, error) {
	lake := e.env.Windows
	root := sinkapi.DataRoot(lake.Prefix, lake.Identity.Tenant, lake.Identity.Queue)
	oldest := e.state.Last + 1
	var previous uint64
	var keys, windows int
	for object, err := range lake.Client.ListPaged(ctx, root, "", listingPageKeys) {
		keys++
		if err != nil || keys > maxSearchedKeys {
			return oldest, blame(root, err)
		}
		k := upload.WindowOf(object.Key)
		if k <= previous {
			continue
		}

		m, err := e.openManifest(ctx, k)
		if err != nil {
			return 0, fmt.Errorf("find the oldest window: %w", err)
		}
		if m == nil || m.MinTS == nil {
			continue
		}
		if previous == 0 || k > previous+1 {
			oldest = *m.MinTS
		}

		previous = k
		windows++
		if !m.Rewritten || windows == maxSearchedWindows {
			break
		}
	}
	return oldest, nil
}
