// Package dedup remembers transaction ids, so that a producer can safely repeat a push. It keeps
// them per partition, for a time window on the log clock, in buckets of one hour that are dropped
// as a whole (docs/formats.md section 5, tables I, U and D).
//
// The package is pure, over a small Tx. It decides nothing about a push: broker/state/push.go looks
// up each record and stores the ones that are new. Read this file, then recent.go (ids that are
// only in RAM), store.go (how they become rows), filter.go (Bloom filters, which avoid most
// look-ups), memory.go (memory of the filters), load.go (boot) and refill.go (filters that are
// rebuilt after the boot).
//
// One row per id would cost more than everything else that is done for a record. So the newest ids
// of all queues, some thousands, are only in RAM; a boot reads them again from the frames in the
// segments. From time to time they are all moved to rows. A row holds many ids: those whose hashes
// begin with the same bits. As a bucket grows, later ids go to rows that share more bits. So a row
// stays small however many ids there are (hundreds of millions per hour do not fit a map).
package dedup

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"

	"queen/internal/record"
)

const (
	span   = record.Micros(3600) * second // length of a bucket
	second = record.Micros(1_000_000)

	// minHorizon is the minimum time for which an id is kept, in seconds: an ack also uses it to
	// find its message.
	minHorizon = 900
)

// Hash is the first half of SHA-256 of a transaction id.
type Hash [16]byte

// HashOf returns the hash of a transaction id.
func HashOf(txID []byte) Hash {
	sum := sha256.Sum256(txID)
	return Hash(sum[:16])
}

// Record is the message that was stored first under an id.
type Record struct {
	Offset int64
	Stamp  record.Micros
	ID     [16]byte // message id
}

// Tx is the part of the state that this package needs.
type Tx interface {
	// Get calls read with the row of a key as it was before the current entry. It does not call
	// read if there is no row.
	Get(key []byte, read func(row []byte) error) error
	// Append appends to the row of a key, or creates it.
	Append(key, value []byte) error
	// DeleteRange removes the rows with lower <= key < upper.
	DeleteRange(lower, upper []byte) error
}

// Shared is what the indexes of all queues have in common. Its fields must be set before the first
// id is inserted.
type Shared struct {
	Seed [16]byte // of the cluster: producers choose the ids, but must not be able to choose their rows
	Left int64    // bytes that filters may still take. Ids whose filter does not fit have none

	heap   int64 // bytes of filters on Go's heap
	recent int   // ids that are only in RAM
}

// Recent returns how many ids of all queues are only in RAM.
func (s *Shared) Recent() int { return s.recent }

// Index finds the ids of one queue.
//
// Invariants:
//   - An id is either in recent or in a row, and everything in recent is newer than any row.
//   - Between two entries, the ids in recent all belong to the newest bucket. They are the ids of
//     the frames after the position in the queue's U row: broker/state stores them in the entry
//     that begins a new bucket.
//   - Only an insert begins or drops a bucket, so the buckets can be read from the rows.
//   - Filters decide nothing: without them the same ids are found.
type Index struct {
	queue   record.QueueID
	shared  *Shared
	buckets []bucket // in rising order
	recent  recent
	begun   bool // a new bucket has begun since the last Store
}

type bucket struct {
	number uint32
	stored uint64  // ids in its levels; only known for the newest bucket
	levels []level // in rising order, the order in which they were filled
	single *level  // rows with one id each, older than the levels; nil: there are none
}

// level is a set of rows whose ids share the same number of bits.
type level struct {
	number uint8
	filter filter  // nil: there is none
	refill *Refill // rebuilds the filter, and is told of all ids that are stored meanwhile; nil: none is running
}

// NewIndex returns an empty index for a queue.
func NewIndex(queue record.QueueID, shared *Shared) *Index {
	return &Index{queue: queue, shared: shared}
}

// Find looks for an id that was stored less than window ago; a record exactly as old as the window
// does not count. If an id has several records, the newest counts.
func (x *Index) Find(tx Tx, p record.PartitionID, h Hash, now, window record.Micros) (Record, bool, error) {
	at := x.shared.placeOf(p, h)
	if r, found := x.recent.find(id{at: at, partition: p, hash: h}); found {
		kept := BucketOf(r.Stamp) >= x.buckets[0].number // false if this entry has just dropped the bucket
		return r, kept && now-r.Stamp < window, nil
	}
	oldest := BucketOf(max(now-window, 0))
	for i := len(x.buckets) - 1; i >= 0 && x.buckets[i].number >= oldest; i-- {
		r, found, err := x.inBucket(tx, &x.buckets[i], at, p, h)
		if err != nil || found {
			return r, found && now-r.Stamp < window, err // older rows only hold older records
		}
	}
	return Record{}, false, nil
}

// inBucket looks for an id in the rows of a bucket. In most cases the filters rule it out without a
// read.
func (x *Index) inBucket(tx Tx, b *bucket, at place, p record.PartitionID, h Hash) (Record, bool, error) {
	for i := len(b.levels) - 1; i >= 0; i-- {
		l := &b.levels[i]
		if l.filter != nil && !l.filter.has(at) {
			continue
		}
		if r, found, err := inRow(tx, groupKey(x.queue, b.number, l.number, at.group(l.number)), p, h); found ||
			err != nil {
			return r, found, err
		}
	}
	if b.single == nil || b.single.filter != nil && !b.single.filter.has(at) {
		return Record{}, false, nil
	}
	return inRow(tx, singleKey(x.queue, b.number, p, h), p, h)
}

// inRow looks for an id in a row of table I or D.
func inRow(tx Tx, key []byte, p record.PartitionID, h Hash) (r Record, found bool, err error) {
	err = tx.Get(key, func(row []byte) (err error) {
		if key[0] == tableGroup {
			r, found, err = newestIn(row, p, h)
			return err
		}
		r, err = decodeSingle(row)
		found = err == nil
		return err
	})
	if err != nil {
		return Record{}, false, fmt.Errorf("dedup row %x: %w", key, err)
	}
	return r, found, nil
}

// Expect announces that this many ids are about to be inserted. It only saves memory while lists of
// very many ids grow.
func (x *Index) Expect(ids int) { x.recent.expect(ids) }

// Insert remembers an id with its record, which must be the newest of the queue. If the record
// begins a new bucket, buckets that ended at least a horizon ago are dropped.
func (x *Index) Insert(tx Tx, p record.PartitionID, h Hash, r Record, horizon record.Micros) error {
	if err := x.begin(tx, r.Stamp, horizon); err != nil {
		return err
	}
	x.remember(p, h, r)
	return nil
}

func (x *Index) remember(p record.PartitionID, h Hash, r Record) {
	x.recent.add(entry{id: id{at: x.shared.placeOf(p, h), partition: p, hash: h}, record: r})
	x.shared.recent++
}

// Recall remembers an id from a frame that was stored before the boot and is not in a row yet. The
// index must be loaded, and the id must belong to the newest bucket.
func (x *Index) Recall(p record.PartitionID, h Hash, r Record) error {
	if n := len(x.buckets); n == 0 || x.buckets[n-1].number != BucketOf(r.Stamp) {
		return fmt.Errorf("ids of a frame at %d are in no row, and their bucket is not the newest: %w",
			r.Stamp, record.ErrCorrupt)
	}
	x.remember(p, h, r)
	return nil
}

// begin makes sure that the newest bucket is the one of now.
func (x *Index) begin(tx Tx, now, horizon record.Micros) error {
	current := BucketOf(now)
	if n := len(x.buckets); n > 0 && x.buckets[n-1].number == current {
		return nil
	}
	keep := BucketOf(max(now-horizon, 0))
	gone := 0
	for gone < len(x.buckets) && x.buckets[gone].number < keep {
		x.buckets[gone].release(x.shared)
		gone++
	}
	if gone > 0 {
		for _, table := range []byte{tableGroup, tableSingle} {
			if err := tx.DeleteRange(bucketKey(table, x.queue, 0), bucketKey(table, x.queue, keep)); err != nil {
				return fmt.Errorf("drop dedup buckets of queue %d: %w", x.queue, err)
			}
		}
	}
	x.buckets = append(slices.Clone(x.buckets[gone:]), bucket{number: current})
	x.begun = true
	return nil
}

// release returns the memory of a bucket's filters to the budget.
func (b *bucket) release(shared *Shared) {
	for i := range b.levels {
		l := &b.levels[i]
		l.filter.release(shared)
		if l.refill != nil {
			l.refill.filter.release(shared)
		}
		l.filter = nil
		l.refill = nil
	}
	if b.single != nil {
		b.single.filter.release(shared)
	}
}

// place says where an id is stored. high selects the row and the block of a filter, low the bits in
// the block.
type place struct{ high, low uint64 }

// placeOf mixes a partition and a hash with the seed: 128-bit products, with both halves xored.
func (s *Shared) placeOf(p record.PartitionID, h Hash) place {
	a := binary.BigEndian.Uint64(h[:8]) ^ binary.BigEndian.Uint64(s.Seed[:8])
	b := binary.BigEndian.Uint64(h[8:]) ^ binary.BigEndian.Uint64(s.Seed[8:]) ^ uint64(p)*0x9e3779b97f4a7c15
	return place{
		high: fold(a^0x2d358dccaa6c78a5, b^0x8bb84b93962eacc9),
		low:  fold(a^0x4b33a62ed433d4a3, b^0x4d5a2da51de1aa47),
	}
}

func fold(a, b uint64) uint64 {
	high, low := bits.Mul64(a, b)
	return high ^ low
}

// Horizon returns how long ids of a queue are kept. Its arguments are two options of the queue, in
// seconds.
func Horizon(dedupWindow, completedRetention int64) record.Micros {
	return Seconds(max(dedupWindow, completedRetention, minHorizon))
}

// Seconds converts an option in seconds to a span. Negative values count as 0, and it never
// overflows.
func Seconds(n int64) record.Micros {
	const most = int64(1) << 62 / int64(second)
	return record.Micros(min(max(n, 0), most)) * second
}

// BucketOf returns the bucket of a stamp. The stamp must not be negative.
func BucketOf(stamp record.Micros) uint32 { return uint32(stamp / span) }
