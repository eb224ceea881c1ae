package rows

import (
	"context"
	"fmt"

	"queen/stages/record"
)

// Scan reads a run of consecutive appends for one worker, and checks their headers. Workers read
// their runs at the same time, so the order between two runs is checked later, with CheckFollows.
type Scan struct {
	first, last sortKey
	records     int64 // in the appends that were read
	prefetched  byte  // keeps the compiler from removing the loads in prefetchNames
}

// Read calls visit for each of the appends, which are a part of r.Appends. name is the name of the
// append's partition, and h is valid until visit returns. visit must check that the body contains
// the records that h declares.
//
// The error wraps record.ErrCorrupt if an append is missing, is not the listed append, or is out of
// order. An error from visit is returned unchanged.
func (s *Scan) Read(
	ctx context.Context, r Rows, appends []record.Append,
	visit func(name string, h *record.Header, body record.Body) error,
) error {
	*s = Scan{}
	next := 0
	var h record.Header // declared once, because it escapes to the heap

	err := r.Read(ctx, appends, func(i int, body record.Body) error {
		if i != next || i >= len(appends) {
			return fmt.Errorf("read appends: got append %d of %d, expected %d: %w",
				i, len(appends), next, record.ErrCorrupt)
		}
		if i%prefetchBatch == 0 {
			s.prefetchNames(r.List.Partitions, appends[i:])
		}

		part := &r.List.Partitions[appends[i].Partition]
		h = body.Header()
		if h.Partition != part.ID || h.Count < 1 {
			return fmt.Errorf("read append %d of partition %d (%q): got %d records of partition %d: %w",
				i, part.ID, part.Name, h.Count, h.Partition, record.ErrCorrupt)
		}

		key := newSortKey(part.Name, &h)
		if err := key.checkFollows(&s.last); err != nil {
			return err
		}
		if i == 0 {
			s.first = key
		}
		s.last = key
		s.records += int64(h.Count)
		next++
		return visit(part.Name, &h, body)
	})

	if err == nil && next != len(appends) {
		err = fmt.Errorf("read appends: got %d of %d: %w", next, len(appends), record.ErrCorrupt)
	}
	return err
}

// CheckFollows checks that the first append of s may follow the last append of prev. The error
// wraps ErrOrder and record.ErrCorrupt. Any append may follow a Scan that has read nothing.
func (s *Scan) CheckFollows(prev *Scan) error { return s.first.checkFollows(&prev.last) }

// prefetchBatch is the number of partition names prefetched together. With many partitions the
// names are scattered in memory, and loading them together overlaps the cache misses.
const prefetchBatch = 32

// prefetchNames loads the first byte of the partition names of the first appends, to bring the
// names into the CPU cache.
func (s *Scan) prefetchNames(parts []record.Partition, appends []record.Append) {
	for _, a := range appends[:min(prefetchBatch, len(appends))] {
		if name := parts[a.Partition].Name; name != "" {
			s.prefetched ^= name[0]
		}
	}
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

// newSortKey returns the key of the append with header h, of the named partition.
func newSortKey(name string, h *record.Header) sortKey {
	return sortKey{
		valid:     true,
		name:      name,
		partition: h.Partition,
		ts:        h.TS,
		base:      h.Base,
		end:       h.Base + int64(h.Count),
	}
}

// checkFollows checks that k may follow prev.
func (k *sortKey) checkFollows(prev *sortKey) error {
	if !prev.valid || (k.partition != prev.partition && k.name != prev.name) {
		return nil
	}
	ordered := k.ts >= prev.ts && k.base >= prev.end
	if k.partition != prev.partition {
		ordered = k.ts > prev.ts || (k.ts == prev.ts && k.base > prev.base)
	}
	if !ordered {
		return fmt.Errorf("partition %q: append at timestamp %d, offset %d follows timestamp %d, offset %d: %w: %w",
			k.name, k.ts, k.base, prev.ts, prev.base, ErrOrder, record.ErrCorrupt)
	}
	return nil
}
