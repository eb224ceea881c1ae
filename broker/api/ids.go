package api

import (
	"encoding/binary"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/google/uuid"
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

// appendUUID appends an id in its text form.
func appendUUID(b []byte, id [16]byte) []byte {
	const digits = "0123456789abcdef"
	n := len(b)
	b = append(b, "00000000-0000-0000-0000-000000000000"...)
	text := (*[36]byte)(b[n:])
	for i, c := range id {
		at := uuidTextOffsets[i]
		text[at] = digits[c>>4]
		text[at+1] = digits[c&15]
	}
	return b
}

// uuidTextOffsets is the position of each byte of an id in its text form.
var uuidTextOffsets = [16]uint8{0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34}

// parseUUID parses the text form with hyphens, in upper or lower case.
func parseUUID(s []byte) (id [16]byte, ok bool) {
	if len(s) != 36 { // uuid.ParseBytes also accepts braces, a URN prefix and no hyphens
		return id, false
	}
	id, err := uuid.ParseBytes(s)
	return id, err == nil
}
