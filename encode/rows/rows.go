// Package rows defines the input of every file format: the records of a window, in order. It also
// reads records ahead of an encoder, so that the encoder does not wait for the log.
//
// These types cannot be in package encode, because encode imports the formats that need them.
package rows

import (
	"context"
	"errors"
	"fmt"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Rows is the content of one object: a sorted list of appends, and a function that reads their
// records. An append is the records that one push added to one partition.
type Rows struct {
	// Appends come from the listing, and are sorted by (partition name bytes, timestamp, offset).
	// An encoder rejects any other order.
	Appends []record.Append
	List    *record.Listing // its Partitions are sorted by name
	// Read reads the body (the records) of each append, and passes it to the callback into, in the
	// order of appends. sinkapi.Log.Bodies does the same. Several goroutines call Read at the same
	// time.
	Read func(ctx context.Context, appends []record.Append, into func(i int, body record.Body) error) error
	// Workers is how many goroutines read bodies, and how many compress; at least 1. It does not
	// affect the output.
	Workers int
	// Queue and Tenant are names, for formats that store them as metadata.
	Queue, Tenant string
	// Columns are the typed columns of the window. A format without columns ignores them.
	Columns []sinkapi.LakeColumn
}

// ErrOrder is wrapped by every error about appends that are out of order. It indicates a bug in the
// sorting, not bad data.
var ErrOrder = errors.New("appends out of order")

// Check verifies that the appends are sorted by partition name and log position, and returns the
// statistics for the manifest. It reads nothing from the log. Timestamps and offsets are checked
// later, when each append is read (see sortKey).
func (r Rows) Check() (stages.Stats, error) {
	s := stages.Stats{Records: r.List.Records, MinTS: r.List.MinTS, MaxTS: r.List.MaxTS}
	var prev record.Append
	for i, a := range r.Appends {
		if int64(a.Partition) >= int64(len(r.List.Partitions)) {
			return stages.Stats{}, fmt.Errorf("append %d has partition index %d, but the listing has %d partitions",
				i, a.Partition, len(r.List.Partitions))
		}
		same := i > 0 && a.Partition == prev.Partition
		if i > 0 && !same {
			prevName := r.List.Partitions[prev.Partition].Name
			name := r.List.Partitions[a.Partition].Name
			if name < prevName {
				return stages.Stats{}, fmt.Errorf("append %d: partition %q follows %q: %w", i, name, prevName, ErrOrder)
			}
			same = name == prevName
		}
		switch {
		case !same:
			s.Partitions++
		case a.Seg < prev.Seg || (a.Seg == prev.Seg && a.Off <= prev.Off):
			return stages.Stats{}, fmt.Errorf("append %d of partition %q: log position (%d, %d) follows (%d, %d): %w",
				i, r.List.Partitions[a.Partition].Name, a.Seg, a.Off, prev.Seg, prev.Off, ErrOrder)
		}
		prev = a
	}
	return s, nil
}

// sortKey is the position of an append in the order of an object, taken from its header. Comparing
// consecutive keys detects misordered appends that their log positions do not reveal.
type sortKey struct {
	valid     bool
	name      string
	partition record.PartitionID
	ts        record.Micros
	base, end int64
}

// advance checks that the append with header h, of the named partition, may follow s. It then sets
// s to the key of that append.
func (s *sortKey) advance(name string, h *record.Header) error {
	key := sortKey{
		valid:     true,
		name:      name,
		partition: h.Partition,
		ts:        h.TS,
		base:      h.Base,
		end:       h.Base + int64(h.Count),
	}
	return s.advanceOver(key, key)
}

// advanceOver checks that first may follow s, and sets s to last.
func (s *sortKey) advanceOver(first, last sortKey) error {
	if s.valid && (first.partition == s.partition || first.name == s.name) {
		ordered := first.ts >= s.ts && first.base >= s.end
		if first.partition != s.partition {
			ordered = first.ts > s.ts || (first.ts == s.ts && first.base > s.base)
		}
		if !ordered {
			return fmt.Errorf(
				"partition %q: append at timestamp %d, offset %d follows timestamp %d, offset %d: %w: %w",
				first.name, first.ts, first.base, s.ts, s.base, ErrOrder, record.ErrCorrupt)
		}
	}
	*s = last
	return nil
}
