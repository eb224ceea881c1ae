package segment

import (
	"cmp"
	"encoding/binary"
	"slices"

	"queen/internal/record"
)

// sortedBlock is how many entries of the open segment share one sorted list. It limits the linear
// part of a look-up in RAM.
const sortedBlock = 4096

// sortBlocks adds, for each block of entries that has become full, a list of its positions sorted
// by (partition, base).
func sortBlocks(sorted [][]uint32, entries []byte) [][]uint32 {
	n := len(entries) / entryLen
	for first := len(sorted) * sortedBlock; n-first >= sortedBlock; first += sortedBlock {
		block := sortedPositions(entries[first*entryLen : (first+sortedBlock)*entryLen])
		for i := range block {
			block[i] += uint32(first)
		}
		sorted = append(sorted, block)
	}
	return sorted
}

// sortedPositions returns the positions of the entries, sorted by (partition, base). Within a
// partition of a queue's log the bases rise already, so a stable sort by partition is enough. It is
// a radix sort over the bytes in which the partition ids differ, and takes 5 to 20 ns per entry; a
// comparison sort takes
// 100. If the bases do not rise after all, a comparison sort follows.
func sortedPositions(entries []byte) []uint32 {
	n := len(entries) / entryLen
	positions := make([]uint32, n)
	var same, any uint64 = ^uint64(0), 0
	for i := range positions {
		positions[i] = uint32(i)
		p := uint64(entryPartition(entryAt(entries, i)))
		same = same & p
		any = any | p
	}
	other := make([]uint32, n)
	for b := range 8 {
		if byte((any&^same)>>(8*b)) == 0 {
			continue // all ids have the same value in this byte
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

// lastAtOrBelow returns how many of n sorted items have a key at or below the given one. key(i) may
// fail.
func lastAtOrBelow(
	n int, p record.PartitionID, offset int64, key func(i int) (record.PartitionID, int64, error),
) (int, error) {
	low := 0
	high := n
	for low < high {
		mid := int(uint(low+high) >> 1)
		kp, kb, err := key(mid)
		if err != nil {
			return 0, err
		}
		if compareKey(kp, kb, p, offset) <= 0 {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low, nil
}

// holds says whether the append of this entry contains the record with this offset.
func holds(e []byte, p record.PartitionID, offset int64) bool {
	base := entryBase(e)
	return entryPartition(e) == p && base <= offset && offset-base < int64(entryCount(e))
}

func appendPositions(dst []byte, positions []uint32) []byte {
	for _, p := range positions {
		dst = binary.BigEndian.AppendUint32(dst, p)
	}
	return dst
}
