package stages

import (
	"sync"
	"sync/atomic"
)

// Release gives the chunk's memory back. Data must not be touched after that. Releasing a chunk
// twice panics: its memory may belong to another window by then.
func (c Chunk) Release() {
	if c.Buffer != nil {
		c.Buffer.release()
	}
}

// ChunkPool is the pool of the memory for chunks. Without it, each MiB of an object would become
// garbage, and garbage that is not collected yet counts as memory. It never refuses, since an
// encoder reserves its memory before it begins. It keeps no more than was in use at once, and
// garbage collections free what is not used, so that an idle sink holds none. The zero value is
// ready to use, also by several goroutines.
type ChunkPool struct {
	free sync.Pool // of *Buffer
	out  atomic.Int64
}

// Buffer is the memory of one chunk, ChunkBytes of it.
type Buffer struct {
	from  *ChunkPool
	bytes []byte
	taken atomic.Bool
}

// Get returns a buffer that nobody else has. Its content is whatever was left in it.
func (c *ChunkPool) Get() *Buffer {
	b, ok := c.free.Get().(*Buffer)
	if !ok {
		b = &Buffer{from: c, bytes: make([]byte, ChunkBytes)}
	}
	b.taken.Store(true)
	c.out.Add(1)
	return b
}

// InUse returns how many bytes are taken and not released.
func (c *ChunkPool) InUse() int64 { return c.out.Load() * ChunkBytes }

// Bytes is the memory itself, ChunkBytes long.
func (b *Buffer) Bytes() []byte { return b.bytes }

func (b *Buffer) release() {
	if !b.taken.CompareAndSwap(true, false) {
		panic("stages: a chunk is released that is not out")
	}
	b.from.out.Add(-1)
	b.from.free.Put(b)
}
