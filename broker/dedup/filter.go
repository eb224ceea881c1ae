package dedup

import (
	"math/bits"
	"runtime"
	"sync/atomic"
)

// filter says that an id is certainly not in a level of a bucket, or that it may be. It avoids
// look-ups on disk, each of which costs more than everything else that is done to store a record. A
// filter holds every id of its level, or is nil: then each new id is looked up on disk.
//
// It is one Bloom filter. In a large level, which may never fill up, it is several: they are
// created one after the other, and ids are added to the last one. If there is no memory for another
// one, the last one takes all further ids, and more look-ups find nothing.
type filter []*bloom

// partIDs is the number of ids for which one Bloom filter of a large level is created: a quarter of
// the level, within limits. Even a quarter of the largest levels seen in practice would take half a
// gigabyte, and checking twenty small filters for each id would take too long.
func partIDs(number uint8) uint64 {
	return min(max(levelIDs(max(number, 1)-1), 1<<24), 1<<26)
}

// grow makes room for more ids of a level; ahead is how many may still come in total. If more come,
// the last filter takes them.
func (f *filter) grow(shared *Shared, number uint8, more, ahead uint64) {
	if n := len(*f); n > 0 && ((*f)[n-1].room >= more || ahead == 0) {
		return
	}
	if b := newBloom(shared, min(ahead, partIDs(number))); b != nil {
		*f = append(*f, b)
	}
}

// add adds an id. Call grow first.
func (f filter) add(at place) {
	b := f[len(f)-1]
	b.add(at)
	b.room = max(b.room, 1) - 1
}

// has reports whether the id may have been added.
func (f filter) has(at place) bool {
	for _, b := range f {
		if b.has(at) {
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

// bloom is a Bloom filter with blocks of one cache line: an id sets a few bits in one block. When
// it is full, the share of look-ups that find nothing depends on the memory per id: one in 700 with
// 16 bits, one in 40 with 8, one in 6 with 4, and two in 5 with 2. It gets the highest density for
// which there is memory; even the lowest is better than no filter.
type bloom struct {
	blocks []block
	set    int    // bits set per id
	room   uint64 // how many more ids it is sized for
	heap   bool   // the blocks are on Go's heap
}

type block [8]uint64 // 512 bits

const blockBytes = 64

// densities lists the memory per id, in bits, with the number of bits that an id sets. The optimum
// would be about 0.7 times the memory; fewer bits are faster to read.
var densities = []struct {
	bits uint64
	set  int
}{{16, 8}, {8, 5}, {4, 3}, {2, 1}}

// newBloom returns an empty filter for this many ids, or nil if there is no memory for it. It takes
// at most an eighth of the remaining budget, so that later filters get some too. Only the lowest
// density may use all of it.
func newBloom(shared *Shared, ids uint64) *bloom {
	for i, d := range densities {
		n := max(ids*d.bits/8/blockBytes, 1)
		most := shared.Left / 8
		if i == len(densities)-1 {
			most = shared.Left
		}
		if int64(n)*blockBytes > most {
			continue
		}
		b := &bloom{set: d.set, room: ids}
		if !b.allocate(shared, n) {
			return nil
		}
		shared.Left -= int64(n) * blockBytes
		return b
	}
	return nil
}

// add adds an id.
func (b *bloom) add(at place) {
	to, bit := b.block(at)
	for range b.set {
		to[bit>>6&7] |= 1 << (bit & 63)
		bit = bit>>9 | bit<<55
	}
	runtime.KeepAlive(b)
}

// addBeside adds an id while other goroutines do the same. has must not be called meanwhile.
func (b *bloom) addBeside(at place) {
	to, bit := b.block(at)
	for range b.set {
		atomic.OrUint64(&to[bit>>6&7], 1<<(bit&63))
		bit = bit>>9 | bit<<55
	}
	runtime.KeepAlive(b)
}

// has reports whether the id may have been added.
func (b *bloom) has(at place) bool {
	of, bit := b.block(at)
	for range b.set {
		if of[bit>>6&7]&(1<<(bit&63)) == 0 {
			return false
		}
		bit = bit>>9 | bit<<55
	}
	runtime.KeepAlive(b)
	return true
}

// block returns the block of an id, and the word that selects its bits: nine bits of low for each.
// The number of the block comes from high.
func (b *bloom) block(at place) (to *block, bit uint64) {
	i, _ := bits.Mul64(at.high, uint64(len(b.blocks)))
	return &b.blocks[i], at.low
}

// release returns the memory to the budget.
func (b *bloom) release(shared *Shared) {
	if b == nil {
		return
	}
	n := int64(len(b.blocks)) * blockBytes
	shared.Left += n
	if b.heap {
		shared.heap -= n
	}
}
