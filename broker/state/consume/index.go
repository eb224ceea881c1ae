package consume

import (
	"cmp"
	"math/bits"

	"queen/stages/record"
)

// bitset is a set of partition indexes.
type bitset struct {
	words []uint64
	count int
}

// atLeast returns the indexes of the timestamps that are at or after from. No timestamp may be
// negative.
func atLeast(timestamps []record.Micros, from record.Micros) bitset {
	b := bitset{words: make([]uint64, (len(timestamps)+63)/64)}
	for w := range b.words {
		var word uint64
		for i, ts := range timestamps[w*64 : min(w*64+64, len(timestamps))] {
			// Set bit i if ts >= from. An if statement would often be mispredicted.
			word |= (^uint64(ts-from) >> 63) << (i % 64)
		}
		b.words[w] = word
		b.count += bits.OnesCount64(word)
	}
	return b
}

func (b *bitset) has(i int) bool { return i/64 < len(b.words) && b.words[i/64]>>(i%64)&1 != 0 }

// set adds or removes i.
func (b *bitset) set(i int, member bool) {
	if b.has(i) == member {
		return
	}
	if missing := i/64 + 1 - len(b.words); missing > 0 {
		b.words = append(b.words, make([]uint64, missing)...)
	}
	b.words[i/64] ^= 1 << (i % 64)
	if member {
		b.count++
	} else {
		b.count--
	}
}

// next returns the lowest member at or above from, or -1.
func (b *bitset) next(from int) int {
	mask := ^uint64(0) << (from % 64)
	for w := from / 64; w < len(b.words) && b.count > 0; w++ {
		if word := b.words[w] & mask; word != 0 {
			return w*64 + bits.TrailingZeros64(word)
		}
		mask = ^uint64(0)
	}
	return -1
}

// addAll adds the members of other.
func (b *bitset) addAll(other *bitset) {
	if other.count == 0 {
		return
	}
	b.words = append(b.words, make([]uint64, max(len(other.words)-len(b.words), 0))...)
	for w, word := range other.words {
		b.count += bits.OnesCount64(word &^ b.words[w])
		b.words[w] |= word
	}
}

// closeGaps removes the given sorted indexes, and moves each other member down by the number of
// removed indexes below it. For example, removing 1 and 2 from {0, 2, 5} leaves {0, 3}.
func (b *bitset) closeGaps(removed []int) {
	old := b.words
	*b = bitset{}
	length := 0 // bits copied so far
	copyBits := func(from, end int) {
		for end = min(end, 64*len(old)); from < end; {
			n := min(end-from, 64-from%64, 64-length%64) // stay within one word of each set
			chunk := (old[from/64] >> (from % 64)) & (1<<n - 1)
			if length%64 == 0 {
				b.words = append(b.words, 0)
			}
			b.words[length/64] |= chunk << (length % 64)
			b.count += bits.OnesCount64(chunk)
			from += n
			length += n
		}
	}

	from := 0
	for _, index := range removed {
		copyBits(from, index)
		from = index + 1
	}
	copyBits(from, 64*len(old))
}

// cursorHeap implements heap.Interface. Its order is total, so the minimum does not depend on the
// order of insertion.
type cursorHeap struct {
	cursors []*cursor
	key     func(*cursor) record.Micros
	slot    func(*cursor) *int32 // where a cursor keeps its index in this heap
}

func (h *cursorHeap) Len() int { return len(h.cursors) }

func (h *cursorHeap) Less(i, j int) bool { return h.before(h.cursors[i], h.cursors[j]) }

func (h *cursorHeap) before(a, b *cursor) bool {
	if x, y := h.key(a), h.key(b); x != y {
		return x < y
	}
	return cmp.Or(cmp.Compare(a.group.Created, b.group.Created), cmp.Compare(a.partitionID, b.partitionID)) < 0
}

func (h *cursorHeap) Swap(i, j int) {
	h.cursors[i], h.cursors[j] = h.cursors[j], h.cursors[i]
	*h.slot(h.cursors[i]) = int32(i)
	*h.slot(h.cursors[j]) = int32(j)
}

func (h *cursorHeap) Push(x any) {
	c := x.(*cursor)
	*h.slot(c) = int32(len(h.cursors))
	h.cursors = append(h.cursors, c)
}

func (h *cursorHeap) Pop() any {
	last := len(h.cursors) - 1
	c := h.cursors[last]
	h.cursors[last] = nil
	h.cursors = h.cursors[:last]
	return c
}
