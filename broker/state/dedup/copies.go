package dedup

import (
	"slices"

	"queen/stages/record"
)

// While deduplication is off, a producer may push one transaction ID any number of times. All
// copies of the ID go to the same storage entry, which could grow without bound. A search only ever
// returns the newest copy, so the older copies are removed in two places:
//
//   - Store skips each copy that has a newer copy in memory. So each call of Store writes at most
//     one copy per bucket (one hour of IDs).
//   - A search rewrites any entry that is larger than maxGroupBytes. Many calls of Store can add up
//     to such an entry.
//
// Which entries a node reads depends on its Bloom filters and its clients. So nodes may differ in
// the older copies that they still have, but a search finds the same record on every node.

// maxGroupBytes is twice the size of an entry with groupIDs distinct IDs: 114 KiB.
const maxGroupBytes = 2 * groupIDs * recordSize

// supersededOffset replaces the offset of a record in memory once the same bucket has a newer copy
// of the record's ID.
const supersededOffset = -1

// Canonical returns the value of a state entry in the form that all nodes agree on: without
// superseded copies. The entries of other packages, and damaged entries, are returned unchanged.
func Canonical(key, value []byte) []byte {
	if key[0] != tableGroup || checkGroup(value) != nil {
		return value
	}
	return withoutCopies(value)
}

// withoutCopies returns the last record of each ID in an entry, in the entry's order.
func withoutCopies(value []byte) []byte {
	type id struct {
		partition record.PartitionID
		hash      Hash
	}
	seen := make(map[id]bool, min(len(value)/recordSize, groupIDs))
	var starts []int
	for start := len(value) - recordSize; start >= 0; start -= recordSize {
		p, h := recordAt(value[start:])
		key := id{partition: p, hash: h}
		if !seen[key] {
			seen[key] = true
			starts = append(starts, start)
		}
	}

	kept := make([]byte, 0, len(starts)*recordSize)
	for _, start := range slices.Backward(starts) {
		kept = append(kept, value[start:start+recordSize]...)
	}
	return kept
}
