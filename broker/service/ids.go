package service

import (
	"encoding/binary"
	"fmt"
	"io"
	"sync"
	"time"
)

// idGenerator creates message ids: UUIDv7, strictly increasing on this node. An id has 48 bits of
// milliseconds, a 12-bit counter within the millisecond, and 62 random bits. If the clock stands
// still or steps back, the counter carries over into the next millisecond, so the ids keep
// increasing.
type idGenerator struct {
	now  func() time.Time
	rand io.Reader

	mu   sync.Mutex
	tick uint64 // milliseconds << 12 | counter, as in the last id
}

// idBatch holds consecutive ids.
type idBatch struct {
	first   uint64 // tick of the first id; each later id has the next tick
	entropy []byte // 8 random bytes per id
}

// generate returns n ids.
func (g *idGenerator) generate(n int) (idBatch, error) {
	entropy := make([]byte, 8*n)
	first, err := g.reserve(entropy)
	return idBatch{first: first, entropy: entropy}, err
}

// at returns id i.
func (b idBatch) at(i int) (id [16]byte) {
	tick := b.first + uint64(i)
	binary.BigEndian.PutUint64(id[:8], tick>>12<<16|0x7000|tick&0xfff)
	copy(id[8:], b.entropy[8*i:8*i+8])
	id[8] = id[8]&0x3f | 0x80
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

// reserve fills entropy and reserves one tick for each 8 bytes of entropy.
func (g *idGenerator) reserve(entropy []byte) (first uint64, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, err := io.ReadFull(g.rand, entropy); err != nil {
		return 0, fmt.Errorf("message ids: %w", err)
	}
	first = max(uint64(g.now().UnixMilli())<<12, g.tick+1)
	g.tick = first + uint64(len(entropy)/8) - 1
	return first, nil
}
