package dedup

import (
	"cmp"

	"queen/stages/record"
)

// Size is about how many bytes the IDs of a queue take.
type Size struct {
	Bytes   int64
	Buckets int
}

// Size returns the size of the IDs that have not expired.
func (x *Index) Size(now, horizon record.Micros) Size {
	size := Size{Buckets: len(x.buckets)}
	keep := BucketOf(max(now-horizon, 0))
	for i := range x.buckets {
		b := &x.buckets[i]
		bytes := cmp.Or(int64(b.stored)*recordSize, b.loadedBytes)
		if i == len(x.buckets)-1 {
			bytes += int64(len(x.recent.records)) * recordSize
		}
		if b.number >= keep {
			size.Bytes += bytes
		}
	}
	return size
}

// estimateLevelBytes estimates the size of a level (see the package comment) from one of the
// level's storage entries. A level of up to 1,024 IDs has only one entry, so the estimate is exact.
// Larger levels spread their IDs evenly over the entries.
func estimateLevelBytes(number uint8, entry []byte) int64 {
	return min(int64(len(entry))<<groupBits(number), int64(levelLimit(number))*recordSize)
}
