package state

import (
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// maxPooledBytes is the size of the largest merge buffer that is reused. For comparison, a full
// entry of the deduplication index takes about 44 KB.
const maxPooledBytes = 256 << 10

// newMerger returns the merge operator for append-only values (dedup.go). pebble's default operator
// is too slow: it copies the whole value for each operand, and every duplicate in a push reads such
// a value under the write lock. This operator has the same name and results as the default, so the
// two are interchangeable on disk.
func newMerger() *pebble.Merger {
	pool := new(sync.Pool)
	return &pebble.Merger{
		Name: pebble.DefaultMerger.Name,
		Merge: func(_, value []byte) (pebble.ValueMerger, error) {
			c, ok := pool.Get().(*concatMerger)
			if !ok {
				c = &concatMerger{pool: pool}
			}
			return c, c.MergeOlder(value)
		},
	}
}

// concatMerger concatenates the operands of one key. pebble usually passes the newest operand
// first, so the buffer is filled from its end.
type concatMerger struct {
	buf   []byte
	start int // the value is buf[start:]
	pool  *sync.Pool
}

var _ pebble.ValueMerger = (*concatMerger)(nil)

// MergeOlder prepends an operand.
func (c *concatMerger) MergeOlder(part []byte) error {
	if len(part) > c.start {
		value := c.buf[c.start:]
		c.buf = make([]byte, 2*(len(part)+len(value)))
		c.start = len(c.buf) - len(value)
		copy(c.buf[c.start:], value)
	}
	c.start -= len(part)
	copy(c.buf[c.start:], part)
	return nil
}

// MergeNewer appends an operand.
func (c *concatMerger) MergeNewer(part []byte) error {
	c.buf = append(c.buf, part...)
	return nil
}

// Finish returns the merged value, which is valid until Close.
func (c *concatMerger) Finish(bool) ([]byte, io.Closer, error) { return c.buf[c.start:], c, nil }

// Close returns the buffer to the pool.
func (c *concatMerger) Close() error {
	if cap(c.buf) <= maxPooledBytes {
		c.start = len(c.buf)
		c.pool.Put(c)
	}
	return nil
}
