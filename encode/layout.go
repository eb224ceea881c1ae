package encode

import (
	"context"
	"fmt"

	"queen/stages"
	"queen/stages/record"
)

// Layout is how the records of a window are spread over data objects. The objects and their order
// depend only on the window's listing (the list of its appends). So a second attempt at the window
// writes the same objects.
type Layout struct {
	Name string // as in settings, intents and manifests
	// next returns how many of the remaining sorted appends form the next object. rest is not
	// empty, and the result is at least 1.
	//
	// If next is nil, the whole window is one object. An empty window then still gets an object,
	// unless its intent sets OmitEmpty. If next is set, an empty window produces no objects.
	next func(list *record.Listing, rest []record.Append) int
}

// Layouts returns all layouts, the default first.
func Layouts() []Layout {
	return []Layout{
		{Name: "merged"},
		{Name: "per-partition", next: samePartition},
	}
}

// findLayout finds the layout that an intent names.
func findLayout(name string) (Layout, error) {
	for _, l := range Layouts() {
		if l.Name == name {
			return l, nil
		}
	}
	return Layout{}, &UnknownError{Layout: name}
}

// samePartition makes one object for each partition name. A partition that was deleted and
// recreated within the window still gets a single object.
func samePartition(list *record.Listing, rest []record.Append) int {
	part := rest[0].Partition
	for i, a := range rest {
		if a.Partition != part && list.Partitions[a.Partition].Name != list.Partitions[part].Name {
			return i
		}
	}
	return len(rest)
}

// encodeObjects writes the objects of a job one after another, so the job needs only as much memory
// as its largest object.
func (s *Stage) encodeObjects(ctx context.Context, f Format, w *chunker) error {
	job := w.job
	if err := job.CheckComplete(); err != nil {
		return err
	}
	layout, err := findLayout(job.Intent.Layout)
	if err != nil {
		return err
	}

	if len(job.Sorted) == 0 && (layout.next != nil || job.Intent.OmitEmpty) {
		return w.emit(stages.Chunk{Job: job, EndOfJob: true})
	}
	if layout.next == nil {
		return s.encodeObject(ctx, f, &job.Listing, job.Sorted, w, true)
	}

	for rest := job.Sorted; len(rest) > 0; {
		n := layout.next(&job.Listing, rest)
		list := subListing(&job.Listing, rest[:n])
		object, err := s.measureObject(ctx, list)
		if err != nil {
			return err
		}
		w.object = object
		if err := s.encodeObject(ctx, f, list, rest[:n], w, n == len(rest)); err != nil {
			return fmt.Errorf("partition %q: %w", object.Partition, err)
		}
		rest = rest[n:]
	}
	return nil
}

// encodeObject writes one object; list is the part of the listing that belongs to this object.
func (s *Stage) encodeObject(
	ctx context.Context, f Format, list *record.Listing, appends []record.Append, w *chunker, end bool,
) error {
	stats, err := f.Encode(ctx, w, Rows{
		Appends: appends,
		List:    list,
		Workers: s.workers(w.job),
		Queue:   w.job.Queue.Name,
		Tenant:  s.tenant.String(),
		Columns: w.job.Intent.Columns,
		Read: func(ctx context.Context, appends []record.Append, into func(int, record.Body) error) error {
			return s.read(ctx, list, appends, into)
		},
	})
	if err != nil {
		return err
	}

	last := w.take()
	last.EndOfObject = !end
	last.EndOfJob = end
	last.Stats = stats
	return w.emit(last)
}

// subListing returns a listing of only the given appends and their partitions, so that the encoding
// of an object is independent of the rest of the window. To avoid a copy, it changes the partition
// indexes in appends in place. That is safe because a job is encoded only once.
func subListing(whole *record.Listing, appends []record.Append) *record.Listing {
	low := appends[0].Partition
	high := appends[0].Partition
	for _, a := range appends {
		low = min(low, a.Partition)
		high = max(high, a.Partition)
	}
	for i := range appends {
		appends[i].Partition -= low
	}

	list := *whole
	list.Partitions = whole.Partitions[low : high+1]
	list.Appends = appends
	list.Records = 0
	list.Weight = 0
	return &list
}

// measureObject returns the offset range of one object, and fills in the totals of list. The
// object's key contains the offsets and is needed before the upload starts. Listings omit offsets
// to save memory, so measureObject must read the header of each append from the log.
func (s *Stage) measureObject(ctx context.Context, list *record.Listing) (*stages.Object, error) {
	object := &stages.Object{Partition: list.Partitions[list.Appends[0].Partition].Name}
	n := 0
	err := s.read(ctx, list, list.Appends, func(i int, body record.Body) error {
		h := body.Header()
		if i != n || i >= len(list.Appends) || h.Partition != list.Partitions[list.Appends[i].Partition].ID ||
			h.Count < 1 {
			return fmt.Errorf(
				"measure partition %q: got append %d of %d with %d records of partition %d, expected append %d: %w",
				object.Partition, i, len(list.Appends), h.Count, h.Partition, n, record.ErrCorrupt)
		}

		first := h.Base
		last := h.Base + int64(h.Count) - 1
		if n == 0 {
			object.First = first
			object.Last = last
			list.MinTS = h.TS
			list.MaxTS = h.TS
		}

		object.First = min(object.First, first)
		object.Last = max(object.Last, last)
		list.MinTS = min(list.MinTS, h.TS)
		list.MaxTS = max(list.MaxTS, h.TS)
		list.Records += int64(h.Count)
		list.Weight += int64(h.Weight)
		n++
		return nil
	})

	if err == nil && n != len(list.Appends) {
		err = fmt.Errorf("measure partition %q: got %d of %d appends: %w",
			object.Partition, n, len(list.Appends), record.ErrCorrupt)
	}
	return object, err
}
