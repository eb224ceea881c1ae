package segment

import (
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// handleCache caches files that are open for reading, by path. All readers of a file share one
// handle. An unused handle is closed when the number of open handles exceeds limit.
type handleCache struct {
	fs       vfs.FS
	limit    int
	mu       sync.Mutex
	open     map[string]*handle
	useClock uint64
	closed   bool
}

type handle struct {
	vfs.File
	path     string
	refs     int
	lastUsed uint64
	evicted  bool // the file was removed, and the last release closes the handle
}

func (c *handleCache) acquire(path string) (*handle, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errors.New("segment store is closed")
	}

	h := c.open[path]
	if h == nil {
		f, err := c.fs.Open(path)
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", path, err)
		}
		h = &handle{File: f, path: path}
		c.open[path] = h
	}

	c.useClock++
	h.refs++
	h.lastUsed = c.useClock
	return h, nil
}

// tryClose closes a file that was only read. Nothing can be lost, so the error does not matter.
func (h *handle) tryClose() { _ = h.Close() }

// release drops a reference obtained from acquire.
func (c *handleCache) release(h *handle) {
	c.mu.Lock()
	defer c.mu.Unlock()

	h.refs--
	if c.closed || h.evicted {
		if h.refs == 0 {
			h.tryClose()
		}
		return
	}

	if len(c.open) <= c.limit {
		return
	}
	var oldest *handle
	for _, candidate := range c.open {
		if candidate.refs == 0 && (oldest == nil || candidate.lastUsed < oldest.lastUsed) {
			oldest = candidate
		}
	}
	if oldest != nil {
		delete(c.open, oldest.path)
		oldest.tryClose()
	}
}

// evict evicts the handle of a file that is being removed. The file is closed when its last reader
// is done.
func (c *handleCache) evict(path string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.open[path]
	if h == nil {
		return
	}
	delete(c.open, path)
	h.evicted = true
	if h.refs == 0 {
		h.tryClose()
	}
}

// close closes all unused files. The others are closed when their readers release them.
func (c *handleCache) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, h := range c.open {
		if h.refs == 0 {
			h.tryClose()
		}
	}
	clear(c.open)
}
