package segment

import (
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// maxHandles is how many unused files may stay open for reading.
const maxHandles = 256

// handles caches files that are open for reading, by path. All readers of a file share one handle.
// An unused handle is closed when more than maxHandles are open.
type handles struct {
	fs   vfs.FS
	mu   sync.Mutex
	open map[string]*handle
	uses uint64
	shut bool
}

type handle struct {
	vfs.File
	path string
	refs int
	used uint64
	gone bool // the file was removed: the last release closes it
}

func (h *handles) acquire(path string) (*handle, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.shut {
		return nil, errors.New("segment store is closed")
	}
	x := h.open[path]
	if x == nil {
		f, err := h.fs.Open(path)
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", path, err)
		}
		x = &handle{File: f, path: path}
		h.open[path] = x
	}
	h.uses++
	x.refs = x.refs + 1
	x.used = h.uses
	return x, nil
}

// tryClose closes a file that was only read. Nothing can be lost, so the error does not matter.
func (x *handle) tryClose() { _ = x.Close() }

// release returns a handle.
func (h *handles) release(x *handle) {
	h.mu.Lock()
	defer h.mu.Unlock()
	x.refs--
	if h.shut || x.gone {
		if x.refs == 0 {
			x.tryClose()
		}
		return
	}
	if len(h.open) <= maxHandles {
		return
	}
	var oldest *handle
	for _, y := range h.open {
		if y.refs == 0 && (oldest == nil || y.used < oldest.used) {
			oldest = y
		}
	}
	if oldest != nil {
		delete(h.open, oldest.path)
		oldest.tryClose()
	}
}

// forget drops the handle of a file that is about to be removed. The file is closed once nobody
// reads it any more.
func (h *handles) forget(path string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	x := h.open[path]
	if x == nil {
		return
	}
	delete(h.open, path)
	if x.gone = true; x.refs == 0 {
		x.tryClose()
	}
}

// close closes all unused files. The others are closed when their readers release them.
func (h *handles) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.shut = true
	for _, x := range h.open {
		if x.refs == 0 {
			x.tryClose()
		}
	}
	clear(h.open)
}
