package segment

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/record"
)

// maxMaps is how many unused segments may stay mapped: 16 GiB of address space, at most 32 MiB of
// page tables. mapsPerCall is how many segments one call of Bodies may map. A call that needs more
// reads the files instead, so that a large window does not map and unmap all the time.
const (
	maxMaps     = 256
	mapsPerCall = maxMaps / 4
)

// maps caches memory mappings of segments for readers.
//
// A mapping exists from the first acquire until it was closed or evicted and its last reader has
// released it, so a reader never loses it. Its pages belong to the kernel, which can reclaim them
// when it needs memory. A store cuts files only in Settle, before anything is mapped. Files that
// are removed later (Store.Remove) stay complete as long as they are mapped.
type maps struct {
	fs   vfs.FS
	mu   sync.Mutex
	open map[mapKey]*mapping
	uses uint64
	none bool // the file system has no files that can be mapped
	shut bool
}

type mapKey struct {
	queue record.QueueID
	seg   uint32
}

// mapping is one segment, mapped from its first byte. maps.mu guards refs, used and gone. data is
// set once, before ready is done.
type mapping struct {
	key   mapKey
	size  int64
	ready sync.Once
	data  []byte // size bytes; nil if the file can't be mapped
	path  string
	refs  int
	used  uint64
	gone  bool // removed from the table: the last release unmaps it
}

// acquire returns a mapping of at least the first `least` bytes of a segment, which currently has
// size bytes, and loads its pages. It returns nil if the segment can't be mapped: the caller then
// reads the file, and gets the error there. The first caller creates the mapping. Only callers for
// the same segment wait for it.
func (m *maps) acquire(ctx context.Context, key mapKey, path string, least, size int64) *mapping {
	m.mu.Lock()
	if m.shut || m.none {
		m.mu.Unlock()
		return nil
	}
	x := m.open[key]
	if x != nil && x.size < least {
		m.drop(x)
		x = nil
	}
	if x == nil {
		x = &mapping{key: key, path: path, size: size}
		m.open[key] = x
	}
	m.uses++
	x.refs = x.refs + 1
	x.used = m.uses
	m.mu.Unlock()
	x.ready.Do(func() {
		if x.data = m.tryMap(x.path, x.size); x.data != nil {
			tryAhead(ctx, x.data)
		}
	})
	if x.data == nil {
		m.release(x)
		return nil
	}
	return x
}

// tryMap maps a file. It returns nil if that fails.
func (m *maps) tryMap(path string, size int64) []byte {
	f, err := m.fs.Open(path)
	if err != nil {
		return nil
	}
	data, err := mapOpen(f, size)
	if errors.Is(err, errors.ErrUnsupported) {
		m.mu.Lock()
		m.none = true
		m.mu.Unlock()
	}
	if f.Close() != nil || err != nil {
		return nil
	}
	return data
}

func mapOpen(f vfs.File, size int64) ([]byte, error) {
	if f.Fd() == vfs.InvalidFd {
		return nil, errors.ErrUnsupported
	}
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Size() < size {
		return nil, fmt.Errorf("%d bytes of %d", info.Size(), size)
	}
	return mapFile(f.Fd(), size)
}

// release returns a mapping.
func (m *maps) release(x *mapping) {
	m.mu.Lock()
	defer m.mu.Unlock()
	x.refs--
	if x.data == nil && !x.gone { // mapping failed: the next caller tries again
		x.gone = true
		delete(m.open, x.key)
	}
	if x.gone && x.refs == 0 {
		x.tryUnmap()
	}
	if len(m.open) <= maxMaps {
		return
	}
	var oldest *mapping
	for _, y := range m.open {
		if y.refs == 0 && (oldest == nil || y.used < oldest.used) {
			oldest = y
		}
	}
	if oldest != nil {
		m.drop(oldest)
	}
}

// drop removes a mapping from the table, and unmaps it if nobody reads it. The caller holds mu.
func (m *maps) drop(x *mapping) {
	x.gone = true
	delete(m.open, x.key)
	if x.refs == 0 {
		x.tryUnmap()
	}
}

// forget drops the mapping of a segment that is about to be removed. It is unmapped once nobody
// reads it any more.
func (m *maps) forget(key mapKey) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if x := m.open[key]; x != nil {
		m.drop(x)
	}
}

// tryUnmap ignores errors: nothing is lost if an address range stays mapped, and nobody could do
// anything about it.
func (x *mapping) tryUnmap() {
	if x.data != nil {
		_ = unmapFile(x.data)
		x.data = nil
	}
}

// close unmaps all unused segments. The others are unmapped when their readers release them.
func (m *maps) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.shut = true
	for _, x := range m.open {
		m.drop(x)
	}
}
