package segment

import (
	"fmt"
	"math"

	"queen/internal/record"
)

// First is the first append of a partition at or after some stamp.
type First struct {
	Partition record.PartitionID
	Stamp     record.Micros
	Base      int64 // offset of the first record of the append
}

// searchCost is how many entries can be scanned in the time that First needs to search one segment
// for one partition.
const searchCost = 1000

// Firsts finds, for each of these partitions, the oldest append stamped at or after from. Each of
// them must have one.
//
// Most partitions of a busy queue turn up soon, so Firsts scans the entries in stamp order. It
// switches to First for the remaining partitions as soon as that is less work than scanning on.
func (v View) Firsts(parts []First, from record.Micros) error {
	missing := places{limit: uint64(2*len(parts)) + 1024}
	for i := range parts {
		missing.set(parts[i].Partition, uint32(i))
	}
	found := make([]bool, len(parts))
	left := len(parts)
	ahead := v.count(from, math.MaxInt64)
	worth := func() bool { return left > 0 && ahead < left*(len(v.sealed)+1)*searchCost }
	if worth() {
		err := v.between(from, math.MaxInt64, func(_ uint32, entries []byte) (bool, error) {
			ahead -= len(entries) / entryLen
			for ; len(entries) > 0 && left > 0; entries = entries[entryLen:] {
				if i, ok := missing.get(entryPartition(entries)); ok && !found[i] {
					parts[i].Stamp, parts[i].Base, found[i] = entryTS(entries), entryBase(entries), true
					left--
				}
			}
			return worth(), nil
		})
		if err != nil {
			return err
		}
	}
	for i := range parts {
		if found[i] {
			continue
		}
		p := &parts[i]
		h, ok, err := v.First(p.Partition, from, 0)
		if err != nil {
			return err
		}
		if !ok {
			return fmt.Errorf("queue %d: partition %d has no append at or after %d: %w",
				v.queue, p.Partition, from, record.ErrCorrupt)
		}
		p.Stamp = h.TS
		p.Base = h.Base
	}
	return nil
}
