// Package rows has the input and the output of all file formats, and the loop that reads appends
// ahead of an encoder.
//
// It knows no format: encode/jsonl is the line format, encode/codec has the compressors, and
// encode/registry.go lists what exists. It is a separate package because both the formats and their
// registry need it.
package rows

import (
	"context"
	"errors"
	"fmt"

	"queen/internal/record"
	"queen/stages"
)

// Rows is the content of one object: its appends, in the order of the object, and how to get their
// bodies.
type Rows struct {
	// Appends are the listing's, sorted by (partition name bytes, stamp, offset); an encoder
	// refuses anything else.
	Appends []record.Append
	List    *record.Listing // its Parts are sorted by name
	// Read calls into once for each append in the order given, as sinkapi.Log.Bodies does. It is
	// called by several goroutines.
	Read func(ctx context.Context, appends []record.Append, into func(i int, body record.Body) error) error
	// Readers is how many reads of bodies are in flight, at least 1. It never shapes bytes.
	Readers int
	// Queue and Tenant are their names, for a format that has a place for them.
	Queue, Tenant string
}

// ErrOrder is wrapped by the errors for appends out of order: a bug in the sorting, not in the
// data.
var ErrOrder = errors.New("appends out of order")

// Check verifies that the appends are strictly in the order of an object, as far as can be seen
// without their headers, and returns what a manifest says of them. It touches no body. Stamps and
// offsets are compared as the frames are read (see sequence).
func (r Rows) Check() (stages.Stats, error) {
	s := stages.Stats{Records: r.List.Records, MinTS: r.List.MinTS, MaxTS: r.List.MaxTS}
	var prev record.Append
	for i, a := range r.Appends {
		if int64(a.Partition) >= int64(len(r.List.Partitions)) {
			return stages.Stats{}, fmt.Errorf("append %d is of partition %d of a listing of %d",
				i, a.Partition, len(r.List.Partitions))
		}
		same := i > 0 && a.Partition == prev.Partition
		if i > 0 && !same {
			was := r.List.Partitions[prev.Partition].Name
			name := r.List.Partitions[a.Partition].Name
			if name < was {
				return stages.Stats{}, fmt.Errorf("append %d: partition %q behind %q: %w", i, name, was, ErrOrder)
			}
			same = name == was
		}
		switch {
		case !same:
			s.Partitions++
		case a.Seg < prev.Seg || a.Seg == prev.Seg && a.Off <= prev.Off:
			return stages.Stats{}, fmt.Errorf("append %d of partition %q: (%d, %d) behind (%d, %d): %w",
				i, r.List.Partitions[a.Partition].Name, a.Seg, a.Off, prev.Seg, prev.Off, ErrOrder)
		}
		prev = a
	}
	return s, nil
}

// sequence is the last header that was checked in an object. It finds appends that are out of
// order, which their places in the log cannot show.
type sequence struct {
	any       bool
	name      string
	partition record.PartitionID
	ts        record.Micros
	base, end int64
}

// next checks the header of the next append; name is that of its partition.
func (s *sequence) next(name string, h *record.Header) error {
	here := sequence{
		any:       true,
		name:      name,
		partition: h.Partition,
		ts:        h.TS,
		base:      h.Base,
		end:       h.Base + int64(h.Count),
	}
	return s.follow(here, here)
}

// follow checks that first may come next, and moves on to last.
func (s *sequence) follow(first, last sequence) error {
	if s.any && (first.partition == s.partition || first.name == s.name) {
		fits := first.ts >= s.ts && first.base >= s.end
		if first.partition != s.partition {
			fits = first.ts > s.ts || first.ts == s.ts && first.base > s.base
		}
		if !fits {
			return fmt.Errorf(
				"partition %q: the append of stamp %d and offset %d stands behind that of %d and %d: %w: %w",
				first.name, first.ts, first.base, s.ts, s.base, ErrOrder, record.ErrCorrupt)
		}
	}
	*s = last
	return nil
}
