package dedup

import (
	"math/bits"
	"slices"

	"queen/internal/record"
)

// id is a transaction id of a partition. at is computed from the other two fields.
type id struct {
	at        place
	partition record.PartitionID
	hash      Hash
}

// entry is an id with its message.
type entry struct {
	id
	record Record
}

// recent holds the ids of a queue that are only in RAM: a list of entries in order of arrival, and
// an open hash table of positions in that list. A slot also holds some bits of the id, so that a
// look-up rarely compares a wrong entry.
type recent struct {
	entries []entry
	slots   []slot // length: a power of two, at least twice the number of entries
}

// slot has 32 bits of an id's place, and 1 + the position of its entry in the list; 0: free.
type slot uint64

func slotOf(at place, n int) slot { return slot(at.high<<32) | slot(n) }

func (s slot) entry() int { return int(uint32(s)) - 1 }

const firstSlots = 16

// find returns the newest record of an id.
func (t *recent) find(wanted id) (Record, bool) {
	if len(t.entries) == 0 {
		return Record{}, false
	}
	if s := t.slots[t.place(&wanted)]; s != 0 {
		return t.entries[s.entry()].record, true
	}
	return Record{}, false
}

// place returns the index of the slot that holds an id, or of the free slot where it belongs.
func (t *recent) place(wanted *id) uint64 {
	mask := uint64(len(t.slots) - 1)
	bits := slotOf(wanted.at, 0)
	for i := wanted.at.low & mask; ; i = (i + 1) & mask {
		s := t.slots[i]
		if s == 0 || s>>32 == bits>>32 && t.entries[s.entry()].id == *wanted {
			return i
		}
	}
}

// add appends an entry. It hides an older entry with the same id.
func (t *recent) add(e entry) {
	t.entries = append(t.entries, e)
	if 2*len(t.entries) <= len(t.slots) {
		t.slots[t.place(&e.id)] = slotOf(e.at, len(t.entries))
		return
	}
	t.spread(len(t.entries))
}

// expect makes room for this many more entries at once.
func (t *recent) expect(more int) {
	t.entries = slices.Grow(t.entries, more)
	if n := len(t.entries) + more; 2*n > len(t.slots) {
		t.spread(n)
	}
}

// spread rebuilds the table with room for this many entries.
func (t *recent) spread(entries int) {
	t.slots = make([]slot, max(firstSlots, 1<<bits.Len(uint(2*entries-1))))
	for i := range t.entries {
		t.slots[t.place(&t.entries[i].id)] = slotOf(t.entries[i].at, i+1)
	}
}

// clear removes all entries. With keep, their memory is kept for new ones.
func (t *recent) clear(keep bool) {
	if !keep {
		*t = recent{}
		return
	}
	t.entries = t.entries[:0]
	clear(t.slots)
}
