package segment

import (
	"cmp"
	"slices"

	"queen/stages/record"
)

// An entry describes one append of a segment, and its base is the offset of the append's first
// record. Entries are in file order, and a position is an entry's number in that order.

// sortedBlockLen is the number of entries in a block. The segment that still receives appends gets
// one sorted list of positions per full block. So a lookup scans at most this many unsorted
// entries.
const sortedBlockLen = 4096

// sortBlocks extends sorted with one list for each block that has become full. A list has the
// block's positions, sorted by (partition, base).
func sortBlocks(sorted [][]uint32, entries []byte) [][]uint32 {
	n := len(entries) / entryLen
	for first := len(sorted) * sortedBlockLen; n-first >= sortedBlockLen; first += sortedBlockLen {
		block := sortedPositions(entries[first*entryLen : (first+sortedBlockLen)*entryLen])
		for i := range block {
			block[i] += uint32(first)
		}
		sorted = append(sorted, block)
	}
	return sorted
}

// sortedPositions returns the positions of the entries, sorted by (partition, base). Bases already
// increase within a partition, so a stable sort by partition is enough. The function uses a radix
// sort over the bytes in which the partition IDs differ. That takes 5 to 20 ns per entry, against
// 100 ns for a comparison sort. If the bases do not increase after all, it falls back to the
// comparison sort.
func sortedPositions(entries []byte) []uint32 {
	n := len(entries) / entryLen
	positions := make([]uint32, n)
	inAll := ^uint64(0) // bits set in all IDs
	inAny := uint64(0)  // bits set in at least one ID
	for i := range positions {
		positions[i] = uint32(i)
		p := uint64(entryPartition(entryAt(entries, i)))
		inAll &= p
		inAny |= p
	}

	other := make([]uint32, n)
	for b := range 8 {
		if byte((inAny&^inAll)>>(8*b)) == 0 {
			continue // all IDs have the same value in this byte
		}

		var next [257]uint32
		for i := range n {
			next[int(entries[i*entryLen+15-b])+1]++
		}
		for i := 1; i < len(next); i++ {
			next[i] += next[i-1]
		}

		for _, p := range positions {
			k := entries[int(p)*entryLen+15-b]
			other[next[k]] = p
			next[k]++
		}
		positions, other = other, positions
	}

	byKey := func(a, b uint32) int { return compareEntries(entryAt(entries, int(a)), entryAt(entries, int(b))) }
	if !slices.IsSortedFunc(positions, byKey) {
		slices.SortStableFunc(positions, byKey)
	}
	return positions
}

func compareEntries(a, b []byte) int {
	return compareKey(entryPartition(a), entryBase(a), entryPartition(b), entryBase(b))
}

func compareKey(p record.PartitionID, base int64, q record.PartitionID, offset int64) int {
	return cmp.Or(cmp.Compare(p, q), cmp.Compare(base, offset))
}
