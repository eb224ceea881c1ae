// Package dedup indexes transaction IDs so that a producer can safely retry a push. IDs are scoped
// to a partition and kept for a time window on the log clock, in one-hour buckets that are dropped
// as a whole (docs/internals/formats.md section 5, tables I and U).
//
// The package is deterministic and reaches storage only through Tx. Its caller,
// broker/state/push.go, looks up each record and inserts the new IDs. Read this file first, then
// search.go (lookups), recent.go (in-memory IDs), store.go (writing them to storage), copies.go
// (repeated IDs), run.go (IDs that Queen has numbered), filter.go (Bloom filters), load.go
// (startup) and rebuild.go (rebuilding filters in the background).
//
// Writing one storage entry per ID would dominate the cost of storing a record. So the newest few
// thousand IDs are buffered in memory, and periodically stored together. Startup recovers the
// buffered IDs from the segments.
//
// A storage entry holds a group of IDs whose hashes share a prefix. All groups with the same prefix
// length form a level. As a bucket grows, new IDs go to levels with longer prefixes. So entries
// stay small, even at hundreds of millions of IDs per hour.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package dedup

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"

	"queen/stages/record"
)

const (
	bucketDuration = record.Micros(3600) * second // length of a bucket
	second         = record.Micros(1_000_000)

	// minHorizon is the minimum time for which an ID is kept, in seconds. Even without
	// deduplication, an ack uses the index to find its message.
	minHorizon = 900
)

// Hash is the first half of SHA-256 of a transaction ID.
type Hash [16]byte

// HashOf returns the hash of a transaction ID.
func HashOf(txID []byte) Hash {
	sum := sha256.Sum256(txID)
	return Hash(sum[:16])
}

// Record identifies the record that was stored first under an ID.
type Record struct {
	Offset int64
	TS     record.Micros
	ID     [16]byte // message ID; for a run, its bounds (run.go)
}

// Tx is the part of the state that this package needs.
type Tx interface {
	// Get calls read with the value of key as it was before the current raft entry. It does not
	// call read if the key does not exist.
	Get(key []byte, read func(value []byte) error) error
	// Append appends value to the value of key, creating the key if necessary.
	Append(key, value []byte) error
	// Rewrite replaces the value that Get has just read with an equivalent value. The write takes
	// effect at once, outside of the raft entry.
	Rewrite(key, value []byte) error
	// DeleteRange removes the entries with lower <= key < upper.
	DeleteRange(lower, upper []byte) error
}

// Shared is what the indexes of all queues have in common. Its fields must be set before the first
// ID is inserted.
type Shared struct {
	ClusterID    [16]byte // salts the hash so that producers cannot choose an ID's group
	FilterBudget int64    // bytes still available for Bloom filters; a filter that does not fit is not built

	heapBytes int64 // bytes of filters on the Go heap
	recent    int   // number of IDs that are only in memory
}

// RecentCount returns how many IDs of all queues are only in memory.
func (s *Shared) RecentCount() int { return s.recent }

// Index finds the IDs of one queue.
//
// Invariants:
//   - An ID is either in the field recent or in storage, and every recent ID is newer than any
//     stored ID.
//   - Between raft entries, all recent IDs belong to the newest bucket, because broker/state calls
//     Store in each raft entry that starts a bucket. broker/state also records how much of the
//     queue's log has its IDs in storage (table U). The recent IDs are those of the records after
//     that point.
//   - Only an insert starts a bucket, so the buckets can be derived from storage.
//   - Filters are only an optimization: the same IDs are found without them.
type Index struct {
	queue     record.QueueID
	shared    *Shared
	buckets   []bucket // in ascending order
	recent    recentIDs
	newBucket bool // a bucket was started since the last Store
}

type bucket struct {
	number uint32
	stored uint64  // number of IDs in the levels; after startup, known only for the newest bucket
	levels []level // in ascending order, the order in which they were filled

	loadedBytes int64 // size of the levels at startup, estimated
}

// level is a set of groups with the same hash prefix length.
type level struct {
	number  uint8
	filter  filter   // nil if there is none
	rebuild *Rebuild // receives the IDs stored during a rebuild; nil if none is running
}

// NewIndex returns an empty index for a queue.
func NewIndex(queue record.QueueID, shared *Shared) *Index {
	return &Index{queue: queue, shared: shared}
}

// Reserve preallocates space for the given number of inserts, which lowers the peak memory of a
// very large push.
func (x *Index) Reserve(ids int) { x.recent.reserve(ids) }

// Insert records an ID with its record, which must be the newest of the queue. If the record begins
// a new bucket, the expired buckets are dropped. horizon is how long a bucket is kept after its
// end.
func (x *Index) Insert(tx Tx, p record.PartitionID, h Hash, r Record, horizon record.Micros) error {
	if err := x.advanceBucket(tx, r.TS, horizon); err != nil {
		return err
	}
	x.addRecent(p, h, r)
	return nil
}

func (x *Index) addRecent(p record.PartitionID, h Hash, r Record) {
	x.recent.add(idRecord{idKey: idKey{mixed: x.shared.mixHash(p, h), partition: p, hash: h}, record: r})
	x.shared.recent++
}

// Restore adds an ID that was only in memory at shutdown, and that startup has read back from the
// queue's log. The index must be loaded, and the ID must belong to the newest bucket.
func (x *Index) Restore(p record.PartitionID, h Hash, r Record) error {
	if n := len(x.buckets); n == 0 || x.buckets[n-1].number != BucketOf(r.TS) {
		return fmt.Errorf("unindexed transaction IDs at timestamp %d are not in the newest dedup bucket: %w",
			r.TS, record.ErrCorrupt)
	}
	x.addRecent(p, h, r)
	return nil
}

// advanceBucket starts the bucket that contains now, if necessary, and drops expired buckets.
func (x *Index) advanceBucket(tx Tx, now, horizon record.Micros) error {
	current := BucketOf(now)
	if n := len(x.buckets); n > 0 && x.buckets[n-1].number == current {
		return nil
	}
	if err := x.DropExpired(tx, now, horizon); err != nil {
		return err
	}
	x.buckets = append(x.buckets, bucket{number: current})
	x.newBucket = true
	return nil
}

// HasExpired reports whether DropExpired would drop a bucket.
func (x *Index) HasExpired(now, horizon record.Micros) bool {
	return len(x.buckets) > 0 && x.buckets[0].number < BucketOf(max(now-horizon, 0))
}

// Empty reports whether the index has no bucket.
func (x *Index) Empty() bool { return len(x.buckets) == 0 }

// DropExpired drops the buckets that ended at least a horizon ago. If that leaves the index empty,
// the caller must call Store, which discards the recent IDs.
func (x *Index) DropExpired(tx Tx, now, horizon record.Micros) error {
	keep := BucketOf(max(now-horizon, 0))
	expired := 0
	for expired < len(x.buckets) && x.buckets[expired].number < keep {
		x.buckets[expired].release(x.shared)
		expired++
	}
	if expired > 0 {
		if err := tx.DeleteRange(bucketKey(x.queue, 0), bucketKey(x.queue, keep)); err != nil {
			return fmt.Errorf("drop dedup buckets of queue %d: %w", x.queue, err)
		}
	}
	x.buckets = slices.Clone(x.buckets[expired:])
	return nil
}

// release returns the memory of a bucket's filters to the budget.
func (b *bucket) release(shared *Shared) {
	for i := range b.levels {
		l := &b.levels[i]
		l.filter.release(shared)
		if l.rebuild != nil {
			l.rebuild.filter.release(shared)
		}
		l.filter = nil
		l.rebuild = nil
	}
}

// mixedHash determines where an ID is stored. high selects the group and the filter block, low the
// bits within the block.
type mixedHash struct{ high, low uint64 }

// mixHash mixes a partition and a hash with the cluster ID. Each half of the result is a 128-bit
// product, folded to 64 bits with xor.
func (s *Shared) mixHash(p record.PartitionID, h Hash) mixedHash {
	a := binary.BigEndian.Uint64(h[:8]) ^ binary.BigEndian.Uint64(s.ClusterID[:8])
	b := binary.BigEndian.Uint64(h[8:]) ^ binary.BigEndian.Uint64(s.ClusterID[8:]) ^ uint64(p)*0x9e3779b97f4a7c15
	return mixedHash{
		high: fold(a^0x2d358dccaa6c78a5, b^0x8bb84b93962eacc9),
		low:  fold(a^0x4b33a62ed433d4a3, b^0x4d5a2da51de1aa47),
	}
}

func fold(a, b uint64) uint64 {
	high, low := bits.Mul64(a, b)
	return high ^ low
}

// Horizon returns how long IDs of a queue are kept. Its arguments are two options of the queue, in
// seconds.
func Horizon(dedupWindow, completedRetention int64) record.Micros {
	return Seconds(max(dedupWindow, completedRetention, minHorizon))
}

// Seconds converts an option in seconds to microseconds. Negative values count as 0, and large
// values saturate.
func Seconds(n int64) record.Micros {
	const limit = int64(1) << 62 / int64(second)
	return record.Micros(min(max(n, 0), limit)) * second
}

// BucketOf returns the bucket of a timestamp. The timestamp must not be negative.
func BucketOf(ts record.Micros) uint32 { return uint32(ts / bucketDuration) }
