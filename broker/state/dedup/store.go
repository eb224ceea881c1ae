package dedup

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"queen/stages/record"
)

// A bucket holds the transaction IDs of one hour. A bucket is divided into levels of growing size,
// which are filled in order. Within a level, the IDs whose hashes share a prefix form a group,
// which is one storage entry.

const (
	tableGroup    = 'I'
	formatVersion = 1

	recordSize   = 1 + 8 + 16 + 8 + 8 + 16
	groupKeySize = 1 + 8 + 4 + 1 + 4

	// firstLevelIDs is the capacity of level 0. Each later level is four times as large.
	firstLevelIDs = 64
	groupIDs      = 1024 // target number of IDs per group
)

// levelOf returns the level that receives new IDs once a bucket holds this many IDs.
func levelOf(ids uint64) (number uint8) {
	for number < 18 && levelLimit(number) < ids {
		number++
	}
	return number
}

// levelLimit returns the combined capacity of a level and all lower levels.
func levelLimit(number uint8) uint64 { return firstLevelIDs << (2 * number) }

// groupBits returns how many leading hash bits the IDs in an entry of this level share. The number
// is chosen so that an entry holds at most about groupIDs IDs.
func groupBits(number uint8) int { return max(0, 2*int(number)-4) }

// group returns the number of the ID's group within a level.
func (mixed mixedHash) group(level uint8) uint32 {
	return uint32(mixed.high >> (64 - groupBits(level)))
}

// Pending returns how many IDs are only in memory, and whether they must be stored before the raft
// entry ends.
func (x *Index) Pending() (ids int, newBucket bool) { return len(x.recent.records), x.newBucket }

// PendingBytes returns about how many bytes Store will write to the batch.
func (x *Index) PendingBytes() int {
	n := len(x.recent.records)
	groups := min(n, 1<<groupBits(levelOf(x.StoredCount()+uint64(n))))
	return n*recordSize + groups*(groupKeySize+8)
}

// StoredCount returns how many IDs of the newest bucket are in storage. Load needs this number.
func (x *Index) StoredCount() uint64 {
	if n := len(x.buckets); n > 0 {
		return x.buckets[n-1].stored
	}
	return 0
}

// Store moves the IDs that are only in memory to storage.
func (x *Index) Store(tx Tx) error {
	records := x.recent.records
	keep := len(records) > minReuseRecords && len(records) <= maxReuseRecords
	// Free the hash table early. No more lookups follow, and encoding many entries needs the
	// memory.
	if !keep {
		x.recent.slots = nil
	}

	for i := range x.buckets { // IDs whose bucket was dropped match no bucket, and are not stored
		b := &x.buckets[i]
		from, _ := slices.BinarySearchFunc(records, int64(b.number), compareBucket)
		end, _ := slices.BinarySearchFunc(records, int64(b.number)+1, compareBucket)
		if from == end {
			continue
		}
		if err := x.storeInBucket(tx, b, records[from:end]); err != nil {
			return fmt.Errorf("store ids of queue %d: %w", x.queue, err)
		}
	}

	x.shared.recent -= len(records)
	x.recent.clear(keep)
	x.newBucket = false
	return nil
}

// Drop removes all IDs of a deleted queue.
func (x *Index) Drop(tx Tx) error {
	if err := tx.DeleteRange(bucketKey(x.queue, 0), bucketKey(x.queue+1, 0)); err != nil {
		return fmt.Errorf("drop ids of queue %d: %w", x.queue, err)
	}
	for i := range x.buckets {
		x.buckets[i].release(x.shared)
	}
	x.shared.recent -= len(x.recent.records)
	x.buckets = nil
	x.recent = recentIDs{}
	x.newBucket = false
	return nil
}

// minReuseRecords is the number of buffered IDs above which a queue keeps its buffer after Store.
// Such a busy queue needs the buffer again immediately, and only a few queues can be that busy.
const minReuseRecords = 4 << 10

// maxReuseRecords is the size above which the buffer is released anyway, so that one huge push does
// not pin memory in an otherwise idle queue.
const maxReuseRecords = 32 << 10

func compareBucket(e idRecord, number int64) int {
	return cmp.Compare(int64(BucketOf(e.record.TS)), number)
}

// storeInBucket writes IDs to the entries of their bucket. It skips the older copies of a repeated
// ID (copies.go). These copies still count towards the size of the level.
func (x *Index) storeInBucket(tx Tx, b *bucket, records []idRecord) error {
	l := x.levelFor(b, uint64(len(records)))
	var value []byte
	order := sortByGroup(records, l.number)
	for i, o := range order {
		e := &records[uint32(o)]
		// Skipping an older copy cannot leave value empty, because the newest copy follows in the
		// same group.
		if e.record.Offset != supersededOffset {
			value = appendRecord(value, e)
		}
		if l.filter != nil {
			l.filter.add(e.mixed)
		}
		if l.rebuild != nil {
			l.rebuild.addConcurrent(e.mixed)
		}

		if i+1 < len(order) && order[i+1]>>32 == o>>32 {
			continue
		}
		if err := tx.Append(groupKey(x.queue, b.number, l.number, uint32(o>>32)), value); err != nil {
			return err
		}
		value = value[:0]
	}

	b.stored += uint64(len(records))
	return nil
}

// levelFor returns the level for the given number of additional IDs of a bucket, and adds the level
// if it does not exist yet.
func (x *Index) levelFor(b *bucket, more uint64) *level {
	number := levelOf(b.stored + more)
	n := len(b.levels)
	isNew := n == 0 || b.levels[n-1].number < number
	if isNew {
		b.levels = append(b.levels, level{number: number})
	}
	l := &b.levels[len(b.levels)-1]
	// An existing level without a filter gets no filter here, because that filter would lack the
	// level's earlier IDs.
	if isNew || l.filter != nil {
		l.filter.grow(x.shared, l.number, more, levelLimit(l.number)-min(b.stored, levelLimit(l.number)))
	}
	return l
}

// sortByGroup returns a stable ordering of records by group. Each element has the group in its
// upper 32 bits and the record's index in its lower 32 bits.
func sortByGroup(records []idRecord, level uint8) []uint64 {
	order := make([]uint64, len(records))
	next := make([]uint64, len(records))
	for i := range records {
		order[i] = uint64(records[i].mixed.group(level))<<32 | uint64(i)
	}

	for done, bits := 0, groupBits(level); done < bits; done += 8 { // radix sort: one pass for each byte of the group
		shift := 32 + done
		var ends [257]uint32
		for _, o := range order {
			ends[o>>shift&0xff+1]++
		}
		for i := range 256 {
			ends[i+1] += ends[i]
		}
		for _, o := range order {
			next[ends[o>>shift&0xff]] = o
			ends[o>>shift&0xff]++
		}
		order, next = next, order
	}
	return order
}

func appendRecord(dst []byte, e *idRecord) []byte {
	dst = append(dst, formatVersion)
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.partition))
	dst = append(dst, e.hash[:]...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.record.Offset))
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.record.TS))
	return append(dst, e.record.ID[:]...)
}

func recordAt(b []byte) (p record.PartitionID, h Hash) {
	return record.PartitionID(binary.BigEndian.Uint64(b[1:])), Hash(b[9:25])
}

// checkGroup returns an error unless the entry consists of records of the known version.
func checkGroup(value []byte) error {
	if len(value) == 0 || len(value)%recordSize != 0 {
		return fmt.Errorf("%d bytes, not a multiple of %d", len(value), recordSize)
	}
	for i := 0; i < len(value); i += recordSize {
		if value[i] != formatVersion {
			return fmt.Errorf("version %d is unknown", value[i])
		}
	}
	return nil
}

func decodeRecord(b []byte) Record {
	return Record{
		Offset: int64(binary.BigEndian.Uint64(b[25:])),
		TS:     record.Micros(binary.BigEndian.Uint64(b[33:])),
		ID:     [16]byte(b[41:]),
	}
}

func bucketKey(queue record.QueueID, bucket uint32) []byte {
	b := binary.BigEndian.AppendUint64([]byte{tableGroup}, uint64(queue))
	return binary.BigEndian.AppendUint32(b, bucket)
}

func groupKey(queue record.QueueID, bucket uint32, level uint8, group uint32) []byte {
	key := append(make([]byte, 0, groupKeySize), bucketKey(queue, bucket)...)
	return binary.BigEndian.AppendUint32(append(key, level), group)
}
