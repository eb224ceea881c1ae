package dedup

import (
	"math/bits"
	"runtime"
	"sync/atomic"
)

// The transaction IDs of one hour are divided into levels of growing size (dedup.go). Each level
// has its own filter. All filters take their memory from one budget, Shared.FilterBudget.

// filter reports whether an ID may be in a level. The filter avoids disk lookups, which would
// dominate the cost of storing a record. A filter either contains every ID of its level or is nil,
// in which case each new ID is looked up on disk.
//
// A small level has one Bloom filter. A large level may never fill up, so it has several Bloom
// filters that are allocated on demand. IDs are added to the last Bloom filter. When the budget
// runs out, the last Bloom filter receives all further IDs, and its false positive rate increases.
type filter []*bloom

// bloomCapacity returns how many IDs one Bloom filter of a large level is sized for. The result is
// a quarter of the level, but between 16 and 64 million. Without the upper limit, one filter for
// the largest levels seen in practice would take half a gigabyte. Without the lower limit, each
// lookup would have to check twenty small filters.
func bloomCapacity(number uint8) uint64 {
	return min(max(levelLimit(max(number, 1)-1), 1<<24), 1<<26)
}

// grow makes room for the given number of IDs (more) in the filter of level number. remaining is
// how many IDs the level still expects in total. IDs beyond that total go to the last Bloom filter.
func (f *filter) grow(shared *Shared, number uint8, more, remaining uint64) {
	if n := len(*f); n > 0 && ((*f)[n-1].capacity >= more || remaining == 0) {
		return
	}
	if b := newBloom(shared, min(remaining, bloomCapacity(number))); b != nil {
		*f = append(*f, b)
	}
}

// add adds an ID. Call grow first.
func (f filter) add(mixed mixedHash) {
	b := f[len(f)-1]
	b.add(mixed)
	b.capacity = max(b.capacity, 1) - 1
}

// has reports whether the ID may have been added.
func (f filter) has(mixed mixedHash) bool {
	for _, b := range f {
		if b.has(mixed) {
			return true
		}
	}
	return false
}

// release returns the memory to the budget.
func (f filter) release(shared *Shared) {
	for _, b := range f {
		b.release(shared)
	}
}

// bloom is a blocked Bloom filter: an ID sets a few bits within one cache line. When the filter is
// full, the false positive rate is 1/700 at 16 bits per ID, 1/40 at 8, 1/6 at 4 and 2/5 at 2. A new
// filter gets the most bits per ID that the budget allows; even 2 bits are better than no filter.
type bloom struct {
	blocks   []block
	probes   int    // bits set per ID
	capacity uint64 // how many more IDs the filter is sized for
	onHeap   bool   // the blocks are on the Go heap
}

type block [8]uint64 // 512 bits

const blockBytes = 64

// densities lists the choices for a filter: bits of memory per ID, and the number of bits that each
// ID sets (probes). The fewest false positives would need about 0.7 probes per bit of memory. The
// table uses fewer probes, because lookups are then faster.
var densities = []struct {
	bits   uint64
	probes int
}{{16, 8}, {8, 5}, {4, 3}, {2, 1}}

// newBloom returns an empty filter for the given number of IDs, or nil if there is no memory. A
// filter takes at most an eighth of the remaining budget, so that later filters get memory too.
// Only a filter with the lowest density may use the whole remaining budget.
func newBloom(shared *Shared, ids uint64) *bloom {
	for i, d := range densities {
		n := max(ids*d.bits/8/blockBytes, 1)
		limit := shared.FilterBudget / 8
		if i == len(densities)-1 {
			limit = shared.FilterBudget
		}
		if int64(n)*blockBytes > limit {
			continue
		}

		b := &bloom{probes: d.probes, capacity: ids}
		if !b.allocate(shared, n) {
			return nil
		}
		shared.FilterBudget -= int64(n) * blockBytes
		return b
	}
	return nil
}

// add adds an ID.
func (b *bloom) add(mixed mixedHash) {
	blk, bit := b.block(mixed)
	for range b.probes {
		blk[bit>>6&7] |= 1 << (bit & 63)
		bit = bit>>9 | bit<<55
	}
	runtime.KeepAlive(b)
}

// addAtomic is like add but safe for concurrent use. It must not run concurrently with has.
func (b *bloom) addAtomic(mixed mixedHash) {
	blk, bit := b.block(mixed)
	for range b.probes {
		atomic.OrUint64(&blk[bit>>6&7], 1<<(bit&63))
		bit = bit>>9 | bit<<55
	}
	runtime.KeepAlive(b)
}

// has reports whether the ID may have been added.
func (b *bloom) has(mixed mixedHash) bool {
	blk, bit := b.block(mixed)
	for range b.probes {
		if blk[bit>>6&7]&(1<<(bit&63)) == 0 {
			return false
		}
		bit = bit>>9 | bit<<55
	}
	runtime.KeepAlive(b)
	return true
}

// block returns the block of an ID, which mixed.high selects. It also returns mixed.low, which
// selects the bits within the block. Each probe uses nine bits of mixed.low.
func (b *bloom) block(mixed mixedHash) (blk *block, bit uint64) {
	i, _ := bits.Mul64(mixed.high, uint64(len(b.blocks)))
	return &b.blocks[i], mixed.low
}

// release returns the memory to the budget.
func (b *bloom) release(shared *Shared) {
	if b == nil {
		return
	}
	n := int64(len(b.blocks)) * blockBytes
	shared.FilterBudget += n
	if b.onHeap {
		shared.heapBytes -= n
	}
}
