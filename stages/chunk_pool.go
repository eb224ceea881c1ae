package stages

import (
	"sync"
	"sync/atomic"
)

// Release returns the chunk's buffer to its pool, after which Data must not be used. Releasing
// twice panics, because the buffer may belong to another window by then.
func (c Chunk) Release() {
	if c.Buffer != nil {
		c.Buffer.release()
	}
}

// ChunkPool recycles chunk buffers, so that objects do not inflate the heap with garbage. The pool
// is unbounded, because a window reserves its memory from the Budget first. The garbage collector
// frees unused buffers, so an idle sink holds none. The zero value is ready for concurrent use.
type ChunkPool struct {
	free  sync.Pool // of *Buffer
	inUse atomic.Int64
}

// Buffer is the memory of one chunk.
type Buffer struct {
	pool  *ChunkPool
	bytes []byte
	inUse atomic.Bool
}

// Get returns a buffer for the caller's exclusive use. The buffer is not zeroed.
func (c *ChunkPool) Get() *Buffer {
	b, ok := c.free.Get().(*Buffer)
	if !ok {
		b = &Buffer{pool: c, bytes: make([]byte, ChunkBytes)}
	}
	b.inUse.Store(true)
	c.inUse.Add(1)
	return b
}

// InUse returns how many bytes are taken and not released.
func (c *ChunkPool) InUse() int64 { return c.inUse.Load() * ChunkBytes }

// Bytes returns the buffer's memory, which is ChunkBytes long.
func (b *Buffer) Bytes() []byte { return b.bytes }

func (b *Buffer) release() {
	if !b.inUse.CompareAndSwap(true, false) {
		panic("stages: chunk released twice")
	}
	b.pool.inUse.Add(-1)
	b.pool.free.Put(b)
}
