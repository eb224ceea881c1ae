package segment

import (
	"math"

	"queen/stages/record"
)

// partitionMap maps partition IDs to small integers. It uses a slice while the IDs are dense, as
// the IDs of one queue usually are, and a map otherwise. The slice takes 4 bytes per ID and has at
// most limit elements; limit must be at least 1.
type partitionMap struct {
	limit    uint64
	min, max record.PartitionID // lowest and highest ID that was set
	low      record.PartitionID // the ID that table[0] stands for
	table    []uint32           // each value plus 1, so that 0 means not set
	sparse   map[record.PartitionID]uint32
}

func (p *partitionMap) get(id record.PartitionID) (uint32, bool) {
	if p.sparse == nil {
		i := uint64(id - p.low) // an ID below low wraps around to a huge index
		if i >= uint64(len(p.table)) {
			return 0, false
		}
		index := p.table[i]
		return index - 1, index != 0
	}
	index, ok := p.sparse[id]
	return index, ok
}

func (p *partitionMap) set(id record.PartitionID, index uint32) {
	if p.sparse == nil && !p.grow(id) {
		sparse := make(map[record.PartitionID]uint32)
		p.forEach(func(id record.PartitionID, index uint32) { sparse[id] = index })
		p.sparse = sparse
		p.table = nil
	}
	if p.sparse != nil {
		p.sparse[id] = index
		return
	}
	p.table[id-p.low] = index + 1
}

// forEach calls fn with everything that is set, in no particular order.
func (p *partitionMap) forEach(fn func(id record.PartitionID, index uint32)) {
	for i, index := range p.table {
		if index != 0 {
			fn(p.low+record.PartitionID(i), index-1)
		}
	}
	for id, index := range p.sparse {
		fn(id, index)
	}
}

// grow extends the table to cover id, and leaves as much room again for further IDs in the same
// direction. grow returns false if the table would exceed the limit.
func (p *partitionMap) grow(id record.PartitionID) bool {
	if id > math.MaxInt64 { // no ID gets that high, and the sums below would overflow
		return false
	}
	if len(p.table) == 0 {
		p.min = id
		p.max = id
		p.low = id
		p.table = make([]uint32, min(64, p.limit))
		return true
	}

	low := min(p.min, id)
	high := max(p.max, id)
	if uint64(id-p.low) >= uint64(len(p.table)) {
		span := uint64(high-low) + 1
		if span > p.limit {
			return false
		}

		capacity := min(2*span, p.limit)
		start := low
		if id < p.min {
			start -= min(start, record.PartitionID(capacity-span))
		}
		table := make([]uint32, capacity)
		copy(table[p.min-start:], p.table[p.min-p.low:][:p.max-p.min+1])
		p.low = start
		p.table = table
	}

	p.min = low
	p.max = high
	return true
}
