package dedup

import (
	"slices"

	"queen/stages/record"
)

// While deduplication is off, a producer may push one ID any number of times, and all its copies
// belong to the same entry. Only the newest copy is ever found, so the older copies are removed in
// two places:
//
//   - Store leaves out the copies that are superseded in memory. That leaves one copy per Store.
//   - A search rewrites an entry above maxGroupBytes, which an older version may have written.
//
// Which entries a node reads depends on its filters and its clients. So nodes may differ in the
// superseded copies that they still have, but a search finds the same record on every node.

// maxGroupBytes is twice the size of a full group of distinct IDs: 114 KiB.
const maxGroupBytes = 2 * groupIDs * recordSize

// supersededOffset marks a record in memory that has a newer copy in the same bucket.
const supersededOffset = -1

// Canonical returns the value of a state entry in the form that all nodes agree on: without
// superseded copies. The entries of other packages, and damaged entries, are returned unchanged.
func Canonical(key, value []byte) []byte {
	if key[0] != tableGroup || checkGroup(value) != nil {
		return value
	}
	return withoutCopies(value)
}

// withoutCopies returns the last record of each ID in an entry, in their order.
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
