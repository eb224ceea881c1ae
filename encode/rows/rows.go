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
	"queen/stages/typed"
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
	// Columns are the typed columns of the window. A format without columns may ignore them.
	Columns []typed.LakeColumn
}

// ErrOrder is wrapped by every error about appends that are out of order. It indicates a bug in the
// sorting, not bad data.
var ErrOrder = errors.New("appends out of order")

// Check verifies that the appends are sorted by partition name and log position, and returns the
// statistics for the manifest. It reads nothing from the log. Timestamps and offsets are checked
// later, when each append is read (see Scan).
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

// CountUpTo returns how many of the first appends together weigh at most limit bytes. If the first
// append alone weighs more, it returns 1.
func CountUpTo(appends []record.Append, limit int64) int {
	var weight int64
	for i := range appends {
		weight += int64(appends[i].Weight)
		if weight > limit && i > 0 {
			return i
		}
	}
	return len(appends)
}
