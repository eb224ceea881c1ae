package segment

import (
	"fmt"
	"math"

	"queen/internal/record"
)

// First is the first append of a partition at or after some timestamp.
type First struct {
	Partition record.PartitionID
	Stamp     record.Micros
	Base      int64 // offset of the first record of the append
}

// searchCost is how many entries can be scanned in the time that First needs to search one segment
// for one partition.
const searchCost = 1000

// Firsts finds, for each of these partitions, the oldest append timestamped at or after from. Each
// of them must have one.
//
// Most partitions of a busy queue appear early, so FirstAppends scans the entries in timestamp
// order. It switches to First for the remaining partitions as soon as that is cheaper.
func (v View) Firsts(parts []First, from record.Micros) error {
	missing := partitionMap{limit: uint64(2*len(parts)) + 1024}
	for i := range parts {
		missing.set(parts[i].Partition, uint32(i))
	}
	found := make([]bool, len(parts))
	remaining := len(parts)
	unscanned := v.estimateCount(from, math.MaxInt64)
	scanIsCheaper := func() bool { return remaining > 0 && unscanned < remaining*(len(v.sealed)+1)*searchCost }
	if scanIsCheaper() {
		err := v.scanRange(from, math.MaxInt64, func(_ uint32, entries []byte) (bool, error) {
			unscanned -= len(entries) / entryLen
			for ; len(entries) > 0 && remaining > 0; entries = entries[entryLen:] {
				if i, ok := missing.get(entryPartition(entries)); ok && !found[i] {
					parts[i].Stamp = entryTS(entries)
					parts[i].Base = entryBase(entries)
					found[i] = true
					remaining--
				}
			}
			return scanIsCheaper(), nil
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
