package dedup

import (
	"encoding/binary"
	"fmt"
	"math"

	"queen/stages/record"
)

// A bucket holds the transaction IDs of one hour. A bucket is divided into levels of growing size,
// which are filled in order. Each level has a Bloom filter. A storage entry holds a group of IDs.

// ScanFunc reads the state at startup. It calls fn for the entries with lower <= key < upper, in
// byte order, until fn returns false. Keys and values are only valid until fn returns.
type ScanFunc func(lower, upper []byte, fn func(key, value []byte) bool) error

// Load reads the index of a queue from storage. stored is the value of StoredCount after the last
// Store. Load also rebuilds the filters of the buckets that reach past the timestamp since. budget
// is how many IDs may still be read for filters, and is shared by all queues.
func Load(
	queue record.QueueID, shared *Shared, scan ScanFunc, since record.Micros, budget *int, stored uint64,
) (*Index, error) {
	x := NewIndex(queue, shared)
	for next := uint64(0); next <= math.MaxUint32; {
		b, found, err := x.nextBucket(scan, uint32(next))
		if err != nil {
			return nil, fmt.Errorf("dedup buckets of queue %d: %w", queue, err)
		}
		if !found {
			break
		}
		x.buckets = append(x.buckets, b)
		next = uint64(b.number) + 1
	}

	if n := len(x.buckets); n > 0 {
		x.buckets[n-1].stored = stored
	}
	for i := len(x.buckets) - 1; i >= 0 && x.buckets[i].number >= BucketOf(max(since, 0)); i-- {
		if err := x.loadFilters(&x.buckets[i], scan, budget); err != nil {
			return nil, fmt.Errorf("dedup bucket %d of queue %d: %w", x.buckets[i].number, queue, err)
		}
	}
	return x, nil
}

// nextBucket returns the first stored bucket whose number is >= from. It does not load the bucket's
// filters.
func (x *Index) nextBucket(scan ScanFunc, from uint32) (b bucket, found bool, err error) {
	err = scan(bucketKey(x.queue, from), bucketKey(x.queue+1, 0), func(key, _ []byte) bool {
		found = len(key) == groupKeySize
		if found {
			b.number = binary.BigEndian.Uint32(key[9:])
		}
		return false
	})
	if err != nil || !found {
		return b, false, err
	}

	end := bucketEnd(x.queue, b.number)
	for next := 0; err == nil && next <= math.MaxUint8; {
		from := groupKey(x.queue, b.number, uint8(next), 0)
		next = math.MaxUint8 + 1
		err = scan(from, end, func(key, value []byte) bool {
			if len(key) == groupKeySize {
				b.loadedBytes += estimateLevelBytes(key[13], value)
				b.levels = append(b.levels, level{number: key[13]})
				next = int(key[13]) + 1
			}
			return false
		})
	}
	return b, err == nil, err
}

// loadFilters rebuilds the filters of a bucket from storage.
func (x *Index) loadFilters(b *bucket, scan ScanFunc, budget *int) error {
	// Load small levels first: every lookup checks each level, and a large level could exhaust the
	// budget.
	for i := range b.levels {
		if err := x.loadFilter(b, &b.levels[i], scan, budget); err != nil {
			return err
		}
	}
	return nil
}

// loadFilter rebuilds the filter of a level.
func (x *Index) loadFilter(b *bucket, l *level, scan ScanFunc, budget *int) error {
	if x.estimateIDs(b, l) > max(*budget, 0) {
		return nil // the budget would run out partway, and an incomplete filter is useless
	}

	var f filter
	from, end := levelBounds(x.queue, b.number, l.number)
	complete := true
	var decodeErr error
	remaining := x.filterCapacity(b, l)
	err := scan(from, end, func(key, value []byte) bool {
		if decodeErr = checkGroup(value); decodeErr != nil {
			decodeErr = fmt.Errorf("entry %x: %w", key, decodeErr)
			return false
		}

		n := len(value) / recordSize
		*budget -= n
		f.grow(x.shared, l.number, uint64(n), remaining)
		remaining -= min(remaining, uint64(n))
		complete = *budget >= 0 && f != nil
		for ; complete && len(value) > 0; value = value[recordSize:] {
			f.add(x.shared.mixHash(recordAt(value)))
		}
		return complete
	})

	if err == nil {
		err = decodeErr
	}
	if err != nil || !complete {
		f.release(x.shared)
		return err
	}
	l.filter = f
	return nil
}

// filterCapacity returns how many IDs the filter of a level is sized for. A level may have more IDs
// than estimateIDs says, because a batch that overflows the previous level is stored entirely in
// this level. Adding maxStoreBatch makes up for those IDs.
func (x *Index) filterCapacity(b *bucket, l *level) uint64 {
	limit := levelLimit(l.number)
	if n := x.estimateIDs(b, l); n > 0 {
		return min(uint64(n)+maxStoreBatch, limit)
	}
	return limit
}

// maxStoreBatch is an upper bound on the number of IDs stored at once.
const maxStoreBatch = 1 << 17

// estimateIDs returns the approximate number of IDs in a level, or 0 if it is not known.
func (x *Index) estimateIDs(b *bucket, l *level) int {
	before := uint64(0) // IDs in the levels before this one
	if l.number > 0 {
		before = levelLimit(l.number - 1)
	}
	switch last := l == &b.levels[len(b.levels)-1]; {
	case !last:
		return int(levelLimit(l.number) - before)
	case b.stored > before: // b.stored is known only for the newest bucket
		return int(b.stored - before)
	}
	return 0
}

// levelBounds returns the key range of a level's entries.
func levelBounds(queue record.QueueID, bucket uint32, level uint8) (from, end []byte) {
	from, end = groupKey(queue, bucket, level, 0), bucketEnd(queue, bucket)
	if level < math.MaxUint8 {
		end = groupKey(queue, bucket, level+1, 0)
	}
	return from, end
}

// bucketEnd returns the first key after the entries of a bucket.
func bucketEnd(queue record.QueueID, bucket uint32) []byte {
	if bucket == math.MaxUint32 {
		return bucketKey(queue+1, 0)
	}
	return bucketKey(queue, bucket+1)
}
