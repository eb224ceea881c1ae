package service

import (
	"encoding/binary"
	"fmt"
	"io"
	"sync"
	"time"
)

// idGenerator creates message ids: UUIDv7, strictly increasing on this node. An id has 48 bits of
// milliseconds, a 12-bit counter within the millisecond, and 61 random bits. If the clock stands
// still or steps back, the counter carries over into the next millisecond, so the ids keep
// increasing.
type idGenerator struct {
	now  func() time.Time
	rand io.Reader

	mu      sync.Mutex
	tick    uint64 // milliseconds << 12 | counter, as in the last id
	entropy [8]byte
}

// idBatch holds the ids of one push. They share their random bits, so that they compress well.
type idBatch struct {
	first  uint64 // tick of the first id; each later id has the next tick
	random uint64 // the last eight bytes of the id with the number 0; never 0
}

// at returns id i, with a number added to its random bits. The records of an append get consecutive
// numbers, so that their ids can be indexed together (dedup.NumberedID).
func (b idBatch) at(i, number int) (id [16]byte) {
	tick := b.first + uint64(i)
	binary.BigEndian.PutUint64(id[:8], tick>>12<<16|0x7000|tick&0xfff)
	binary.BigEndian.PutUint64(id[8:], b.random+uint64(number))
	return id
}

// readRandom fills b from the random source of the ids, under a lock because the source may not
// allow concurrent reads.
func (g *idGenerator) readRandom(b []byte) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, err := io.ReadFull(g.rand, b); err != nil {
		return fmt.Errorf("random bytes: %w", err)
	}
	return nil
}

// generate returns n ids.
func (g *idGenerator) generate(n int) (idBatch, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, err := io.ReadFull(g.rand, g.entropy[:]); err != nil {
		return idBatch{}, fmt.Errorf("message ids: %w", err)
	}
	first := max(uint64(g.now().UnixMilli())<<12, g.tick+1)
	g.tick = first + uint64(n) - 1
	// The first two bits are the UUID's variant. The third is 0, so that adding a number cannot
	// change the variant.
	return idBatch{first: first, random: binary.BigEndian.Uint64(g.entropy[:])&(1<<61-1) | 1<<63}, nil
}
