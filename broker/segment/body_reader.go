package segment

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime/debug"
	"slices"
	"sync"
	"unsafe"

	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. The frame's body is
// the records.

// maxCoalescedRead limits the total size of adjacent frames that are read with one call.
const maxCoalescedRead = 1 << 20

// minReadBuffer is the smallest capacity of a read buffer in bytes.
const minReadBuffer = 64 << 10

// bufferPool is a pool of read buffers.
type bufferPool struct{ pool sync.Pool }

func (p *bufferPool) get(n int) []byte {
	if b, ok := p.pool.Get().(*[]byte); ok && cap(*b) >= n {
		return (*b)[:n]
	}
	return make([]byte, n, max(n, minReadBuffer))
}

// getBounded is like get, but the capacity is at most twice what is needed. It is for buffers that
// a slow client can keep in use for a long time.
func (p *bufferPool) getBounded(n int) []byte {
	b := p.get(n)
	if size := max(n, minReadBuffer); cap(b) > 2*size {
		return make([]byte, n, size)
	}
	return b
}

// ReadBufferSize returns about how many bytes of memory Bodies holds for frames of this total size,
// given the size of the largest frame. A compressed frame needs up to MaxPieceBytes in addition.
func ReadBufferSize(total, largest int) int {
	if largest > maxPooledBuffer {
		return 0 // such frames are memory-mapped, and need no buffer
	}
	return max(min(total, maxCoalescedRead), largest)
}

func (p *bufferPool) put(b []byte) {
	if cap(b) <= maxPooledBuffer {
		p.pool.Put(&b)
	}
}

// Bodies calls visit once for each append, in the given order. The Body is valid until visit
// returns.
//
// Bodies first verifies each frame's checksums, and that the frame's queue, partition and header
// match the listing. The record count is verified while visit reads the records, or afterwards if
// visit did not read them all. A listing from another Options.Generation, for example from before a
// restart, gives record.ErrStaleRef. Any other mismatch wraps record.ErrCorrupt and names the file
// and offset. An error from visit is returned unchanged. Bodies is safe for concurrent use.
//
// The listing of a sink's window (list.K > 0) is read completely, and not in write order. Its
// segments are therefore memory-mapped, and frames are prefetched in batches so that their cache
// misses overlap. A listing is also mapped if it has a frame that is too large for the buffer pool.
// Otherwise a slow client could hold a buffer of up to 48 MiB.
//
// Other listings, and segments that cannot be mapped, are read from the files. Adjacent frames then
// take only one read. visit sees the same bytes in all cases.
func (s *Store) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, visit func(i int, b record.Body) error,
) error {
	if len(appends) == 0 {
		return nil
	}
	if list.Gen != s.opts.Generation {
		return fmt.Errorf("queue %d: listing has generation %d, store has %d: %w",
			list.Queue, list.Gen, s.opts.Generation, record.ErrStaleRef)
	}

	r := &bodyReader{store: s, list: list, visit: visit}
	r.body.init()
	if buf, ok := s.pieces.Get().(*[]byte); ok {
		r.body.reader.buf = *buf
	}
	if list.K > 0 || slices.ContainsFunc(appends, func(a record.Append) bool { return a.Len > maxPooledBuffer }) {
		r.mapSegments(ctx, appends)
	}
	defer r.closeAll()

	for repaired := -1; ; repaired = r.next {
		err := s.reportDamage(s.wrapIfErased(list, r.read(ctx, appends)))
		if !errors.Is(err, record.ErrCorrupt) || s.opts.Repair == nil || r.visiting || r.next == repaired {
			return err
		}
		if a := appends[r.next]; !s.opts.Repair(ctx, list.Queue, record.Ref{Seg: a.Seg, Off: a.Off, Len: a.Len}) {
			return err
		}
	}
}

// bodyReader holds the state of one call to Bodies.
type bodyReader struct {
	store      *Store
	list       *record.Listing
	visit      func(i int, b record.Body) error
	next       int  // index of the first append that is not visited completely
	visiting   bool // visit was called for that append
	body       frameBody
	buf        []byte
	firstSeg   uint32          // number of the segment in files[0]
	files      []segmentSource // one per segment, if mapSegments has prepared them
	current    segmentSource   // the last segment that was read, if that segment is not in files
	mapped     bool            // at least one element of files is mapped
	frames     [prefetchFrames][]byte
	prefetched byte // result of prefetch, kept so that the compiler does not remove the loads
}

// segmentSource provides the frames of one segment for one call: from a mapping, or from a file
// that is opened at the first read.
type segmentSource struct {
	seg     uint32 // 0 means that the source is not in use
	path    string
	mapping *mapping
	file    *handle
}

// source returns the source of a segment.
func (r *bodyReader) source(seg uint32) *segmentSource {
	if i := seg - r.firstSeg; uint64(i) < uint64(len(r.files)) { // seg < firstSeg wraps around to a huge index
		return &r.files[i]
	}
	if r.current.seg != seg {
		r.close(&r.current)
		r.current = segmentSource{seg: seg, path: r.path(seg)}
	}
	return &r.current
}

func (r *bodyReader) path(seg uint32) string {
	return r.store.opts.FS.PathJoin(r.store.queueDir(r.list.Queue), segmentName(seg))
}

func (r *bodyReader) close(src *segmentSource) {
	if src.mapping != nil {
		r.store.mmaps.release(src.mapping)
	}
	if src.file != nil {
		r.store.handles.release(src.file)
	}
	*src = segmentSource{}
}

func (r *bodyReader) closeAll() {
	for i := range r.files {
		r.close(&r.files[i])
	}
	r.close(&r.current)
	if r.buf != nil {
		r.store.buffers.put(r.buf)
	}
	if r.body.reader.buf != nil {
		r.store.pieces.Put(new(r.body.reader.buf))
	}
}

// read reads the remaining appends. Accessing a mapped page that is unreadable or was truncated causes a
// memory fault, which is converted to an error that names the file.
func (r *bodyReader) read(ctx context.Context, appends []record.Append) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(r.mapped))
	defer func() {
		if p := recover(); p != nil {
			err = r.faultToError(p)
		}
	}()

	for first := r.next; first < len(appends); {
		if err := ctx.Err(); err != nil {
			return err
		}
		end, err := r.readBatch(appends, first)
		if err != nil {
			return err
		}
		first = end
	}
	return nil
}

// readBatch reads one or more appends, starting at the index first. It returns the index of the
// first append that it has not read.
func (r *bodyReader) readBatch(appends []record.Append, first int) (end int, err error) {
	src := r.source(appends[first].Seg)
	if src.mapping != nil {
		return r.readMapped(appends, first)
	}
	end, size := adjacentFrames(appends, first)
	return end, r.readAdjacent(src, appends, first, end, size)
}

// adjacentFrames finds the frames that directly follow each other in one file, starting at the
// index first. It returns the index after these frames, and their total size.
func adjacentFrames(appends []record.Append, first int) (end int, size int64) {
	last := appends[first]
	size = int64(last.Len)
	for end = first + 1; end < len(appends); end++ {
		a := appends[end]
		if a.Seg != last.Seg || int64(a.Off) != int64(last.Off)+int64(last.Len) ||
			size+int64(a.Len) > maxCoalescedRead {
			break
		}
		size += int64(a.Len)
		last = a
	}
	return end, size
}

// readAdjacent reads adjacent frames with one read.
func (r *bodyReader) readAdjacent(src *segmentSource, appends []record.Append, first, end int, size int64) (err error) {
	off := int64(appends[first].Off)
	if src.file == nil {
		src.file, err = r.store.handles.acquire(src.path)
	}
	if err = r.store.wrapIfDropped(r.list.Queue, src.seg, err); errors.Is(err, fs.ErrNotExist) {
		return corruptionError(src.path, off, err)
	}
	if err != nil {
		return err
	}

	if int64(cap(r.buf)) < size {
		if r.buf != nil {
			r.store.buffers.put(r.buf)
		}
		r.buf = r.store.buffers.getBounded(int(size))
	}
	buf := r.buf[:size]
	if err := readFull(src.file, src.path, buf, off); err != nil {
		return err
	}

	for i, rest := first, buf; i < end; i++ {
		n := appends[i].Len
		if err := r.visitFrame(i, appends[i], rest[:n], src.path); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// visitFrame verifies the frame of append i and passes its body to visit.
func (r *bodyReader) visitFrame(i int, a record.Append, frame []byte, path string) error {
	b := &r.body
	b.path = path
	b.countVerified = false
	if err := b.load(frame, r.list, a); err != nil {
		return corruptionError(path, int64(a.Off), err)
	}

	r.visiting = true
	if err := r.visit(i, b); err != nil {
		return err
	}
	if !b.countVerified {
		if err := b.verifyCount(); err != nil {
			return corruptionError(path, int64(a.Off), err)
		}
	}

	r.visiting = false
	r.next = i + 1
	return nil
}

// readMapped prefetches up to prefetchFrames frames before it uses any of them. Only the first
// prefetchBytes of each frame are loaded. After that, the CPU detects the sequential read and
// prefetches the rest.
const (
	prefetchFrames = 32
	prefetchBytes  = 4 << 10
	cacheLine      = 64
)

// mapSegments prepares the segments that hold the appends of a window: their paths, and their
// mappings where possible. It does nothing if there are too many segments.
//
// The segment that still receives appends is mapped up to the end of its last frame. That is safe,
// because those bytes never change and the file only grows.
func (r *bodyReader) mapSegments(ctx context.Context, appends []record.Append) {
	low := appends[0].Seg
	high := appends[0].Seg
	for i := range appends {
		low = min(low, appends[i].Seg)
		high = max(high, appends[i].Seg)
	}
	if high-low >= maxMappingsPerCall {
		return
	}

	var ends [maxMappingsPerCall]int64 // for each segment, the end of the last frame that is needed
	for i := range appends {
		a := &appends[i]
		ends[a.Seg-low] = max(ends[a.Seg-low], int64(a.Off)+int64(a.Len))
	}

	r.firstSeg = low
	r.files = make([]segmentSource, high-low+1)
	view := r.store.View(r.list.Queue)
	for i, end := range ends[:len(r.files)] {
		if end == 0 {
			continue
		}
		src := &r.files[i]
		src.seg = low + uint32(i)
		src.path = r.path(src.seg)
		if size := view.segmentSize(src.seg); end <= size {
			src.mapping = r.store.mmaps.acquire(ctx, mapKey{queue: view.queue, seg: src.seg}, src.path, end, size)
		}
		r.mapped = r.mapped || src.mapping != nil
	}

	if r.mapped && r.list.ReadAhead > 0 {
		view.loadAfter(r.list)
	}
}

// readMapped reads the next frames that lie in mapped segments, at most prefetchFrames.
func (r *bodyReader) readMapped(appends []record.Append, first int) (end int, err error) {
	n := 0
	for ; n < prefetchFrames && first+n < len(appends); n++ {
		a := &appends[first+n]
		src := r.source(a.Seg)
		if src.mapping == nil {
			break
		}
		r.frames[n] = src.mapping.data[a.Off:][:a.Len:a.Len] // mapSegments has checked these bounds
	}

	for _, frame := range r.frames[:n] {
		r.prefetched ^= prefetch(frame)
	}
	for i := first; i < first+n; i++ {
		if err := r.visitFrame(i, appends[i], r.frames[i-first], r.source(appends[i].Seg).path); err != nil {
			return 0, err
		}
	}
	return first + n, nil
}

// prefetch loads one byte of each cache line. The loads do not depend on each other, so the
// processor runs as many of them in parallel as it can.
func prefetch(frame []byte) (sum byte) {
	for i := 0; i < min(len(frame), prefetchBytes); i += cacheLine {
		sum ^= frame[i]
	}
	return sum
}

// faultToError converts a fault on a mapped page to an error. If p is any other panic value,
// faultToError panics again.
func (r *bodyReader) faultToError(p any) error {
	fault, ok := p.(interface {
		error
		Addr() uintptr
	})
	if !ok {
		panic(p)
	}

	for i := range r.files {
		m := r.files[i].mapping
		if m == nil || len(m.data) == 0 {
			continue
		}
		start := uintptr(unsafe.Pointer(unsafe.SliceData(m.data)))
		if off := fault.Addr() - start; off < uintptr(len(m.data)) {
			return corruptionError(m.path, int64(off),
				errors.New("cannot read mapped page: I/O error or truncated file"))
		}
	}
	panic(p)
}
