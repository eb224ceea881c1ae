package dedup

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"queen/internal/record"
)

const (
	tableGroup  = 'I'
	tableSingle = 'D' // written by earlier builds
	rowVersion  = 1

	recordSize      = 1 + 8 + 16 + 8 + 8 + 16
	groupKeySize    = 1 + 8 + 4 + 1 + 4
	singleKeySize   = 1 + 8 + 4 + 8 + 16
	singleValueSize = 1 + 8 + 8 + 16

	// level 0 takes the first ids of a bucket, up to this number; each later level is four times as
	// large
	firstLevelIDs = 64
	groupIDs      = 1024 // a level has one row for this many ids
)

// levelOf returns the level for ids that fill a bucket up to this number.
func levelOf(ids uint64) (number uint8) {
	for number < 18 && levelIDs(number) < ids {
		number++
	}
	return number
}

// levelIDs returns the number of ids in a bucket up to which they go to this level or a lower one.
func levelIDs(number uint8) uint64 { return firstLevelIDs << (2 * number) }

// groupBits returns how many leading bits the ids in a row of this level share. That gives one row
// per groupIDs ids.
func groupBits(number uint8) int { return max(0, 2*int(number)-4) }

// group returns the row of a level that holds an id.
func (at place) group(level uint8) uint32 { return uint32(at.high >> (64 - groupBits(level))) }

// Pending returns how many ids are only in RAM, and whether they must be stored before the entry
// ends.
func (x *Index) Pending() (ids int, begun bool) { return len(x.recent.entries), x.begun }

// Bytes returns about how many bytes Store will write to the batch.
func (x *Index) Bytes() int {
	n := len(x.recent.entries)
	rows := min(n, 1<<groupBits(levelOf(x.Stored()+uint64(n))))
	return n*recordSize + rows*(groupKeySize+8)
}

// Stored returns how many ids of the newest bucket are in rows. Load needs this number.
func (x *Index) Stored() uint64 {
	if n := len(x.buckets); n > 0 {
		return x.buckets[n-1].stored
	}
	return 0
}

// Store moves the ids that are only in RAM to rows.
func (x *Index) Store(tx Tx) error {
	entries := x.recent.entries
	keep := len(entries) > keepEntries && len(entries) <= mostKept
	if !keep { // nothing more is looked up, and encoding a large number of rows needs the memory
		x.recent.slots = nil
	}
	for i := range x.buckets { // this leaves out ids of dropped buckets
		b := &x.buckets[i]
		from, _ := slices.BinarySearchFunc(entries, int64(b.number), compareBucket)
		end, _ := slices.BinarySearchFunc(entries, int64(b.number)+1, compareBucket)
		if from == end {
			continue
		}
		if err := x.storeIn(tx, b, entries[from:end]); err != nil {
			return fmt.Errorf("store ids of queue %d: %w", x.queue, err)
		}
	}
	x.shared.recent -= len(entries)
	x.recent.clear(keep)
	x.begun = false
	return nil
}

// Drop removes all ids of a deleted queue.
func (x *Index) Drop(tx Tx) error {
	for _, table := range []byte{tableGroup, tableSingle} {
		if err := tx.DeleteRange(bucketKey(table, x.queue, 0), bucketKey(table, x.queue+1, 0)); err != nil {
			return fmt.Errorf("drop ids of queue %d: %w", x.queue, err)
		}
	}
	for i := range x.buckets {
		x.buckets[i].release(x.shared)
	}
	x.shared.recent -= len(x.recent.entries)
	x.buckets = nil
	x.recent = recent{}
	x.begun = false
	return nil
}

// keepEntries is the number of ids in RAM above which a queue keeps their memory: it is so busy
// that it needs it again at once. Only few queues can be.
const keepEntries = 4 << 10

// mostKept is the number of ids above which the memory is released anyway: a queue must not keep
// the memory of one huge push and then fall silent.
const mostKept = 32 << 10

func compareBucket(e entry, number int64) int {
	return cmp.Compare(int64(BucketOf(e.record.Stamp)), number)
}

// storeIn writes ids to the rows of their bucket.
func (x *Index) storeIn(tx Tx, b *bucket, entries []entry) error {
	l := x.levelFor(b, uint64(len(entries)))
	var row []byte
	order := byGroup(entries, l.number)
	for i, o := range order {
		e := &entries[uint32(o)]
		row = appendRecord(row, e)
		if l.filter != nil {
			l.filter.add(e.at)
		}
		if l.refill != nil {
			l.refill.beside(e.at)
		}
		if i+1 < len(order) && order[i+1]>>32 == o>>32 {
			continue
		}
		if err := tx.Append(groupKey(x.queue, b.number, l.number, uint32(o>>32)), row); err != nil {
			return err
		}
		row = row[:0]
	}
	b.stored += uint64(len(entries))
	return nil
}

// levelFor returns the level for this many more ids of a bucket, and adds the level if it does not
// exist yet.
func (x *Index) levelFor(b *bucket, more uint64) *level {
	number := levelOf(b.stored + more)
	n := len(b.levels)
	begins := n == 0 || b.levels[n-1].number < number
	if begins {
		b.levels = append(b.levels, level{number: number})
	}
	l := &b.levels[len(b.levels)-1]
	if begins || l.filter != nil { // a filter that lacks some ids would be wrong
		l.filter.grow(x.shared, l.number, more, levelIDs(l.number)-min(b.stored, levelIDs(l.number)))
	}
	return l
}

// byGroup sorts entries by their group. Each element has the group in the upper 32 bits and the
// position of the entry in the lower 32 bits. Entries of the same group keep their order.
func byGroup(entries []entry, level uint8) []uint64 {
	order := make([]uint64, len(entries))
	next := make([]uint64, len(entries))
	for i := range entries {
		order[i] = uint64(entries[i].at.group(level))<<32 | uint64(i)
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

func appendRecord(dst []byte, e *entry) []byte {
	dst = append(dst, rowVersion)
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.partition))
	dst = append(dst, e.hash[:]...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.record.Offset))
	dst = binary.BigEndian.AppendUint64(dst, uint64(e.record.Stamp))
	return append(dst, e.record.ID[:]...)
}

func recordAt(b []byte) (p record.PartitionID, h Hash) {
	return record.PartitionID(binary.BigEndian.Uint64(b[1:])), Hash(b[9:25])
}

// checkGroup returns an error unless the row consists of records of the known version.
func checkGroup(row []byte) error {
	if len(row) == 0 || len(row)%recordSize != 0 {
		return fmt.Errorf("%d bytes, not a multiple of %d", len(row), recordSize)
	}
	for i := 0; i < len(row); i += recordSize {
		if row[i] != rowVersion {
			return fmt.Errorf("version %d is unknown", row[i])
		}
	}
	return nil
}

// newestIn returns the last record of an id in a row. It is the newest, because rows grow at their
// end.
func newestIn(row []byte, p record.PartitionID, h Hash) (r Record, found bool, err error) {
	if err := checkGroup(row); err != nil {
		return r, false, err
	}
	for i := len(row) - recordSize; i >= 0; i -= recordSize {
		b := row[i : i+recordSize]
		if q, g := recordAt(b); q != p || g != h {
			continue
		}
		return Record{
			Offset: int64(binary.BigEndian.Uint64(b[25:])),
			Stamp:  record.Micros(binary.BigEndian.Uint64(b[33:])),
			ID:     [16]byte(b[41:]),
		}, true, nil
	}
	return r, false, nil
}

// decodeSingle decodes a row with a single id.
func decodeSingle(row []byte) (Record, error) {
	if len(row) != singleValueSize {
		return Record{}, fmt.Errorf("%d bytes, not %d", len(row), singleValueSize)
	}
	if row[0] != rowVersion {
		return Record{}, fmt.Errorf("version %d is unknown", row[0])
	}
	return Record{
		Offset: int64(binary.BigEndian.Uint64(row[1:])),
		Stamp:  record.Micros(binary.BigEndian.Uint64(row[9:])),
		ID:     [16]byte(row[17:]),
	}, nil
}

func bucketKey(table byte, queue record.QueueID, bucket uint32) []byte {
	b := binary.BigEndian.AppendUint64([]byte{table}, uint64(queue))
	return binary.BigEndian.AppendUint32(b, bucket)
}

func groupKey(queue record.QueueID, bucket uint32, level uint8, group uint32) []byte {
	key := append(make([]byte, 0, groupKeySize), bucketKey(tableGroup, queue, bucket)...)
	return binary.BigEndian.AppendUint32(append(key, level), group)
}

func singleKey(queue record.QueueID, bucket uint32, p record.PartitionID, h Hash) []byte {
	key := append(make([]byte, 0, singleKeySize), bucketKey(tableSingle, queue, bucket)...)
	return append(binary.BigEndian.AppendUint64(key, uint64(p)), h[:]...)
}
