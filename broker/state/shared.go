package state

import (
	"bytes"
	"cmp"
	"slices"
)

// Shared calls fn for each row that depends only on the log, in key order, and returns the raft
// index of these rows. Two nodes that have applied the same index have the same rows. fn sees only
// whole entries, and must not keep the slices.
//
// Shared leaves out what each node decides for itself: which segments it deleted (F), therefore
// also the positions of frames (T, U), and what the last flush covered (H). R rows are shown as
// they would be after a flush.
func (s *State) Shared(fn func(key, value []byte)) (applied uint64, err error) {
	err = s.Read(func(r *Reader) error {
		applied = s.meta.applied
		heads := s.heads()
		err := scan(s.db, nil, nil, func(key, value []byte) bool {
			for len(heads) > 0 && bytes.Compare(heads[0].key, key) < 0 {
				fn(heads[0].key, heads[0].value)
				heads = heads[1:]
			}
			switch key[0] {
			case tableDropped, tableHeads, tablePartition:
			case tableTail, tableIDs:
				fn(key, value[placeBytes:])
			default:
				fn(key, value)
			}
			return true
		})
		for _, row := range heads {
			fn(row.key, row.value)
		}
		return err
	})
	return applied, err
}

// placeBytes is the length of a row's version byte and log position.
const placeBytes = 1 + 4 + 8

type keyed struct{ key, value []byte }

// heads returns the R rows for the heads in RAM, sorted. The caller holds the read lock.
func (s *State) heads() []keyed {
	var rows []keyed
	for _, q := range s.queues {
		for _, p := range q.partitions {
			rows = append(rows, keyed{key: partitionKey(q.row.ID, p.ID), value: p.append(nil)})
		}
	}
	slices.SortFunc(rows, func(a, b keyed) int { return cmp.Compare(string(a.key), string(b.key)) })
	return rows
}
