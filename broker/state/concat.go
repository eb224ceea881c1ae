package state

import (
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// keepConcat is the size up to which the buffer of a concatenation is reused, in bytes. A full row
// of transaction ids has about 44 KB.
const keepConcat = 256 << 10

// newMerger returns the merge operator for rows that grow at their end (ids.go). It has the name
// and the results of pebble's default, so either opens the folders of the other. But the default
// allocates and copies the whole row again for each part of it, and a row is read for every
// duplicate that is pushed, while all other pushes wait.
func newMerger() *pebble.Merger {
	pool := new(sync.Pool)
	return &pebble.Merger{
		Name: pebble.DefaultMerger.Name,
		Merge: func(_, value []byte) (pebble.ValueMerger, error) {
			c, ok := pool.Get().(*concat)
			if !ok {
				c = &concat{pool: pool}
			}
			return c, c.MergeOlder(value)
		},
	}
}

// concat joins the parts of one row. pebble usually passes the newest first, so the buffer is
// filled from its end.
type concat struct {
	buf   []byte
	start int // the row is buf[start:]
	pool  *sync.Pool
}

var _ pebble.ValueMerger = (*concat)(nil)

// MergeOlder puts a part in front of the row.
func (c *concat) MergeOlder(part []byte) error {
	if len(part) > c.start {
		row := c.buf[c.start:]
		c.buf = make([]byte, 2*(len(part)+len(row)))
		c.start = len(c.buf) - len(row)
		copy(c.buf[c.start:], row)
	}
	c.start -= len(part)
	copy(c.buf[c.start:], part)
	return nil
}

// MergeNewer puts a part behind the row.
func (c *concat) MergeNewer(part []byte) error {
	c.buf = append(c.buf, part...)
	return nil
}

// Finish returns the row, which is valid until Close.
func (c *concat) Finish(bool) ([]byte, io.Closer, error) { return c.buf[c.start:], c, nil }

// Close makes the buffer available for another row.
func (c *concat) Close() error {
	if cap(c.buf) <= keepConcat {
		c.start = len(c.buf)
		c.pool.Put(c)
	}
	return nil
}
