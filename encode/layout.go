package encode

import (
	"context"
	"fmt"

	"queen/internal/record"
	"queen/stages"
)

// Layout is how the records of a window are spread over data objects. Its objects are a pure
// function of the listing, and come in a fixed order.
type Layout struct {
	Name string // as in settings, intents and manifests
	// next returns how many of the remaining sorted appends make the next object: at least 1, and
	// at least 1 remains. nil = each window is one object, even without appends; otherwise a window
	// without appends has no object.
	next func(list *record.Listing, rest []record.Append) int
}

// Layouts is the one list of layouts, the default first.
func Layouts() []Layout {
	return []Layout{
		{"merged", nil},
		{"per-partition", samePartition},
	}
}

// layoutOf finds the layout that an intent names.
func layoutOf(name string) (Layout, error) {
	for _, l := range Layouts() {
		if l.Name == name {
			return l, nil
		}
	}
	return Layout{}, &UnknownError{Layout: name}
}

// samePartition makes one object for each partition name. Incarnations of one name share it.
func samePartition(list *record.Listing, rest []record.Append) int {
	part := rest[0].Partition
	for i, a := range rest {
		if a.Partition != part && list.Partitions[a.Partition].Name != list.Partitions[part].Name {
			return i
		}
	}
	return len(rest)
}

// objects writes the objects of a job, one after the other, so that together they take no more
// memory than the largest of them.
func (s *Stage) objects(ctx context.Context, f Format, w *chunker) error {
	job := w.job
	layout, err := layoutOf(job.Intent.Layout)
	if err != nil {
		return err
	}
	if layout.next == nil {
		return s.object(ctx, f, &job.Listing, job.Sorted, w, true)
	}
	if len(job.Sorted) == 0 {
		return w.emit(stages.Chunk{Job: job, EndOfJob: true})
	}
	for rest := job.Sorted; len(rest) > 0; {
		n := layout.next(&job.Listing, rest)
		list := excerpt(&job.Listing, rest[:n])
		object, err := s.measure(ctx, list)
		if err != nil {
			return err
		}
		w.object = object
		if err := s.object(ctx, f, list, rest[:n], w, n == len(rest)); err != nil {
			return fmt.Errorf("partition %q: %w", object.Partition, err)
		}
		rest = rest[n:]
	}
	return nil
}

// object writes one object; list is the part of the listing that belongs to this object.
func (s *Stage) object(
	ctx context.Context, f Format, list *record.Listing, appends []record.Append, w *chunker, end bool,
) error {
	stats, err := f.Encode(ctx, w, Rows{
		Appends: appends,
		List:    list,
		Readers: s.readers(),
		Queue:   w.job.Queue.Name,
		Tenant:  s.tenant,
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

// excerpt is the listing of the appends of one object: its Parts are those of these appends, so
// what a format sees of an object does not depend on what else is in the window. The appends are
// changed in place to point to them, because a copy would take as much memory as the list. That is
// safe since a job is encoded once.
func excerpt(whole *record.Listing, appends []record.Append) *record.Listing {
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

// measure reads the headers of the appends of one object: its key has offsets in it, and must be
// known before the first byte is sent. A listing has no offsets (it takes 24 bytes an append), so
// the frames are read once more, and nothing of them is kept. It returns the object, and sets the
// sums of its listing.
func (s *Stage) measure(ctx context.Context, list *record.Listing) (*stages.Object, error) {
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
