package dedup

import (
	"math/bits"
	"slices"

	"queen/stages/record"
)

// idKey identifies a transaction ID within a partition. mixed is derived from the other fields.
type idKey struct {
	mixed     mixedHash
	partition record.PartitionID
	hash      Hash
}

// idRecord is an ID together with its record.
type idRecord struct {
	idKey
	record Record
}

// recentIDs holds the IDs of a queue that are not stored yet. They are in a list in arrival order,
// which an open-addressing hash table indexes. A slot also holds some hash bits, so a lookup rarely
// compares the wrong record.
type recentIDs struct {
	records []idRecord
	slots   []slot // length is a power of two, at least twice the number of records
}

// slot has 32 bits of the mixed hash in its upper half, and the record's index plus one in its
// lower half. Zero marks a free slot.
type slot uint64

func slotOf(mixed mixedHash, n int) slot { return slot(mixed.high<<32) | slot(n) }

func (s slot) index() int { return int(uint32(s)) - 1 }

const minSlots = 16

// find returns the newest record of an ID.
func (t *recentIDs) find(key idKey) (Record, bool) {
	if len(t.records) == 0 {
		return Record{}, false
	}
	if s := t.slots[t.findSlot(&key)]; s != 0 {
		return t.records[s.index()].record, true
	}
	return Record{}, false
}

// findSlot returns the index of the slot that holds an ID, or of the free slot where it belongs.
func (t *recentIDs) findSlot(key *idKey) uint64 {
	mask := uint64(len(t.slots) - 1)
	bits := slotOf(key.mixed, 0)
	for i := key.mixed.low & mask; ; i = (i + 1) & mask {
		s := t.slots[i]
		if s == 0 || (s>>32 == bits>>32 && t.records[s.index()].idKey == *key) {
			return i
		}
	}
}

// add appends a record, which shadows any older record with the same ID.
func (t *recentIDs) add(e idRecord) {
	t.records = append(t.records, e)
	if 2*len(t.records) <= len(t.slots) {
		t.place(len(t.records) - 1)
		return
	}
	t.rehash(len(t.records))
}

// place puts the record with this index into its slot.
func (t *recentIDs) place(index int) {
	e := &t.records[index]
	s := &t.slots[t.findSlot(&e.idKey)]
	if *s != 0 {
		older := &t.records[s.index()].record
		if BucketOf(older.TS) == BucketOf(e.record.TS) {
			older.Offset = supersededOffset
		}
	}
	*s = slotOf(e.mixed, index+1)
}

// reserve preallocates space for more records.
func (t *recentIDs) reserve(more int) {
	t.records = slices.Grow(t.records, more)
	if n := len(t.records) + more; 2*n > len(t.slots) {
		t.rehash(n)
	}
}

// rehash rebuilds the table with capacity for the given number of records.
func (t *recentIDs) rehash(records int) {
	t.slots = make([]slot, max(minSlots, 1<<bits.Len(uint(2*records-1))))
	for i := range t.records {
		t.place(i)
	}
}

// clear removes all records. If keep is set, their memory is retained for reuse.
func (t *recentIDs) clear(keep bool) {
	if !keep {
		*t = recentIDs{}
		return
	}
	t.records = t.records[:0]
	clear(t.slots)
}
