package state

import (
	"bytes"
	"cmp"
	"slices"

	"queen/broker/state/dedup"
)

// ScanReplicated calls fn, in key order, for each pebble entry that depends only on the raft log,
// and returns the applied index. Nodes at the same index yield the same entries. The scan sees a
// consistent state. fn must not retain its arguments.
//
// The scan omits data that differs between nodes:
//   - the lists of dropped segments, and the lengths of the other sealed segments;
//   - the time of the last erasure;
//   - tableHeads, which says how up to date the stored partition entries are;
//   - older copies of a repeated transaction ID.
//
// Partition entries are reported as they would be after a flush.
func (s *State) ScanReplicated(fn func(key, value []byte)) (applied uint64, err error) {
	err = s.Read(func(r *Reader) error {
		applied = s.meta.applied
		heads := s.partitionEntries()
		err := scan(dbOf(s), nil, nil, func(key, value []byte) bool {
			for len(heads) > 0 && bytes.Compare(heads[0].key, key) < 0 {
				fn(heads[0].key, heads[0].value)
				heads = heads[1:]
			}
			switch key[0] {
			case tableDropped, tableSealed, tableHeads, tablePartition, tableErasure:
			default:
				fn(key, dedup.Canonical(key, value))
			}
			return true
		})

		for _, entry := range heads {
			fn(entry.key, entry.value)
		}
		return err
	})
	return applied, err
}

type keyValue struct{ key, value []byte }

// partitionEntries encodes the partitions in memory as pebble entries, sorted by key. The caller
// holds the read lock.
func (s *State) partitionEntries() []keyValue {
	var entries []keyValue
	for _, q := range s.queues {
		for _, p := range q.partitions {
			entries = append(entries, keyValue{key: partitionKey(q.config.ID, p.ID), value: p.append(nil)})
		}
	}
	slices.SortFunc(entries, func(a, b keyValue) int { return cmp.Compare(string(a.key), string(b.key)) })
	return entries
}
