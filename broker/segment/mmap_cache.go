package segment

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/stages/record"
)

// maxMappings is how many unused segments may stay mapped: 16 GiB of address space, at most 32 MiB
// of page tables. maxMappingsPerCall is how many segments one call of Bodies may map. A call that
// needs more segments uses plain file reads instead, so that a large window does not map and unmap
// all the time.
const (
	maxMappings        = 256
	maxMappingsPerCall = maxMappings / 4
)

// mmapCache caches memory mappings of segments for readers.
//
// A mapping stays valid until it is both evicted and released by its last reader. The kernel can
// reclaim mapped pages under memory pressure. A mapped file never shrinks, because the store
// truncates files only in Reconcile, before anything is mapped. Files that Store.Remove deletes
// stay readable while they are mapped.
type mmapCache struct {
	fs          vfs.FS
	mu          sync.Mutex
	open        map[mapKey]*mapping
	useClock    uint64
	unsupported bool // the file system does not support mmap
	closed      bool
}

type mapKey struct {
	queue record.QueueID
	seg   uint32
}

// mapping is one segment, mapped from its first byte. mmapCache.mu guards refs, lastUsed and
// evicted. data is set inside mapOnce.
type mapping struct {
	key      mapKey
	size     int64
	mapOnce  sync.Once
	data     []byte // the first size bytes of the file; nil if the file cannot be mapped
	path     string
	started  atomic.Int64  // how many steps of loadStep bytes were begun
	finished atomic.Int64  // how many of them have ended
	loaded   chan struct{} // closed when all steps have ended
	refs     int
	lastUsed uint64
	evicted  bool // the mapping has left the cache, and the last release unmaps it
}

// acquire returns a mapping of at least the first minSize bytes of a segment, and loads the pages.
// size is the segment's current length. The result is nil if the segment cannot be mapped: the
// caller then uses plain file reads, which report any error. The first caller creates the mapping,
// and all callers for the segment share the loading.
func (c *mmapCache) acquire(ctx context.Context, key mapKey, path string, minSize, size int64) *mapping {
	c.mu.Lock()
	if c.closed || c.unsupported {
		c.mu.Unlock()
		return nil
	}

	m := c.open[key]
	if m != nil && m.size < minSize {
		c.evictLocked(m)
		m = nil
	}
	if m == nil {
		m = &mapping{key: key, path: path, size: size, loaded: make(chan struct{})}
		c.open[key] = m
	}

	c.useClock++
	m.refs++
	m.lastUsed = c.useClock
	c.mu.Unlock()

	m.mapOnce.Do(func() { m.data = c.tryMap(m.path, m.size) })
	if m.data == nil {
		c.release(m)
		return nil
	}
	m.load(ctx)
	return m
}

// loadStep is how many bytes of a mapping one read loads.
const loadStep = 4 << 20

// load returns when the pages of the mapping are in memory, or ctx has ended. Each caller takes the next
// step, so there are as many reads in flight as callers.
func (m *mapping) load(ctx context.Context) {
	steps := (m.size + loadStep - 1) / loadStep
	for ctx.Err() == nil && m.started.Load() < steps {
		if step := m.started.Add(1) - 1; step < steps {
			tryPopulate(m.data[step*loadStep : min((step+1)*loadStep, m.size)])
			if m.finished.Add(1) == steps {
				close(m.loaded)
			}
		}
	}
	select {
	case <-m.loaded:
	case <-ctx.Done():
	}
}

// tryMap maps a file. It returns nil if that fails.
func (c *mmapCache) tryMap(path string, size int64) []byte {
	f, err := c.fs.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close() // the mapping stays valid even if Close fails

	data, err := mapOpenFile(f, size)
	if errors.Is(err, errors.ErrUnsupported) {
		c.mu.Lock()
		c.unsupported = true
		c.mu.Unlock()
	}
	if err != nil {
		return nil
	}
	return data
}

func mapOpenFile(f vfs.File, size int64) ([]byte, error) {
	if f.Fd() == vfs.InvalidFd {
		return nil, errors.ErrUnsupported
	}
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Size() < size {
		return nil, fmt.Errorf("file has %d bytes, expected %d", info.Size(), size)
	}
	return mapFile(f.Fd(), size)
}

// release drops a reference obtained from acquire.
func (c *mmapCache) release(m *mapping) {
	c.mu.Lock()
	defer c.mu.Unlock()

	m.refs--
	if m.data == nil && !m.evicted { // mapping failed: the next caller tries again
		m.evicted = true
		delete(c.open, m.key)
	}
	if m.evicted && m.refs == 0 {
		m.tryUnmap()
	}

	if len(c.open) <= maxMappings {
		return
	}
	var oldest *mapping
	for _, candidate := range c.open {
		if candidate.refs == 0 && (oldest == nil || candidate.lastUsed < oldest.lastUsed) {
			oldest = candidate
		}
	}
	if oldest != nil {
		c.evictLocked(oldest)
	}
}

// evictLocked removes a mapping from the cache and unmaps it if it is unused. The caller holds mu.
func (c *mmapCache) evictLocked(m *mapping) {
	m.evicted = true
	delete(c.open, m.key)
	if m.refs == 0 {
		m.tryUnmap()
	}
}

// evict evicts the mapping of a segment that is being removed. The segment is unmapped when its
// last reader is done.
func (c *mmapCache) evict(key mapKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.open[key]; m != nil {
		c.evictLocked(m)
	}
}

// tryUnmap ignores errors: an address range that stays mapped loses no data, and the caller has no
// remedy.
func (m *mapping) tryUnmap() {
	if m.data != nil {
		_ = unmapFile(m.data)
		m.data = nil
	}
}

// close unmaps all unused segments. The others are unmapped when their readers release them.
func (c *mmapCache) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, m := range c.open {
		c.evictLocked(m)
	}
}
